//! What `produce` makes of its input, and what `consume` prints.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed, numbers, printed};

fn objects(text: &str) -> Vec<Value> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_form_of_input_has_its_stated_result() {
    let site = Site::start(1);
    let cases: [(&[u8], &[u8], &str); 6] = [
        (b"a\r\nb\r\n", b"a\nb\n", "Sent 2 messages (2 B)."),
        (b"\na\n\r\n\nb\n", b"a\nb\n", "skipped 3 empty lines"),
        (b"a\nlast", b"a\nlast\n", "Sent 2"),
        (b"\xff\x00\r\x1b\n \n", b"\xff\x00\r\x1b\n \n", "Sent 2"),
        (b"\xef\xbb\xbfa\n\xef\xbb\xbfb\n", b"a\nb\n", "Sent 2"),
        (b"", b"", "Sent 0"),
    ];
    for (index, (input, output, told)) in cases.into_iter().enumerate() {
        let said = site.produce(&format!("s t{index} --create"), input);
        assert!(said.contains(told), "{said}");
        let read = site.output(&format!("consume s t{index}"));
        assert!(read.status.success() && read.stdout == output, "{read:?}");
    }

    let binary: Vec<u8> = (0..=255).chain(*b"\r\n\n").cycle().take(600_000).collect();
    site.produce("s whole --create --raw", &binary);
    assert!(site.output("consume s whole --raw").stdout == binary);
    assert_fails(
        feed(&mut site.command("produce s whole --raw"), b""),
        1,
        "empty",
    );

    let mut limited = site.command("produce s long --create --max-size 4 --json");
    let refused = feed(&mut limited, b"a\nfour\r\nfifth\nb\n");
    let summary: Value = serde_json::from_slice(&refused.stdout).unwrap();
    assert!(
        summary["lines"] == 2 && summary["complete"] == false,
        "{summary}"
    );
    assert_fails(refused, 1, "line 3 has more than 4 bytes");
    assert_eq!(site.run("consume s long"), "a\nfour\n");
    // A line without an end is not read to its end.
    assert_fails(
        site.output("produce s long --file /dev/zero"),
        1,
        "line 1 has more than",
    );
    assert_fails(site.output("produce s long --file /"), 1, "cannot read");
    assert_fails(
        site.output("produce s other"),
        1,
        "there is no topic \"other\"",
    );
    assert_fails(site.output("consume nowhere t"), 1, "there is no topic");
}

#[test]
fn keys_choose_partitions_and_headers_arrive() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 3");
    let lines: String = (0..30).map(|it| format!("key{}:{it}\n", it % 5)).collect();
    site.produce("s t --key-separator : -H from=test --batch 7", &lines);
    site.produce("s t --key key3 -H from=test", "key3:30\n");
    let messages = objects(&site.run("consume s t --json"));
    assert_eq!(messages.len(), 31);
    for key in 0..5 {
        let name = format!("key{key}");
        let own = messages.iter().filter_map(|message| {
            let (found, number) = message["payload"].as_str()?.split_once(':')?;
            (found == name).then(|| (message, number.parse::<u32>().unwrap()))
        });
        let own: Vec<_> = own.collect();
        assert!(own.is_sorted_by_key(|(_, number)| *number));
        for (message, _) in own {
            let partition = biplane_wire::Partitioning::key_index(name.as_bytes(), 3);
            assert_eq!(message["partition"], json!(partition));
            let headers = json!({ "from": "test", "biplane-key": name });
            assert_eq!(message["headers"], headers);
        }
    }
    let keyless = feed(
        &mut site.command("produce s t --key-separator :"),
        b"a:1\nb\n",
    );
    assert_fails(keyless, 1, "line 2 has no key");
    assert_fails(site.output("produce s t --partition 3"), 1, "has 0 to 2");
    assert_fails(site.output("consume s t --partition 3"), 1, "has 0 to 2");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn reading_begins_and_ends_where_it_is_told() {
    let site = Site::start(1);
    site.produce("s t --create --batch 4", numbers(0..10));
    site.produce("s t", numbers(10..13));
    assert_eq!(site.run("consume s t --batch 3"), numbers(0..13));
    assert_eq!(site.run("consume s t --from 5 --count 2"), numbers(5..7));
    assert_eq!(site.run("consume s t --from 1h -n 1"), "0\n");
    for nothing in ["end", "99", "2999-01-01"] {
        assert_eq!(site.run(&format!("consume s t --from {nothing}")), "");
    }
    let micros = objects(&site.run("consume s t --from 10 --json"))[0]["timestamp"].as_i64();
    let time = jiff::Timestamp::from_microsecond(micros.unwrap()).unwrap();
    assert_eq!(
        site.run(&format!("consume s t --from {time:?}")),
        numbers(10..13)
    );
    assert_fails(
        site.output("consume s t --from yesterday"),
        2,
        "an age such as 2h",
    );
    assert_eq!(
        site.json("lag")["consumers"],
        json!([]),
        "looking stores no offset"
    );

    // A line is sent while the input stays open, and a new partition is followed.
    let mut follower = site.command("consume s t --follow --from 12");
    let mut follower = follower
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "12");
    site.run("topic alter s t --partitions 2 --yes");
    let mut producer = site.command("produce s t --partition 1");
    let mut producer = producer
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    producer
        .stdin
        .as_ref()
        .unwrap()
        .write_all(b"live\nhal")
        .unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "live");
    // The topic is quiet, so no write tells the follower that its pipe is closed.
    drop(lines);
    let ended = follower.wait_with_output().unwrap();
    assert!(
        ended.status.success() && ended.stderr.is_empty(),
        "{ended:?}"
    );
    producer.stdin.take().unwrap().write_all(b"f").unwrap();
    printed(producer.wait_with_output().unwrap());
    assert_eq!(site.run("consume s t --partition 1"), "live\nhalf\n");
    let full = std::fs::File::options()
        .write(true)
        .open("/dev/full")
        .unwrap();
    let unwritten = site.command("consume s t").stdout(full).output().unwrap();
    assert_fails(unwritten, 1, "cannot write");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_terminal_gets_text_and_a_pipe_the_bytes() {
    let site = Site::start(1);
    let (name, payload) = (
        "t\u{202e}\u{1b}[2J",
        "größe\t\u{1b}]0;x\u{7}\u{9b}\u{2066}\r.",
    );
    site.produce(
        &format!("s {name} --create"),
        [payload.as_bytes(), b"\n\xff"].concat(),
    );
    site.run(&format!("consume s {name} --group {name} -n 1"));
    let consume = format!("consume s {name}");
    assert!(site.output(&consume).stdout.starts_with(payload.as_bytes()));
    let (_, screen) = site.on_terminal(&site.command(&consume), "", "");
    assert_eq!(
        screen,
        "größe\t\\u{1b}]0;x\\u{7}\\u{9b}\\u{2066}\\r.\r\n\\xff\r\n"
    );

    let as_json = site.run(&format!("{consume} --json"));
    assert_eq!(objects(&as_json)[0]["payload"], payload);
    assert_eq!(objects(&as_json)[1]["payload_base64"], "/w==");
    let mut all = as_json;
    for words in [
        "lag",
        &format!("topic describe s {name}"),
        &format!("group describe s {name} {name}"),
    ] {
        all.extend([site.run(words), site.run(&format!("{words} --json"))]);
    }
    assert!(
        !all.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\u{2066}']),
        "{all:?}"
    );
}
