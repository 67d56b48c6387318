//! `produce` keeps the lines of a pipe through an outage of any length.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Stdio};

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::wait_until;

/// A producer whose first line is stored.
fn running_producer(site: &Site, flags: &str) -> (Child, ChildStdin) {
    let mut command = site.command(&format!("produce s t --create{flags}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut producer = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    wait_until("the first line", LIMIT, || {
        let shown = text(&site.output("consume s t"));
        (shown.trim() == "first").then_some(()).ok_or(shown)
    });
    (producer, input)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_producer_outlasts_an_outage_of_over_a_minute_and_reads_nothing_meanwhile() {
    let mut site = Site::start(1);
    let (mut producer, mut input) = running_producer(&site, "");
    let mut told = BufReader::new(producer.stderr.take().unwrap()).lines();
    let mut wait_for = |part: &str| {
        let found = told.find(|line| line.as_ref().unwrap().contains(part));
        assert!(found.is_some(), "it has ended without {part:?}");
    };
    site.cluster.stop_all();
    input.write_all(b"second\n").unwrap();
    wait_for("Still trying to send line 2");
    input.write_all(b"third\n").unwrap();
    // This notice comes a minute after the first.
    wait_for("Still trying to send line 2");
    assert_eq!(rustix::io::ioctl_fionread(&input).unwrap(), 6);
    site.cluster.start_all();
    wait_for("sending again");
    drop(input);
    printed(producer.wait_with_output().unwrap());
    assert_eq!(site.run("consume s t"), "first\nsecond\nthird\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_timeout_ends_the_retries() {
    let mut site = Site::start(1);
    let (producer, mut input) = running_producer(&site, " --timeout 15s");
    site.cluster.stop_all();
    input.write_all(b"second\n").unwrap();
    assert_fails(producer.wait_with_output().unwrap(), 1, "up to line 1 is");
}

/// Kills all nodes under a busy producer, until `is_enough` accepts what the producer has said.
fn crash_while_sending(nodes: usize, is_enough: impl Fn(&str) -> bool) {
    let mut site = Site::start(nodes);
    site.run("topic create s t");
    let log = site.cluster.folder().join("producer.log");
    let told = || std::fs::read_to_string(&log).unwrap();
    let login = "--username iggy --password iggy";
    let mut producer = site
        .bare(&format!(
            "produce s t --batch 1 --address {} {login}",
            site.address
        ))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut count = 0;
    let mut feed = |more: u64| {
        input
            .write_all(numbers(count + 1..count + more + 1).as_bytes())
            .unwrap();
        count += more;
        count
    };
    let wait_for_line = |site: &Site, line: u64| {
        wait_until("a stored line", LIMIT, || {
            let last = text(&site.output("consume s t --last 1"));
            let is_stored = last.trim().parse().is_ok_and(|last: u64| last >= line);
            is_stored.then_some(()).ok_or_else(told)
        });
    };
    wait_until("a crash during a batch", LIMIT, || {
        wait_for_line(&site, feed(1));
        feed(50);
        site.cluster.kill_all();
        let last = feed(1);
        site.cluster.start_all();
        wait_for_line(&site, last);
        is_enough(&told()).then_some(()).ok_or_else(told)
    });
    drop(input);
    assert!(producer.wait().unwrap().success(), "{}", told());

    let stored = site.run("consume s t");
    let mut lines = Vec::from_iter(stored.split_inclusive('\n'));
    for pair in lines.windows(2).filter(|pair| pair[0] == pair[1]) {
        let notice = format!("line {} may be stored twice", pair[0].trim());
        assert!(told().contains(&notice), "{}", told());
    }
    lines.dedup();
    assert_eq!(lines.concat(), numbers(1..count + 1));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_batch_that_no_node_remembers_is_sent_again_and_named() {
    crash_while_sending(1, |told| told.contains("may be stored twice"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_producer_loses_no_line_in_a_crash_of_three_nodes() {
    crash_while_sending(3, |_| true);
}
