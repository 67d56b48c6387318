//! A search by time among copied messages is refused, or goes by their origin timestamps.

use serde_json::{Value, json};

use super::following;
use super::scene::{REPLICATED, assert_copied, consumers, position, site_with, skip_offsets};
use crate::commands::site::{Site, assert_fails, numbers, printed};
use crate::support::deployment::{LIMIT, SECRET, SECRET_VARIABLE};
use crate::support::wait_until;

const RECORD: &str = "biplane-copied";
/// An origin timestamp in 2023.
const BASE: u64 = 1_700_000_000_000_000;

/// The server timestamp of the message at this offset of partition 0.
fn timestamp(site: &Site, path: &str, offset: u64) -> u64 {
    let words = format!("consume {path} --partition 0 --from {offset} --count 1");
    site.json(&words)["timestamp"].as_u64().unwrap()
}

fn last_timestamp(site: &Site, path: &str) -> u64 {
    let last = site.json(&format!("consume {path} --partition 0 --last 1"));
    last["timestamp"].as_u64().unwrap()
}

#[track_caller]
fn assert_refused(site: &Site, path: &str, time: u64) {
    for words in [
        format!("consume {path} --from {time}"),
        format!("consume {path} --until {time}"),
        format!("consume {path} --until {time} --group g"),
        format!("group seek {path} g --to {time} --yes"),
    ] {
        let output = site.output(&words);
        assert!(output.stdout.is_empty(), "{words}");
        assert_fails(output, 1, "the time of the copy");
    }
}

/// Checks that the last message is refused by its time, and that a new one is found.
#[track_caller]
fn assert_record_is_exact(site: &Site, path: &str) {
    let last = last_timestamp(site, path);
    assert_refused(site, path, last);
    let later = format!("consume {path} --from {}", last + 1);
    assert_eq!(site.run(&later), "");
    site.produce(&format!("{path} --partition 0"), "new\n");
    assert_eq!(site.run(&later), "new\n");
    site.run(&format!("group seek {path} g --to {} --yes", last + 1));
    assert_eq!(site.run(&format!("consume {path} --group g")), "new\n");
}

