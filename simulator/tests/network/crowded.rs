//! Links that the heartbeats and votes of many partitions fill by themselves.

use biplane_simulator::Profile;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::play::{Play, Shape};

use crate::site::{Site, group, link};
use crate::sweep::Sweep;

const PARTITIONS: u32 = 70;
/// As 7,000 partitions on 8 Mbit/s.
const BYTES_PER_SECOND: u64 = 10_000;

/// A cluster in which all links of these nodes have become narrow.
fn crowded(nodes: &[u8]) -> Site {
    let mut site = Site::new(3, PARTITIONS, link(100, 2_000));
    site.make_files(1);
    let mut narrow = Shape::new(BYTES_PER_SECOND, 1_000_000);
    narrow.buffer_bytes = 2_000;
    reshape(&mut site, nodes, narrow);
    site
}

fn reshape(site: &mut Site, nodes: &[u8], shape: Shape) {
    for &node in nodes {
        for peer in (0..3).filter(|peer| *peer != node) {
            site.play.shape(node, peer, shape);
            site.play.shape(peer, node, shape);
        }
    }
}

fn within_a_minute(site: &mut Site, is_done: impl Fn(&Site) -> bool) {
    let has_ended = (0..60).any(|_| {
        site.play.run(1_000);
        is_done(site)
    });
    assert!(has_ended, "{}", site.play.describe());
}

/// Whether nodes 1 and 2 work in one view after the first.
fn has_elected(play: &Play, partition: u32) -> bool {
    let [one, other] = [1, 2].map(|node| {
        let replica = play.replica(node, group(partition))?;
        replica.is_normal().then(|| replica.view().0)
    });
    one == other && one > Some(0)
}

/// All partitions elect, and then stay in their views.
fn expect_elections(mut site: Site) {
    within_a_minute(&mut site, |site| {
        (0..PARTITIONS).all(|partition| has_elected(&site.play, partition))
    });
    let elections = site.play.counted("view changes begun");
    site.play.run(10_000);
    assert_eq!(site.play.counted("view changes begun"), elections);
    reshape(&mut site, &[0, 1], link(100, 2_000));
    let end = site.mark();
    site.finish(&end);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failover_ends_although_its_votes_take_longer_than_any_timeout() {
    let mut site = crowded(&[0, 1]);
    site.play.crash(0, CrashMode::KeepAll);
    expect_elections(site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn so_do_the_elections_after_a_kill_of_all_nodes() {
    let mut site = crowded(&[0, 1]);
    (0..3).for_each(|node| site.play.crash(node, CrashMode::KeepAll));
    (0..3).for_each(|node| site.play.start(node));
    expect_elections(site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_that_restarts_behind_such_links_deposes_nobody_and_becomes_ready() {
    let mut site = crowded(&[2]);
    site.produce(0, 100);
    site.pace(500);
    let start = site.mark();
    site.play.crash(2, CrashMode::KeepAll);
    site.play.start(2);
    site.run_for(20_000);
    assert!(
        site.waits(0).iter().all(|wait| *wait < 100),
        "{:?}",
        site.waits(0)
    );
    within_a_minute(&mut site, |site| site.is_whole(2));
    reshape(&mut site, &[2], link(100, 2_000));
    site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn short_timers_elect_on_the_narrowest_link_of_a_run() {
    let mut sweep = Sweep::default();
    let settings = ["replicas=3", "crash=1500", "stop=2000", "depth=1"];
    sweep.run(4, Profile::Correlated, &settings);
    sweep.finish();
}
