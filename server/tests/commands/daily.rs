//! Lists, ranges, copies, profiles and rights, and that a command touches only what was meant.

use serde_json::json;

use super::ranges::produce_and_crash;
use super::site::{Site, assert_fails, feed, numbers, printed};

#[test]
fn flags_beat_variables_and_status_needs_its_right() {
    let site = Site::start(1);
    let password = site.run("user create reader");
    let flags = format!("--username reader --password {}", password.trim());
    assert_fails(site.output(&format!("user list {flags}")), 1, "403");
    assert_fails(site.output(&format!("status {flags}")), 1, "read_servers");
    let lines = format!("{password}another\n");
    printed(feed(
        &mut site.command(&format!("user password reader {flags}")),
        lines.as_bytes(),
    ));
    site.run("token list --username reader --password another");
}

#[test]
fn a_profile_keeps_to_its_cluster() {
    let [production, staging] = [1, 1].map(Site::start);
    let login = "login --profile staging --username iggy --password iggy";
    production.run(&format!("{login} --address {}", staging.address));
    assert_eq!(
        production.json(login)["addresses"],
        json!([staging.address])
    );
    production.run("login");
    production.run("profile use staging");
    assert_eq!(
        production.json("profile list")["profiles"][1]["in_use"],
        true
    );
    printed(production.bare("topic create s t").output().unwrap());
    staging.run("topic describe s t");
    assert_fails(production.output("profile use none"), 1, "no profile");
}

#[test]
fn a_yes_does_not_hit_what_took_the_place_of_a_topic() {
    let site = Site::start(1);
    site.run("topic create s scratch");
    let swap = || {
        site.run("topic delete s scratch -y");
        site.run("topic create s invoices");
    };
    let delete = site.command("topic delete s scratch");
    let (is_done, screen) = site.on_terminal_after(&delete, "[y/N]", swap, "y\n");
    assert!(!is_done && screen.contains(&site.address), "{screen}");
    site.run("topic describe s invoices");
}

#[test]
fn a_yes_deletes_no_stream_that_has_gained_a_topic() {
    let site = Site::start(1);
    site.run("topic create s scratch");
    let swap = || {
        site.run("topic delete s scratch -y");
        site.run("topic create s invoices");
    };
    let delete = site.command("stream delete s");
    let (is_done, screen) = site.on_terminal_after(&delete, "[y/N]", swap, "y\n");
    assert!(!is_done && screen.contains("in the meantime"), "{screen}");
    site.run("topic describe s invoices");
    let (is_done, screen) = site.on_terminal(&delete, "[y/N]", "y\n");
    assert!(is_done, "{screen}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_tcp_port_is_soon_called_a_wrong_address() {
    let site = Site::start(1);
    let login = "--username iggy --password iggy --timeout 30s";
    let mut command = site.bare(&format!(
        "lag {login} --address {}",
        site.cluster.address(0)
    ));
    assert_fails(command.output().unwrap(), 1, "is it the HTTP address");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn more_partitions_delete_nothing() {
    let site = Site::start(1);
    site.run("topic create s t --max-size 8MiB");
    site.produce("s t --raw", vec![b'x'; 3 << 20]);
    site.run("topic alter s t --partitions 8 --yes");
    assert_fails(
        site.output("topic alter s t --max-size 4MiB"),
        1,
        "delete nothing until the topic exceeds 4.0 MiB",
    );
    assert_fails(
        site.output("topic alter s t --max-size 2MiB -y"),
        0,
        "delete up to 1.0 MiB",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn lists_show_what_a_user_may_see_until_it_is_deleted() {
    let site = Site::start(1);
    for place in ["s t", "s hidden", "other t"] {
        site.produce(&format!("{place} --create"), "a\n");
        site.run(&format!("consume {place} --group g"));
    }
    let token = site.run("user create reader --consume s/t --consume other --exact --with-token");
    let rows = |words: &str| site.run(words).lines().count() - 1;
    let limited = |words: &str| rows(&format!("{words} --token={}", token.trim()));
    for list in ["topic list", "group list"] {
        assert_eq!(
            [rows(list), limited(list), limited(&format!("{list} s"))],
            [3, 2, 1]
        );
    }
    site.run("user revoke reader --consume s/t");
    assert_eq!(limited("topic list"), 1);
    assert_fails(
        site.output("user revoke reader --consume other/t"),
        1,
        "not granted",
    );
    for words in [
        "group delete s t g",
        "topic purge s t",
        "stream delete other",
    ] {
        assert_fails(site.output(words), 1, "pass --yes");
        site.run(&format!("{words} --yes"));
    }
    assert_eq!(
        [
            rows("topic list"),
            rows("group list"),
            limited("topic list")
        ],
        [2, 1, 0]
    );
    assert_eq!(site.run("consume s t"), "");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn positions_mean_what_was_typed() {
    let site = Site::start(1);
    site.produce("s t --create", numbers(0..10));
    site.run("consume s t --group g -n 5");
    for (distance, next) in [("+2", 7), ("-3", 4), ("+99", 10), ("-99", 0)] {
        let moved = site.json(&format!("group seek s t g --to {distance} -y"));
        assert_eq!(moved["partitions"][0]["to"], next);
    }
    assert_fails(site.output("group seek s t g --to 26-12-31"), 2, "year");
    assert_eq!(site.run("consume s t --last 3"), numbers(7..10));
    assert_eq!(site.run("consume s t --last 30 --until 4"), numbers(0..4));
    assert_eq!(site.run("consume s t --until 1h"), "");
    assert_eq!(site.run("consume s t --group g --until 4"), numbers(0..4));
    assert_eq!(site.run("consume s t --group g"), numbers(4..10));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn distances_count_messages_across_the_gap_of_a_crash() {
    let mut site = Site::start(1);
    site.run("topic create s t");
    produce_and_crash(&mut site);
    site.produce("s t", numbers(11..13));
    let all = site.run("consume s t --group g");
    let last = site.run("consume s t --last 5");
    assert!(last.lines().count() == 5 && all.ends_with(&last), "{last}");
    site.run("group seek s t g --to -5 --yes");
    assert_eq!(site.run("consume s t --group g"), last);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn produce_reads_what_consume_wrote_and_warns_of_lone_returns() {
    let site = Site::start(1);
    for input in ["a\rb\r", "a\rb\r\n"] {
        let sent = feed(&mut site.command("produce s cr --create"), input.as_bytes());
        assert_fails(sent, 0, "CR alone");
    }
    site.run("topic create s t --partitions 3");
    site.run("topic create s copy --partitions 3");
    let headers = json!({ "a": "b", "c": -1, "d": 1.5, "e": true, "f": { "base64": "/w==" } });
    let line = json!({ "partition": 2, "id": "7", "headers": headers, "payload_base64": "/wo=" });
    site.produce("s t --from-json", format!("\u{feff}{line}\r\n\r\n"));
    site.produce("s copy --from-json", site.run("consume s t --json"));
    let copy = site.json("consume s copy");
    for (key, value) in line.as_object().unwrap() {
        assert_eq!(copy[key], *value);
    }
    for wrong in ["text", "{}", r#"{"payload":"a","headers":{"":""}}"#] {
        let input = format!("{line}\n{wrong}\n");
        assert_fails(
            feed(
                &mut site.command("produce s t --from-json"),
                input.as_bytes(),
            ),
            1,
            "All up to line 1",
        );
    }
}
