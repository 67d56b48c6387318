//! The folders of a deleted topic are removed wherever they are, and a crash meanwhile brings no
//! message back.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::folders::filled;
use super::{assert_all_serve, topic_path};
use crate::backup::site::{PARTITIONS, Site, TOPICS, program, succeeds};
use crate::support::deployment::LIMIT;
use crate::support::files::entries;
use crate::support::shim::Shim;
use crate::support::wait_until;

/// The folders of all partitions of all nodes, under any name.
fn folders(site: &Site) -> Vec<PathBuf> {
    let topics = site.cluster.all().map(|node| site.cluster.data(node));
    let topics = topics.flat_map(|data| entries(&data.join("streams/0/topics")));
    topics
        .flat_map(|topic| entries(&topic.join("partitions")))
        .collect()
}

fn is_segment(file: &Path) -> bool {
    file.extension().is_some_and(|it| it == "log")
}

fn has_messages(folder: &Path) -> bool {
    let has_bytes = |file: &PathBuf| file.metadata().is_ok_and(|it| it.len() > 0);
    entries(folder)
        .iter()
        .any(|file| is_segment(file) && has_bytes(file))
}

/// Deletes the topics, creates them again, and kills all nodes when only the segments are left.
fn killed_during_a_deletion(nodes: usize) -> Site {
    let (mut site, shim) = (filled(nodes), Shim::new());
    site.cluster.preload_all(&shim.variables());
    site.cluster.set_all("SHIM_REMOVALS", "stall");
    site.start();
    for topic in TOPICS {
        site.call("DELETE", &topic_path(topic), Value::Null);
    }
    TOPICS.iter().for_each(|topic| site.create_topic(topic));
    wait_until("only segments to be left", LIMIT, || {
        let mut files = folders(&site).into_iter().flat_map(|it| entries(&it));
        let other = files.find(|file| !is_segment(file));
        other.map_or(Ok(()), |file| Err(file.display().to_string()))
    });
    site.cluster.kill_all();
    site.cluster.set_all("LD_PRELOAD", "");
    site
}

fn assert_topics_are_empty(site: &mut Site) {
    succeeds(&mut program("verify", &site.cluster.data(0)));
    let mut restored = Site::restored(1, &site.cluster.data(0));
    site.start();
    site.cluster.wait_status(0);
    for topic in TOPICS {
        for partition in 0..PARTITIONS {
            assert_all_serve(site, (topic, partition), 0, 0);
            assert_all_serve(&mut restored, (topic, partition), 0, 0);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_start_finishes_the_removal_of_a_topic_that_was_created_again() {
    for nodes in [1, 3] {
        let mut site = killed_during_a_deletion(nodes);
        assert!(folders(&site).iter().any(|folder| has_messages(folder)));
        assert_topics_are_empty(&mut site);
        wait_until("the space to return", LIMIT, || {
            let is_left = |it: &PathBuf| it.extension().is_some() || has_messages(it);
            let left = folders(&site).into_iter().find(is_left);
            left.map_or(Ok(()), |folder| Err(folder.display().to_string()))
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn segments_that_an_older_release_left_in_place_are_quarantined() {
    let mut site = killed_during_a_deletion(1);
    let count = folders(&site).iter().filter(|it| has_messages(it)).count();
    for folder in folders(&site) {
        // From `1.deleted.7` back to `1`.
        fs::rename(&folder, folder.with_extension("").with_extension("")).unwrap();
    }
    assert_topics_are_empty(&mut site);
    let mut kept = folders(&site);
    kept.retain(|folder| has_messages(folder));
    let is_fenced = |folder: &PathBuf| folder.to_string_lossy().contains(".fenced.");
    assert!(
        kept.len() == count && kept.iter().all(is_fenced),
        "{kept:?}"
    );
}

/// Deletes the topics and creates them again. Returns once they have taken one message each.
fn replace_topics(site: &mut Site) {
    for topic in TOPICS {
        site.call("DELETE", &topic_path(topic), Value::Null);
    }
    TOPICS.iter().for_each(|topic| site.create_topic(topic));
    for topic in TOPICS {
        site.send((topic, 0), 1, 5);
        assert_all_serve(site, (topic, 0), 1, 5);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn folders_that_cannot_be_renamed_are_removed_in_place() {
    let shim = Shim::new();
    for mode in ["layer", "mounted"] {
        let mut site = filled(1);
        site.cluster.preload_all(&shim.variables());
        site.cluster.set_all("SHIM_FOLDERS", mode);
        for folder in folders(&site) {
            fs::create_dir(folder.join("lost+found")).unwrap();
        }
        site.start();
        replace_topics(&mut site);
        // These partitions have no files of their own yet, and the start must accept their folders.
        site.cluster.stop_all();
        site.start();
        for topic in TOPICS {
            site.send((topic, 1), 1, 5);
            assert_all_serve(&mut site, (topic, 1), 1, 5);
        }
        for folder in folders(&site) {
            assert_eq!(folder.extension(), None, "{folder:?}");
        }
        let first = site.cluster.data(0).join("streams/0/topics/0/partitions/0");
        assert_eq!(first.join("lost+found").exists(), mode == "mounted");
    }
}

#[test]
fn only_the_files_of_the_partition_are_removed_behind_a_symbolic_link() {
    const FOREIGN: [&str; 2] = ["notes.tmp", "other.log"];
    let mut site = filled(1);
    let mut targets = Vec::new();
    for folder in folders(&site) {
        let target = site.path(&format!("disk-{}", targets.len()));
        fs::rename(&folder, &target).unwrap();
        std::os::unix::fs::symlink(&target, folder).unwrap();
        targets.push(target);
    }
    site.start();
    for target in &targets {
        for name in FOREIGN {
            fs::write(target.join(name), "of another program").unwrap();
        }
    }
    replace_topics(&mut site);
    wait_until("only the foreign files to be left", LIMIT / 4, || {
        let has_others = |target: &&PathBuf| {
            let mut left = entries(target);
            left.sort();
            left != FOREIGN.map(|name| target.join(name))
        };
        let wrong = targets.iter().find(has_others);
        wrong.map_or(Ok(()), |target| Err(format!("{:?}", entries(target))))
    });
}
