//! This build and the last release by turns on the same folders, with removals in between.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::compressed::COMPRESS;
use super::compressed_folders::{SEGMENT, backed_up, compressing};
use super::site::{STREAM, Site, TOPICS, assert_says, ends_with, files, program, succeeds};
use super::standby::{Follower, back_up, finish};
use super::standby_alone::standby_at;
use super::standby_care::under;
use super::tail::create_topic;
use crate::support::dev_cluster::text;
use crate::support::server::{old_level, old_program, program_under_test};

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
        let level = old_level().to_string();
        site.cluster.set_all("IGGY_NODE_FEATURE_LEVEL_MAX", &level);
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

/// Checks that `attempts` change no file of a folder, other than those of `runtime`.
#[track_caller]
fn assert_leaves(folder: &Path, attempts: impl FnOnce()) {
    let mut before = files(folder);
    before.retain(|path, _| !path.starts_with(folder.join("runtime")));
    attempts();
    let after = files(folder);
    for (path, bytes) in before {
        assert!(after.get(&path) == Some(&bytes), "{}", path.display());
    }
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn the_last_release_refuses_a_compressed_backup_and_opens_what_is_restored_from_it() {
    let (mut site, backup, _) = backed_up();
    succeeds(&mut old(&program("verify", &backup)));
    succeeds(&mut old(&site.backup(&backup)));
    site.send_text((TOPICS[1], 0), 1, SEGMENT);
    succeeds(site.backup(&backup).args([COMPRESS, "--keep", "3"]));
    let name = back_up(|| site.backup(&backup));
    let target = Site::new(1);
    assert_leaves(&backup, || {
        for (command, flags) in [
            (site.backup(&backup), &[][..]),
            (site.backup(&backup), &["--keep", "1", "--replace"]),
            (site.backup(&backup), &["--every", "1s"]),
            (site.backup(&backup), &["--list"]),
            (program("verify", &backup), &[]),
            (target.restore(0, &backup), &[]),
            (target.restore(0, &backup), &["--follow"]),
        ] {
            assert_says(&ends_with(1, old(&command).args(flags)), "has format 5");
        }
    });

    let standby = standby_at(&backup, &name);
    let data = standby.cluster.data(0);
    succeeds(&mut old(&program("verify", &data)));
    succeeds(&mut old(&finish(&standby, 0, &data, &name)));
    succeeds(target.restore(0, &backup).args(["--jumps", "0"]));
    for mut restored in [standby, target] {
        restored.cluster.install(0, &old_program());
        restored.start();
        for offset in 0..4 {
            let poll =
                format!("/streams/0/topics/1/messages?partition_id=0&value={offset}&count=1");
            let [found, expected] = [&mut restored, &mut site].map(|it| it.get(0, &poll));
            assert_eq!(found["messages"][0]["header"]["offset"], offset);
            assert!(found["messages"][0]["payload"] == expected["messages"][0]["payload"]);
        }
    }
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn the_last_release_refuses_a_compressed_standby_or_restore() {
    let (_site, backup, name) = backed_up();
    let [mut standby, mut finished, mut restored] = [1, 1, 3].map(Site::new);
    for target in [&standby, &finished] {
        Follower::start(target, compressing(target.restore(0, &backup))).wait_to_have(&name);
    }
    succeeds(&mut finish(&finished, 0, &backup, &name));
    succeeds(&mut compressing(restored.restore(0, &backup)));
    let other = Site::new(1);
    for target in [&mut standby, &mut finished, &mut restored] {
        let data = target.cluster.data(0);
        assert_leaves(&data, || {
            for command in [
                program("verify", &data),
                target.restore(0, &backup),
                finish(target, 0, &backup, &name),
                other.restore(0, &data),
            ] {
                let output = old(&command).output().unwrap();
                println!("{}", text(&output));
                assert!(!output.status.success());
            }
            // On a finished folder this ends at once, and without an error.
            old(&target.restore(0, &backup))
                .arg("--follow")
                .output()
                .unwrap();
            target.cluster.install(0, &old_program());
            target.cluster.start(0);
            assert_eq!(target.cluster.wait_exit(0).code(), Some(1));
        });
        succeeds(&mut program("verify", &data));
    }
    succeeds(&mut finish(&standby, 0, &backup, &name));
    for target in [&mut standby, &mut finished] {
        target.cluster.install(0, &program_under_test());
        target.start();
    }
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
