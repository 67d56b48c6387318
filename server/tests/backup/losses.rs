//! A file of a backup that is lost or cannot be read costs no other file.

use std::fs;

use super::bucket::place;
use super::mock_s3::{Fault, MockS3};
use super::site::{
    RESTORED, Site, TOPICS, assert_says, ends_with, files, flip, messages, program, succeeds,
};

fn come_back_empty(site: &mut Site) {
    site.cluster.kill(&[0]);
    site.cluster.wipe(0);
    site.start();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_answer_of_a_gateway_lets_an_empty_cluster_erase_the_backup() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    site.send_to_all(3, 10);
    succeeds(&mut s3.serves(site.backup(place())));
    let before = s3.state().objects.clone();
    come_back_empty(&mut site);
    for ending in [".snapshot", "backup.manifest"] {
        for fault in [
            Fault::Plain(404),
            Fault::Plain(200),
            Fault::Plain(204),
            Fault::Status(404, "NoSuchKey"),
            Fault::Status(200, "AccessDenied"),
        ] {
            s3.fail(("GET", ending), usize::MAX, fault);
            ends_with(1, &mut s3.serves(site.backup(place())));
            assert!(s3.state().objects == before, "the backup has changed");
        }
    }
    // Nor is an object that the store withholds given up as lost.
    s3.fail(("GET", ".batches"), usize::MAX, Fault::Plain(404));
    let target = Site::new(1);
    let told = ends_with(
        1,
        s3.serves(target.restore(0, place())).arg("--accept-damage"),
    );
    assert_says(&told, "although it lists the object");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_damaged_backup_is_replaced_only_by_the_cluster_that_its_remains_show() {
    let mut site = Site::with_topics(1);
    let intact = MockS3::start();
    site.send_to_all(3, 10);
    succeeds(&mut intact.serves(site.backup(place())));
    let damaged = || {
        let names = [".snapshot", ".manifest"].map(|ending| intact.keys(ending).remove(0));
        let copies = [(); 6].map(|()| intact.copy());
        for (index, name) in names.iter().enumerate() {
            for copy in [&copies[index], &copies[5]] {
                copy.state().objects.remove(name);
            }
            for copy in [&copies[2 + index], &copies[4]] {
                copy.state().objects.get_mut(name).unwrap().0[90] ^= 1;
            }
        }
        copies
    };
    let assert_refused = |site: &Site| {
        for s3 in damaged() {
            let before = s3.state().objects.clone();
            let told = ends_with(1, &mut s3.serves(site.backup(place())));
            assert_says(&told, "pass --replace to give that backup up");
            assert!(s3.state().objects == before, "the backup has changed");
            succeeds(s3.serves(site.backup(place())).arg("--replace"));
        }
    };
    site.send_to_all(1, 10);
    for s3 in damaged() {
        succeeds(&mut s3.serves(site.backup(place())));
        succeeds(&mut s3.serves(program("verify", place())));
    }
    come_back_empty(&mut site);
    assert_refused(&site);
    site.create_topics();
    site.send_to_all(5, 10);
    assert_refused(&site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_rest_of_a_backup_is_restored_on_request_and_its_gaps_are_named() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    for _ in 0..3 {
        site.send_to_all(2, 10);
        site.store_offset(TOPICS[0], 1);
        succeeds(&mut site.backup(&backup));
    }
    // The four partitions lose their start, their middle, their end, and everything.
    let chunks = Vec::from_iter(files(&backup.join("messages")).into_keys());
    flip(&chunks[4], 600);
    for index in [0, 8, 9, 10, 11] {
        fs::remove_file(&chunks[index]).unwrap();
    }
    let target = Site::new(1);
    assert_says(
        &ends_with(1, &mut target.restore(0, &backup)),
        "--accept-damage",
    );
    let told = succeeds(target.restore(0, &backup).arg("--accept-damage"));
    assert_says(&told, "(0/0/1), offsets 2 to 3");
    assert_says(&told, "12 messages, with 6 gaps");
    succeeds(&mut program("verify", &target.cluster.data(0)));

    for nodes in [1, 3] {
        let mut restored = Site::restored_with(nodes, &backup, |restore| {
            restore.arg("--accept-damage");
        });
        restored.send_to_all(1, 10);
        let primary = restored.cluster.primary();
        let content = restored.content(primary);
        let offsets = |topic, partition| {
            let polled = messages(&content, topic, partition).iter();
            Vec::from_iter(polled.filter_map(|message| message["header"]["offset"].as_u64()))
        };
        assert_eq!(offsets(0, 0), [2, 3, 4, 5, RESTORED]);
        assert_eq!(offsets(0, 1), [0, 1, 4, 5, RESTORED]);
        assert_eq!(offsets(1, 0), [0, 1, 2, 3, RESTORED]);
        assert_eq!(offsets(1, 1), [RESTORED]);
        restored.assert_holds(&content);
    }
}
