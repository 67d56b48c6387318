//! This build and the last release by turns on the same folders, with removals in between.

use std::process::Command;

use serde_json::json;

use super::site::{STREAM, Site, TOPICS, program, succeeds};
use super::standby::{Follower, back_up};
use super::standby_care::under;
use super::tail::create_topic;
use crate::support::server::{old_program, program_under_test};

/// Enough partitions for the tail log.
const MANY: (&str, u32) = ("many", 20);

/// Makes every kind of removal, and writes behind each.
fn remove_and_write(site: &mut Site, round: u64) {
    let topics = format!("/streams/{STREAM}/topics");
    site.call("DELETE", &format!("{topics}/{}", MANY.0), json!({}));
    create_topic(site, MANY.0, MANY.1, 0);
    for topic in TOPICS {
        if round % 3 != 1 {
            site.purge(topic);
        }
        site.send((topic, 0), 4 + round, 100);
        // A cluster logs only a reference to this batch.
        site.send((topic, 0), 1, 300_000);
        site.store_offset(topic, 2);
        // An earlier round has left an offset, so the other build has recorded its file.
        if round % 3 == 1 {
            let target = format!("{topics}/{topic}/consumer-offsets/1?partition_id=0");
            site.call("DELETE", &target, json!({}));
        }
    }
    for _ in 0..3 {
        (0..MANY.1).for_each(|partition| site.send((MANY.0, partition), 1, 100));
    }
    // The backup waits until a majority has synced everything.
    succeeds(&mut site.backup(&site.path(&format!("backup-{round}"))));
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn folders_go_back_and_forth_without_a_loss_or_a_false_alarm() {
    for (nodes, is_killed) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut site = Site::new(nodes);
        site.start();
        site.create_topics();
        create_topic(&mut site, MANY.0, MANY.1, 0);
        let builds = [old_program(), program_under_test()];
        for (round, next_build) in (0..6).zip(builds.iter().cycle()) {
            println!("{nodes} nodes, killed: {is_killed}, round {round}");
            remove_and_write(&mut site, round);
            let primary = site.cluster.primary();
            let content = site.content(primary);
            if is_killed {
                site.cluster.kill_all();
            } else {
                site.cluster.stop_all();
            }
            for node in 0..nodes {
                succeeds(&mut program("verify", &site.cluster.data(node)));
                site.cluster.install(node, next_build);
            }
            site.start();
            site.assert_holds(&content);
        }
        for node in 0..nodes {
            let log = site.cluster.log(node);
            // A kill of a whole cluster is always reported, whatever the files have.
            let is_permitted = |line: &str| is_killed && line.contains("a quorum was down at once");
            let mut lines = log.lines().filter(|line| !is_permitted(line));
            let is_alarm = |line: &&str| line.contains("been lost") || line.contains("damaged");
            assert_eq!(lines.find(is_alarm), None);
        }
    }
}

fn old(command: &Command) -> Command {
    under(Command::new(old_program()), command)
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn the_last_release_follows_a_default_backup_and_deletes_none_of_its_generations() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let first = back_up(|| site.backup(&backup));
    site.purge(TOPICS[0]);
    let second = back_up(|| site.backup(&backup));
    let standby = Site::new(1);
    Follower::start(&standby, old(&standby.restore(0, &backup))).wait_to_have(&second);
    succeeds(&mut old(&site.backup(&backup)));
    succeeds(program("verify", &backup).args(["--generation", &first]));
}
