//! The ranges of `consume` give the messages that were meant, or a reason.

use super::site::{Site, assert_fails, numbers};

/// Produces 11 messages, the last after a clean restart, and then kills all nodes and starts them.
pub(super) fn produce_and_crash(site: &mut Site) {
    site.produce("s t", numbers(0..10));
    site.cluster.stop_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    site.produce("s t", numbers(10..11));
    site.cluster.kill_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
}

#[test]
fn last_counts_back_from_until() {
    let site = Site::start(1);
    site.produce("s t --create --batch 4", numbers(0..10));
    for (last, until, expected) in [
        (2, "5", 3..5),
        (0, "5", 0..0),
        (9, "5", 0..5),
        (2, "99", 8..10),
        (2, "start", 0..0),
    ] {
        let words = format!("consume s t --last {last} --until {until}");
        assert_eq!(site.run(&words), numbers(expected), "{words}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn last_counts_back_across_the_gap_of_a_crash() {
    let mut site = Site::start(3);
    site.run("topic create s t --durability replicated");
    produce_and_crash(&mut site);
    site.produce("s t", numbers(11..14));
    let newest = site.json("consume s t --last 1")["offset"]
        .as_u64()
        .unwrap();
    assert!(newest > 1000, "the crash has left no gap");
    let across = site.output("consume s t --from 1000");
    assert!(across.stderr.is_empty(), "a gap is no deletion: {across:?}");
    for until in [newest, newest - 2, 1000] {
        let all = site.run(&format!("consume s t --until {until}"));
        let last = site.run(&format!("consume s t --last 5 --until {until}"));
        assert!(last.lines().count() == 5 && all.ends_with(&last), "{last}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_timestamp_of_the_json_is_a_position() {
    let site = Site::start(1);
    site.produce("s t --create", numbers(0..5));
    site.produce("s t", numbers(5..8));
    let timestamp = site.json("consume s t --from 5 --count 1")["timestamp"].take();
    let read = |flags: &str| site.run(&format!("consume s t {flags} {timestamp}"));
    assert_eq!(read("--from"), numbers(5..8));
    assert_eq!(read("--last 2 --until"), numbers(3..5));
    site.run("consume s t --group g");
    site.run(&format!("group seek s t g --to {timestamp} --yes"));
    assert_eq!(site.run("consume s t --group g"), numbers(5..8));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_range_that_can_hold_nothing_is_not_silent() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 2");
    site.produce("s t --partition 0", numbers(0..10));
    let consume = |flags: &str| site.output(&format!("consume s t {flags}"));
    for (flags, code, reason) in [
        ("--from 1h --until 2h", 1, "lies after --until"),
        ("--from 7 --until 3", 1, "lies after --until"),
        ("--from 7 --until 1h", 0, "lies after --until"),
        ("--from end --until 3", 0, "lies after --until"),
        ("--from 1798740000000", 0, "beyond the end, which is 10"),
    ] {
        assert_fails(consume(flags), code, reason);
    }
    for flags in [
        "--from 7",
        "--from 10",
        "--from end",
        "--from 2h --until 1h",
    ] {
        let output = consume(flags);
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{output:?}"
        );
    }
}
