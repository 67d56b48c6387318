//! Retention goes on during a backup, and after a restore.

use std::process::Command;

use super::bucket::place;
use super::mock_s3::{Fault, MockS3};
use super::site::{STREAM, Site, TOPICS, assert_says, messages, succeeds};
use crate::support::bodies::retention_json;
use crate::support::deployment::LIMIT;
use crate::support::{server, wait_until};

const INTERVAL: &str = "IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL";
const CLEANER: &str = "IGGY_DATA_MAINTENANCE_MESSAGES_CLEANER_ENABLED";

fn alter(site: &Site, topic: &str, limit: [&str; 2]) -> Command {
    let words = ["topic", "alter", STREAM, topic, limit[0], limit[1], "--yes"];
    server::as_root(
        server::program(),
        site.cluster.ports(0).http.address,
        &words,
    )
}

fn wait_for_count(site: &mut Site, topic: &str, expected: u64) {
    wait_until("retention", LIMIT, || {
        let count = &site.get(0, &format!("/streams/{STREAM}/topics/{topic}"))["messages_count"];
        (*count == expected).then_some(()).ok_or(count.to_string())
    });
}

/// Retention removes all that a partition had when a run began, before that run gets to it. The
/// run before has copied `known` of its messages.
fn overtake_a_run(known: u64) {
    let mut site = Site::new(1);
    let s3 = MockS3::start();
    site.cluster.set_all(INTERVAL, "100ms");
    site.start();
    site.create_topics();
    succeeds(&mut alter(&site, TOPICS[1], ["--max-size", "1MiB"]));
    // The checks of these keep all workers of the run waiting.
    for partition in [
        (TOPICS[0], 0),
        (TOPICS[0], 1),
        (TOPICS[0], 2),
        (TOPICS[1], 0),
    ] {
        site.send(partition, 1, 10);
    }
    let busy = (TOPICS[1], 1);
    site.send(busy, known, 10);
    succeeds(&mut s3.serves(site.backup(place())));
    site.send(busy, 2, 10);

    s3.fail(("GET", ".batches"), 4, Fault::Hold);
    let mut backup = s3.serves(site.backup(place()));
    let run = std::thread::spawn(move || succeeds(backup.args(["--timeout", "1h"])));
    s3.wait_held(4);
    site.send(busy, 2, 1_100_000);
    wait_for_count(&mut site, TOPICS[1], 2);
    s3.release();
    let told = run.join().expect("the backup succeeds");
    assert_says(&told, "6 partitions, 5 messages");
    assert_says(&told, "(0/1/1): retention has removed offsets 0 to");
    let content = site.content(0);
    Site::restored_with(1, place(), |restore| s3.configure(restore)).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn what_retention_removes_during_a_run_is_not_taken_for_a_loss() {
    overtake_a_run(2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_retention_overtakes_copies_what_the_partition_has_then() {
    overtake_a_run(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restore_says_what_expires_at_once_and_how_to_hold_it() {
    let mut site = Site::new(1);
    let backup = site.path("backup");
    site.cluster.set_all(CLEANER, "false");
    site.start();
    site.create_topics();
    site.send_to_all(3, 10);
    succeeds(&mut site.backup(&backup));
    assert!(!succeeds(&mut Site::new(1).restore(0, &backup)).contains("expired"));

    site.store_offset(TOPICS[0], 0);
    for topic in TOPICS {
        let body = retention_json(topic, 1, 0);
        site.call("PUT", &format!("/streams/{STREAM}/topics/{topic}"), body);
    }
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::new(1);
    let told = succeeds(&mut restored.restore(0, &backup));
    assert_says(
        &told,
        r#""persisted": 6 of 6 messages; retention deletes 3 at once"#,
    );
    assert_says(
        &told,
        r#""replicated": 6 of 6 messages; retention deletes 6 at once"#,
    );
    assert_says(&told, &format!("{CLEANER}=false"));

    // The advice is followed for one of the topics.
    restored.cluster.set_all(INTERVAL, "100ms");
    restored.cluster.set_all(CLEANER, "false");
    restored.start();
    succeeds(&mut alter(&restored, TOPICS[1], ["--retention", "forever"]));
    restored.cluster.stop_all();
    restored.cluster.set_all(CLEANER, "true");
    restored.start();
    wait_for_count(&mut restored, TOPICS[0], 3);
    assert_eq!(messages(&restored.content(0), 1, 1).len(), 3);
}
