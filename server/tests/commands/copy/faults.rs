//! Copies between two clusters of three nodes, through failovers and crashes.

use std::io::Write as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use super::following;
use super::scene::{assert_copied, consumers, copy, messages, pins, record};
use crate::commands::site::{Site, numbers, printed};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::{ensure, wait_until};

/// A cluster that commands reach at any of its nodes.
fn three_nodes() -> Site {
    let mut site = Site::start(3);
    site.address = [0, 1, 2].map(|node| site.http(node)).join(",");
    site
}

fn count(site: &Site) -> u64 {
    record(site, "s/t")["messages_count"].as_u64().unwrap()
}

fn wait_for_more(site: &Site) {
    let before = count(site);
    wait_until("more copied messages", LIMIT, || {
        ensure(count(site) > before + 200, before.to_string())
    });
}

/// Ends a load also when the test fails.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn two_runs_under_load_survive_a_failover_on_either_side() {
    let [mut old, mut new] = [(); 2].map(|()| three_nodes());
    old.run("topic create s t --partitions 8 --option primaries=spread");
    let mut producer = old.command("produce s t --batch 5");
    let producer = producer.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut producer = producer.spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut runs = [(); 2].map(|()| Background::start(&mut copy(&old, &new, "s t --follow")));
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let _ending = Ending(&has_ended);
        let is_running = |_: &u64| !has_ended.load(Relaxed);
        scope.spawn(move || {
            for first in (0..).step_by(10).take_while(is_running) {
                input
                    .write_all(numbers(first..first + 10).as_bytes())
                    .unwrap();
                thread::sleep(Duration::from_millis(10));
            }
        });
        wait_for_more(&new);
        old.run("consume s t --group g --count 100");
        let primary = new.cluster.primary();
        new.cluster.kill(&[primary]);
        wait_for_more(&new);
        let primary = old.cluster.primary();
        old.cluster.kill(&[primary]);
        wait_for_more(&new);
        old.run("consume s t --group g --count 100");
        wait_for_more(&new);
    });
    assert!(producer.wait().unwrap().success());
    for run in &mut runs {
        assert_eq!(run.exit(), None, "{}", run.told());
    }
    drop(runs);
    old.produce("s t --batch 50", numbers(0..5000));
    let last = [(); 2].map(|()| Background::start(&mut copy(&old, &new, "s t")));
    last.into_iter().for_each(|run| drop(run.ends_with(0)));
    assert_copied((&old, "s/t"), (&new, "s/t"));
    assert_eq!(consumers(&new, "s/t")["g"], consumers(&old, "s/t")["g"]);
    wait_until("the end of the offsets", LIMIT, || {
        ensure(pins(&old, "s/t") == 0, String::new())
    });
}

fn crash(site: &mut Site) {
    site.cluster.kill_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_continues_after_a_majority_has_crashed_on_either_side() {
    let [mut old, mut new] = [(); 2].map(|()| three_nodes());
    old.run("topic create s t --durability replicated");
    // Without this, the source could lose messages that the target has, and would then differ.
    let flush = |site: &mut Site| {
        site.cluster.stop_all();
        site.cluster.start_all();
        site.cluster.wait_all_ready();
    };
    old.produce("s t", numbers(0..2000));
    old.run("consume s t --group early --count 5");
    printed(copy(&old, &new, "s t").output().unwrap());
    // The target loses what it has only in memory, and its checkpoint survives.
    old.produce("s t", numbers(2000..2010));
    printed(copy(&old, &new, "s t").output().unwrap());
    crash(&mut new);
    println!("the target has kept {} of 2010 messages", count(&new));
    flush(&mut old);
    let mut run = following::start(&mut copy(&old, &new, "s t --follow"));
    crash(&mut old);
    old.produce("s t", numbers(2010..2020));
    assert_copied((&old, "s/t"), (&new, "s/t"));
    assert_eq!(run.exit(), None, "{}", run.told());
    drop(run);

    // A later run has seen none of the gaps that lie between a position and its cursor.
    old.run("consume s t --group late --count 2015");
    old.run("consume s t --group early --count 1000");
    printed(copy(&old, &new, "s t").output().unwrap());
    assert_eq!(new.run("consume s t --group early"), numbers(1005..2020));
    assert_eq!(new.run("consume s t --group late"), numbers(2015..2020));
    assert_eq!(messages(&new, "s/t")[0].len(), 2020);
}
