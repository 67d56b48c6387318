//! Links of unequal rates: a node that no quorum needs delays nobody.

use super::{BYTES_MAX, MB};
use crate::sample::sample;
use crate::site::{Site, link};

/// Both directions between `node` and each of the `peers` fall to so many megabits a second.
fn narrow(site: &mut Site, node: u8, peers: impl IntoIterator<Item = u8>, megabits: u64) {
    for peer in peers.into_iter().filter(|peer| *peer != node) {
        site.play.shape(node, peer, link(megabits, 2_000));
        site.play.shape(peer, node, link(megabits, 2_000));
    }
}

/// A cluster on 100 Mbit/s whose producers have offered `rate` bytes a second for a while.
fn loaded(nodes: u8, producers: u32, batch: usize, rate: u64) -> Site {
    let mut site = Site::new(nodes, producers, link(100, 2_000));
    site.make_files(producers);
    for partition in 0..producers {
        site.produce(partition, batch);
    }
    site.pace(u64::from(producers) * batch as u64 * 1_000 / rate);
    site.run_for(1_000);
    site
}

/// One node of five is slow for so many seconds, and then another freezes; the milliseconds of the
/// longest send from then on.
fn pause_beside(slow: u8, seconds: u64, frozen: u8) -> u64 {
    let mut site = loaded(5, 1, 100_000, MB);
    let start = site.mark();
    narrow(&mut site, slow, 0..5, 2);
    site.run_for(seconds * 1_000);
    let earlier = site.waits(0).len();
    site.play.pause(frozen);
    site.run_for(3_000);
    let longest = *site.waits(0)[earlier..].iter().max().expect("a send");
    println!("node {slow} is slow, node {frozen} freezes: {longest} ms");
    site.play.resume(frozen);
    narrow(&mut site, slow, 0..5, 100);
    site.settle();
    site.finish(&start);
    longest
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_healthy_nodes_of_five_pause_for_at_most_a_second() {
    assert!(pause_beside(4, 30, 1) <= 1_000);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_places_of_the_slow_and_the_frozen_node_do_not_matter() {
    let places = [(3, 1), (4, 2), (2, 3), (1, 2)];
    let pauses = places.map(|(slow, frozen)| pause_beside(slow, 5, frozen));
    assert!(pauses.iter().all(|pause| *pause <= 1_000), "{pauses:?}");
}

/// Links of `node` fall to 10 Mbit/s; the share of 4 MB/s that is acknowledged in the next seconds.
fn rate_kept(mut site: Site, node: u8, peers: &[u8], seconds: u64) -> f64 {
    narrow(&mut site, node, peers.iter().copied(), 10);
    let start = site.mark();
    site.run_for(seconds * 1_000);
    let share = site.share(&start, site.acknowledged(&start), link(32, 0));
    println!("node {node} is slow towards {peers:?}: {share:.2} of the rate");
    narrow(&mut site, node, peers.iter().copied(), 100);
    site.settle();
    site.finish(&start);
    share
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_keep_their_rate_when_the_link_to_the_successor_is_slow() {
    assert!(rate_kept(loaded(3, 4, 250_000, 4 * MB), 1, &[0], 10) >= 0.9);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_same_holds_for_a_slow_node_and_for_a_later_hop() {
    let shares = [
        rate_kept(loaded(3, 4, 1_000_000, 4 * MB), 1, &[0, 2], 5),
        rate_kept(loaded(5, 4, 250_000, 4 * MB), 2, &[1], 5),
    ];
    assert!(shares.iter().all(|share| *share >= 0.9), "{shares:?}");
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn round_trips_show_within_seconds_a_queue_that_only_the_kernel_has() {
    // Batches of 100 kB cross the narrow link 12 times a second. Without a real clock's jitter,
    // each report would then leave in the same pause between two of them.
    for batch in sample(3, [90_000, 97_000, 110_000]) {
        let mut site = loaded(3, 1, batch, 4 * MB);
        narrow(&mut site, 1, [0], 10);
        site.run_for(5_000);
        assert!(rate_kept(site, 1, &[0], 5) >= 0.9, "{batch}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_byte_crosses_once_again_when_the_link_has_recovered() {
    let mut site = loaded(3, 4, 250_000, 2 * MB);
    narrow(&mut site, 1, [0], 10);
    site.run_for(3_000);
    narrow(&mut site, 1, [0], 100);
    site.run_for(12_000);
    site.settle();
    let start = site.mark();
    site.run_for(2_000);
    site.settle();
    let bytes = site.overhead(&start, 2 * site.acknowledged(&start));
    assert!(bytes <= BYTES_MAX, "{bytes}");
    site.finish(&start);
}
