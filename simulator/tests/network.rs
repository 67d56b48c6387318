//! Links with a rate and a delay: each byte crosses each hop once, the link is full, and load
//! causes no election. The figures have no noise; `--nocapture` prints them.

mod crowded;
mod unequal;

use biplane_simulator::disk::CrashMode;
use biplane_simulator::play::Shape;

use crate::site::{Site, WAIT_TIMEOUT, link};

const MB: u64 = 1_000_000;
const BYTES_MAX: f64 = 1.05;

/// Producers of such batches, one for each partition, write `total` bytes; the share of the link.
fn fill(nodes: u8, shape: Shape, producers: u32, batch: usize, total: u64) -> f64 {
    let mut site = Site::new(nodes, producers, shape);
    site.make_files(producers);
    for partition in 0..producers {
        site.produce(partition, batch);
    }
    let start = site.mark();
    site.write(total);
    let written = site.acknowledged(&start);
    let share = site.share(&start, written, shape);
    site.settle();
    let bytes = site.overhead(&start, written * u64::from(nodes - 1));
    println!("{nodes} nodes, {shape:?}: {share:.2} of the link, {bytes:.3} x bytes");
    assert!(bytes <= BYTES_MAX, "{}", site.play.describe());
    site.finish(&start);
    share
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn producers_fill_a_link_and_no_byte_crosses_it_twice() {
    assert!(fill(3, link(100, 2_000), 16, 1_000_000, 32 * MB) >= 0.95);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_same_holds_on_slow_fast_near_and_far_links() {
    for nodes in [3, 5] {
        for (megabits, round_trip) in [(10, 100), (10, 100_000), (10_000, 100), (10_000, 100_000)] {
            // Beside a full link the primary gauges its three idle ones once, with up to 1.5 MB of
            // padding. In a shorter run that alone would take most of the margin.
            let megabytes = if nodes == 5 && megabits == 10 { 24 } else { 8 };
            let shape = link(megabits, round_trip);
            fill(nodes, shape, 4, 1_000_000, megabytes * MB);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_frame_that_outlasts_the_heartbeat_timeout_deposes_nobody() {
    for nodes in [3, 5] {
        fill(nodes, link(10, 2_000), 2, 8_000_000, 16 * MB);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_batches_of_a_new_topic_are_not_repaired() {
    let mut site = Site::new(3, 4, link(100, 2_000));
    let admin = site.log_in();
    for partition in 0..4 {
        site.produce(partition, 1_000_000);
    }
    site.delete_topic(&admin);
    site.create_topic(&admin, "b", 4, &[]);
    site.settle();
    let start = site.mark();
    site.write(8 * MB);
    site.settle();
    let bytes = site.overhead(&start, 2 * site.acknowledged(&start));
    // One batch of repair would add 0.04.
    assert!(bytes <= BYTES_MAX, "{bytes:.3} x bytes");
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_small_send_waits_for_few_of_the_batches_that_fill_the_link() {
    /// Milliseconds of a megabyte at 100 Mbit/s.
    const BATCH: u64 = 80;
    let mut site = Site::new(3, 9, link(100, 2_000));
    for partition in 0..8 {
        site.produce(partition, 1_000_000);
    }
    let small = site.produce(8, 100);
    let start = site.mark();
    site.write(24 * MB);
    let longest = site.waits(small).iter().max().copied();
    assert!(longest <= Some(3 * BATCH), "{:?}", site.waits(small));
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_topic_behind_a_backlog_causes_no_election() {
    let mut site = Site::new(3, 12, link(10, 2_000));
    site.make_files(12);
    for partition in 0..12 {
        site.produce(partition, 1_000_000);
    }
    let admin = site.log_in();
    let start = site.mark();
    site.send();
    site.create_topic(&admin, "b", 2, &[]);
    site.write(12 * MB);
    site.settle();
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_backlog_of_a_deleted_topic_does_not_reach_the_one_that_takes_its_ids() {
    let mut site = Site::new(3, 12, link(10, 2_000));
    site.make_files(12);
    for partition in 0..12 {
        site.produce(partition, 1_000_000);
    }
    let admin = site.log_in();
    let start = site.mark();
    site.send();
    site.dismiss_producers();
    site.delete_topic(&admin);
    site.create_topic(&admin, "b", 12, &[]);
    site.make_files(12);
    site.play.run(10_000);
    assert!(site.play.carried(0, 1) < 6 * MB);
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn small_sends_pass_a_successor_that_is_far_away() {
    let mut site = Site::new(3, 1, link(1_000, 2_000));
    for peer in [0, 2] {
        site.play.shape(1, peer, link(1_000, 100_000));
        site.play.shape(peer, 1, link(1_000, 100_000));
    }
    let producer = site.produce(0, 100);
    let start = site.mark();
    site.write(300 * 100);
    let waits = site.waits(producer);
    assert!(waits[1..].iter().all(|wait| *wait < 10), "{waits:?}");
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn many_producers_of_one_partition_wait_for_one_round_trip() {
    let mut site = Site::new(3, 1, link(1_000, 20_000));
    // The simulator's table of sessions has 64 rows.
    let producers: Vec<usize> = (0..60).map(|_| site.produce(0, 100)).collect();
    site.write(60 * 100);
    let start = site.mark();
    site.write(10 * 60 * 100);
    for producer in producers {
        let waits = &site.waits(producer)[2..];
        assert!(waits.iter().all(|wait| *wait <= 30), "{waits:?}");
    }
    site.finish(&start);
}

#[test]
fn a_login_at_the_primary_takes_one_round_trip() {
    let mut site = Site::new(3, 1, link(1_000, 200_000));
    let start = site.mark();
    let wait = site.time_login();
    assert!((200..=260).contains(&wait), "{wait}");
    site.finish(&start);
}

/// How a node comes to lack messages.
#[derive(Clone, Copy)]
enum Absence {
    Killed,
    Wiped,
}

/// Node 2 comes back and lacks so many megabytes of each partition; the share of one link at which
/// it catches up.
fn catch_up(absence: Absence, shape: Shape, partitions: u32, megabytes: u64) -> f64 {
    let mut site = Site::new(3, partitions, shape);
    for partition in 0..partitions {
        site.produce(partition, 1_000_000);
    }
    site.write(1);
    site.settle();
    site.play.run(6_000);
    let before = site.mark();
    site.play.crash(2, CrashMode::KeepAll);
    site.write(u64::from(partitions) * (megabytes - 1) * MB);
    let mut missing = site.acknowledged(&before);
    site.dismiss_producers();
    site.play.run(1_000);
    if let Absence::Wiped = absence {
        assert!(site.play.wipe(2));
        missing += u64::from(partitions) * MB;
    }
    site.play.start(2);
    site.play.run_while_not(WAIT_TIMEOUT, |play| {
        play.carried(0, 2) < MB && play.carried(1, 2) < MB
    });
    let start = site.mark();
    site.settle();
    let share = site.share(&start, missing, shape);
    let bytes = site.overhead(&start, missing);
    println!(
        "{partitions} x {megabytes} MB, {shape:?}: {share:.2} of the link, {bytes:.3} x bytes"
    );
    assert!(bytes <= BYTES_MAX, "{}", site.play.describe());
    site.finish(&before);
    share
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn repair_fills_the_link() {
    assert!(catch_up(Absence::Killed, link(100, 2_000), 12, 8) >= 0.85);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn state_transfer_fills_a_long_link() {
    assert!(catch_up(Absence::Wiped, link(100, 20_000), 1, 100) >= 0.8);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refill_converges_under_retention_while_writes_take_two_fifths_of_the_link() {
    let settings = [("segment_size", 1 << 20), ("max_topic_size", 24 << 20)];
    let mut site = Site::with_topic(3, 1, link(10, 20_000), &settings);
    // Until node 1 is back, this link sets the rate of the producers.
    site.play.shape(0, 2, link(4, 20_000));
    site.play.shape(1, 2, link(4, 20_000));
    site.play.crash(1, CrashMode::KeepAll);
    assert!(site.play.wipe(1));
    for _ in 0..2 {
        site.produce(0, 100_000);
    }
    let before = site.mark();
    // Retention has begun by then, and passes again during the transfer.
    site.write(50 * MB);
    site.play.start(1);
    let start = site.mark();
    let is_ready = |site: &Site| site.play.machine(1).is_some_and(|node| node.is_ready());
    site.run_until(is_ready);
    let share = site.share(&start, site.acknowledged(&start), link(10, 20_000));
    println!(
        "writes took {share:.2} of the link, {} MB",
        site.acknowledged(&start) / MB
    );
    assert!(share >= 0.35, "the producers went on: {share}");
    site.dismiss_producers();
    site.settle();
    site.finish(&before);
}
