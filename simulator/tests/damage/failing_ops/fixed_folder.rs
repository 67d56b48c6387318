//! A whole partition folder has to be quarantined, and cannot be renamed. That needs an operator,
//! so the status must name the rename, and the manual's steps must work.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb};
use biplane_simulator::disk::{BrokenAccess, CrashMode};
use biplane_simulator::play::Entries;

use super::script::{Cluster, SYNCED, Step, VICTIM, folder};
use super::{BUSY, SEED};
use crate::damage::log::Log;

/// `EXDEV`, as for a folder in a layer of a container image.
const OTHER_DEVICE: DiskErrorKind = DiskErrorKind::Io(Some(18));

/// Kills all nodes, changes the victim's folder, and starts them with a rename that always fails.
fn restart(cluster: &mut Cluster, error: DiskErrorKind, change: impl FnOnce(&mut Entries)) {
    let client = &mut cluster.client;
    let nodes = 0..client.nodes;
    client.play.run(SYNCED);
    for node in nodes.clone() {
        client.play.crash(node, CrashMode::KeepAll);
    }
    let mut folders = Vec::from_iter(nodes.clone().map(|node| client.play.folder(node)));
    change(&mut folders[usize::from(VICTIM)]);
    client.play = client.play.with_folders(&folders);
    let path = DiskPath::new(&folder(1)).expect("a legal path");
    let broken = BrokenAccess::new((DiskVerb::Rename, path), error, 0);
    client.play.break_disk_access(VICTIM, Some(broken));
    nodes.for_each(|node| client.play.start(node));
    client.forget_logins();
    client.play.run(SYNCED);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_folder_that_cannot_be_quarantined_is_named_and_an_operator_can_empty_it() {
    let (_log, _guard) = Log::capture();
    for (nodes, error, code) in [(1, BUSY, 16), (3, OTHER_DEVICE, 18)] {
        let mut cluster = Cluster::new(SEED, nodes);
        cluster.client.play.run(500);
        for step in [Step::CreateStream, Step::Create(0), Step::Send(0)] {
            cluster.perform(step).unwrap();
        }
        // The folder of the next topic has a segment that names no partition.
        restart(&mut cluster, error, |entries| {
            let segment = |topic| format!("{}/00000000000000000000.log", folder(topic));
            entries.insert(folder(1), None);
            entries.insert(segment(1), entries[&segment(0)].clone());
        });
        cluster.perform(Step::Create(1)).unwrap();
        cluster.client.play.run(SYNCED);
        let status = cluster.client.play.status(VICTIM).expect("it runs");
        let named = format!("Rename on {} has failed", folder(1));
        assert!(status.contains(&named), "{status}");
        assert!(status.contains(&format!("os error {code}")), "{status}");
        cluster.perform(Step::Send(0)).unwrap();

        let content = format!("{}/", folder(1));
        restart(&mut cluster, error, |entries| {
            entries.retain(|path, _| !path.starts_with(&content));
        });
        assert!(cluster.client.settle(15_000), "{nodes} nodes");
        cluster.perform(Step::Send(1)).unwrap();
        cluster.check_messages(VICTIM).unwrap();
        let status = cluster.client.play.status(VICTIM).expect("it runs");
        assert!(!status.contains("disk_operation_fails"), "{status}");
    }
}