/// Fills `s/t` with two batches, and returns the timestamp of the second.
fn fill(site: &Site) -> u64 {
    site.produce("s t --create", numbers(0..5));
    site.produce("s t", numbers(5..10));
    site.run("consume s t --group g --count 2");
    timestamp(site, "s/t", 5)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_time_among_copied_messages_is_refused_and_a_later_one_is_found() {
    let site = Site::start(1);
    let time = fill(&site);
    site.run("topic copy s t s u");
    let mut names = consumers(&site, "s/u").into_keys();
    let checkpoints = names.find(|name| name.starts_with("copy-")).unwrap();
    site.run(&format!("group delete s u {checkpoints} --yes"));
    assert_refused(&site, "s/u", time);
    assert_eq!(position(&site, "s/u", "g", 0), 2);
    let by_server = format!("consume s u --from {time} --timestamps server");
    assert_eq!(site.run(&by_server), numbers(0..10));
    assert_record_is_exact(&site, "s/u");
    assert_eq!(site.json(&format!("group describe s u {RECORD}"))["lag"], 0);
    let source = format!("consume s t --from {time}");
    assert_eq!(site.run(&source), numbers(5..10));

    let asked = site.output(&format!("group delete s u {RECORD}"));
    assert_fails(asked, 1, "a search by time");
    assert!(!site.run("export").contains(RECORD));
    site.run("topic purge s u --yes");
    site.produce("s u", "purged\n");
    assert_eq!(site.run(&format!("consume s u --from {time}")), "purged\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn origin_timestamps_select_messages_in_any_order() {
    let site = Site::start(1);
    let line = |it: u64| json!({ "origin_timestamp": BASE + it, "payload": it.to_string() });
    // The search has to read more than one reply.
    let large = json!({ "origin_timestamp": BASE, "payload": "x".repeat(3 << 20) });
    let lines = [large.clone(), large].into_iter();
    let lines = lines.chain([1, 5, 2, 9, 4, 7, 3].map(line));
    let lines = String::from_iter(lines.map(|it: Value| format!("{it}\n")));
    site.produce("s t --create --from-json", lines);
    site.run("topic copy s t s u");
    let run = |words: String| site.run(&format!("{words} --timestamps origin"));
    let (from, until) = (BASE + 4, BASE + 9);
    let window = format!("consume s u --from {from} --until {until}");
    assert_eq!(run(window.clone()), "5\n4\n7\n");
    assert_eq!(run(format!("{window} --count 2")), "5\n4\n");
    assert_eq!(run(format!("consume s u --from {}", BASE + 10)), "");
    assert_eq!(
        run(format!("consume s u --last 2 --until {until}")),
        "5\n2\n"
    );

    // A group passes no message that it has not printed.
    site.run("consume s u --group g --count 1");
    run(format!("group seek s u g --to {from} --yes"));
    assert_eq!(
        run(format!("consume s u --group g --until {until}")),
        "5\n2\n"
    );
    assert_eq!(site.run("consume s u --group g"), "9\n4\n7\n3\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_record_reaches_copies_of_copies_and_survives_a_restore() {
    let mut site = Site::start(1);
    let time = fill(&site);
    site.run("topic copy s t s u");
    site.produce("s u", "own\n");
    assert_eq!(
        site.json("topic copy s u s v")["position_warnings"],
        json!([])
    );
    assert_record_is_exact(&site, "s/v");

    let folder = site.cluster.folder().join("backup");
    site.run(&format!("backup {}", folder.display()));
    site.run(&format!(
        "topic copy s u s w --from-backup {}",
        folder.display()
    ));
    assert_refused(&site, "s/w", time);
    assert_record_is_exact(&site, "s/w");

    site.cluster.stop_all();
    site.cluster.wipe(0);
    let mut restore = site.bare(&format!("restore {} --config", folder.display()));
    restore.arg(site.cluster.folder().join("node-0.toml"));
    restore.arg("--data").arg(site.cluster.data(0));
    printed(restore.env(SECRET_VARIABLE, SECRET).output().unwrap());
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    assert_refused(&site, "s/u", time);
    let own = format!("consume s u --from {}", last_timestamp(&site, "s/u"));
    assert_eq!(site.run(&own), "own\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_records_what_an_older_release_has_copied_and_follows_skipped_offsets() {
    let mut site = site_with(REPLICATED);
    let time = fill(&site);
    site.run("topic copy s t s u");
    site.run(&format!("group delete s u {RECORD} --yes"));
    assert_eq!(site.json("topic copy s t s u")["messages"], 0);
    assert_refused(&site, "s/u", time);
    skip_offsets(&mut site);
    site.produce("s t", numbers(10..15));
    site.run("topic copy s t s u");
    assert_record_is_exact(&site, "s/u");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_that_follows_leaves_a_record_however_it_ends() {
    let site = Site::start(1);
    fill(&site);
    let follow = |target: &str| {
        let words = format!("topic copy s t {target} --follow");
        let run = following::start(&mut site.command(&words));
        for _ in 0..3 {
            site.produce("s t", numbers(0..10));
            assert_copied((&site, "s/t"), (&site, target));
            assert_refused(&site, target, last_timestamp(&site, target));
        }
        run
    };
    drop(follow("s/killed"));
    assert_refused(&site, "s/killed", last_timestamp(&site, "s/killed"));

    let idle = follow("s/idle");
    wait_until("a review", LIMIT, || {
        let last = site.json("consume s idle --last 1")["offset"].as_u64();
        let record = consumers(&site, "s/idle")[RECORD][&0][1];
        let is_exact = record == last.map(|last| (1 << 62) + last + 1);
        is_exact.then_some(()).ok_or(format!("{record:?}"))
    });
    drop(idle);
    assert_record_is_exact(&site, "s/idle");

    follow("s/stopped").terminate();
    assert_record_is_exact(&site, "s/stopped");

    let failed = follow("s/failed");
    site.run("topic delete s t --yes");
    failed.ends_with(3);
    assert_record_is_exact(&site, "s/failed");
}
