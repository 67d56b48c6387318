//! A segment that retention cannot delete is reported, and goes once the cause is removed.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb};
use biplane_simulator::disk::BrokenAccess;

use super::SEED;
use super::script::{Cluster, Step, VICTIM, folder};

fn perform(cluster: &mut Cluster, steps: &[Step]) {
    for step in steps {
        assert_eq!(cluster.perform(*step), Ok(()));
    }
}

fn is_reported(cluster: &mut Cluster) -> bool {
    let status = cluster.client.play.status(VICTIM).expect("it runs");
    status.contains("disk_operation_fails") && status.contains("Remove on streams/0/topics")
}

/// Returns a cluster whose victim has failed to delete the returned segment.
fn with_failed_deletion(nodes: u8, topic: u32) -> (Cluster, DiskPath) {
    let mut cluster = Cluster::new(SEED, nodes);
    cluster.client.play.run(500);
    perform(&mut cluster, &[Step::CreateStream]);
    perform(&mut cluster, &Vec::from_iter((0..=topic).map(Step::Create)));
    perform(&mut cluster, &[Step::Send(topic); 16]);
    let segment = DiskPath::new(&format!("{}/{:020}.log", folder(topic), 0)).expect("a path");
    let access = (DiskVerb::Remove, segment.clone());
    let broken = BrokenAccess::new(access, DiskErrorKind::Permission, 0);
    cluster.client.play.break_disk_access(VICTIM, Some(broken));
    perform(&mut cluster, &[Step::DeleteSegment(topic)]);
    let is_named = (0..20).any(|_| {
        cluster.client.play.run(500);
        is_reported(&mut cluster)
    });
    assert!(is_named, "the status names the deletion");
    perform(&mut cluster, &[Step::Send(topic)]);
    (cluster, segment)
}

fn play(nodes: u8, topic: u32, is_purged: bool) {
    let (mut cluster, segment) = with_failed_deletion(nodes, topic);
    // A purge begins again at offset 0, whose new segment no late deletion may take.
    if is_purged {
        perform(&mut cluster, &[Step::Purge(topic)]);
        cluster.client.play.run(500);
    }
    cluster.client.play.break_disk_access(VICTIM, None);
    perform(&mut cluster, &[Step::Send(topic)]);
    cluster.client.play.run(6_000);
    let len = cluster.client.play.disk(VICTIM).len(&segment);
    assert_eq!(len.expect("a sound disk").is_some(), is_purged);
    assert!(!is_reported(&mut cluster), "the warning ends");
    perform(&mut cluster, &[Step::Stop, Step::Start]);
    assert!(cluster.client.settle(15_000));
    perform(&mut cluster, &[Step::Read]);
    assert_eq!(cluster.client.play.violation(), None);
}

#[test]
fn a_failed_deletion_is_reported_and_repeated() {
    play(1, 0, false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failed_deletion_is_repeated_in_a_cluster_and_before_a_purge() {
    play(1, 1, true);
    for topic in [0, 1] {
        play(3, topic, false);
        play(3, topic, true);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_purge_that_keeps_the_numbering_does_not_wait_for_it() {
    for (nodes, topic) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        let (mut cluster, segment) = with_failed_deletion(nodes, topic);
        let store = Step::StoreOffset { topic, consumer: 1 };
        perform(
            &mut cluster,
            &[store, Step::Purge(topic), Step::Send(topic)],
        );
        perform(&mut cluster, &[Step::Read, Step::Kill]);
        cluster.client.play.break_disk_access(VICTIM, None);
        perform(&mut cluster, &[Step::Start]);
        assert!(cluster.client.settle(15_000));
        perform(&mut cluster, &[Step::Read]);
        assert_eq!(cluster.client.play.disk(VICTIM).len(&segment), Ok(None));
    }
}
