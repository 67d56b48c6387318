//! Damage in the metadata folder: what heals from peers, and what a single node refuses.

use biplane_journal::{DiskPath, DiskView as _, MemoryDisk};
use biplane_metadata_plane::{BootOptions, Limits, OpenError, find_damage};
use biplane_wire::{Checksum, GroupId, Message, Op, Operation, PrepareHeader};

use crate::support::bodies::name;
use crate::support::cluster::{Client, Cluster};
use crate::support::open;

const LOG: &str = "journal.wal";
const SNAPSHOT: &str = "snapshot.bin";

fn path(name: &str) -> DiskPath {
    DiskPath::new(&format!("metadata/{name}")).expect("a legal path")
}

/// A cluster with `streams` streams. The first checkpoint is at op 192.
fn filled(count: usize, streams: usize) -> (Cluster, Client) {
    let mut cluster = Cluster::down(count, Limits::tiny(), BootOptions::default());
    (0..count).for_each(|node| cluster.start(node));
    let primary = cluster.await_primary();
    let mut client = Client::login(&mut cluster, primary, 7);
    for number in 0..streams {
        let request = client.request(Operation::CreateStream, name(&format!("s{number}")));
        assert_eq!(cluster.commit(primary, &request), 0);
    }
    cluster.await_convergence();
    (cluster, client)
}

fn change(cluster: &mut Cluster, node: usize, file: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let disk = &mut cluster.nodes[node].disk;
    let mut bytes = disk.get(&path(file)).expect("the file");
    change(&mut bytes);
    disk.put(&path(file), &bytes);
}

/// The records of a log, each with its offset.
fn records(log: &[u8]) -> Vec<(usize, Message)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < log.len() {
        let size = u32::from_le_bytes(log[at + 48..at + 52].try_into().expect("four")) as usize;
        found.push((
            at,
            Message::from_bytes(&log[at..at + size]).expect("a frame"),
        ));
        at += size;
    }
    found
}

fn zero_last_record(log: &mut [u8]) {
    let (last, _) = records(log).pop().expect("a record");
    log[last..].fill(0);
}

fn damage(cluster: &Cluster, node: usize) -> Vec<String> {
    let found = find_damage(&cluster.nodes[node].disk).expect("the folder is read");
    found.iter().map(ToString::to_string).collect()
}

fn fenced(cluster: &Cluster, node: usize) -> usize {
    let folder = DiskPath::new("metadata").expect("a legal path");
    let files = cluster.nodes[node].disk.list(&folder).expect("the folder");
    files
        .iter()
        .filter(|it| it.name.ends_with(".fenced"))
        .count()
}

/// Waits until all nodes are ready with `streams` streams, and have no damage left.
fn assert_heals(cluster: &mut Cluster, streams: usize) {
    cluster.run_until("all nodes are ready", |cluster| {
        (0..cluster.nodes.len()).all(|node| cluster.plane(node).unready().is_none())
    });
    cluster.await_convergence();
    for node in 0..cluster.nodes.len() {
        assert_eq!(cluster.plane(node).state().streams().by_id().len(), streams);
        assert_eq!(damage(cluster, node), [""; 0], "node {node}");
    }
}

#[test]
fn every_node_is_damaged_in_another_header() {
    for byte in [0, 48, 53, 176] {
        let (mut cluster, _) = filled(3, 20);
        for node in 0..3 {
            cluster.crash(node);
            change(&mut cluster, node, LOG, |log| {
                let (at, _) = records(log).swap_remove(3 + 4 * node);
                log[at + byte] ^= 1;
            });
            let listed = format!("metadata/journal.wal: op {} cannot be read", 4 + 4 * node);
            assert_eq!(damage(&cluster, node), &[listed][..usize::from(byte != 53)]);
        }
        (0..3).for_each(|node| cluster.start(node));
        assert_heals(&mut cluster, 20);
    }
}

#[test]
fn acknowledged_op_that_reads_as_zeros_waits_for_its_other_holder() {
    for (damaged, late) in [(0, 1), (1, 0)] {
        let (mut cluster, mut client) = filled(3, 2);
        cluster.crash(2);
        let request = client.request(Operation::CreateStream, name("last"));
        assert_eq!(cluster.commit(0, &request), 0);
        (0..2).for_each(|node| cluster.crash(node));
        change(&mut cluster, damaged, LOG, |log| zero_last_record(log));
        [damaged, 2]
            .into_iter()
            .for_each(|node| cluster.start(node));
        cluster.run(1_000);
        assert_eq!(cluster.primary(), None);
        cluster.start(late);
        assert_heals(&mut cluster, 3);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn snapshots_heal_from_the_one_good_copy() {
    let changes: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes[100] ^= 1,
        |bytes| bytes.fill(0),
        |bytes| bytes.truncate(bytes.len() - 1),
        Vec::clear,
    ];
    for (good, spoil) in (0..3).cycle().zip(changes) {
        let (mut cluster, _) = filled(3, 220);
        (0..3).for_each(|node| cluster.crash(node));
        for node in (0..3).filter(|node| *node != good) {
            change(&mut cluster, node, SNAPSHOT, spoil);
            assert!(damage(&cluster, node)[0].starts_with("metadata/snapshot.bin: "));
            cluster.start(node);
            assert!(cluster.plane(node).is_recovering());
        }
        cluster.run(300);
        assert_eq!(cluster.primary(), None);
        cluster.start(good);
        assert_heals(&mut cluster, 220);
        assert_eq!(fenced(&cluster, (good + 1) % 3), 1);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn healing_may_be_interrupted_after_every_disk_step() {
    for file in [SNAPSHOT, "superblock.a", "superblock.b"] {
        let (mut cluster, _) = filled(3, 200);
        for steps in 0..50 {
            cluster.crash(2);
            change(&mut cluster, 2, file, |bytes| bytes[steps] ^= 1);
            cluster.start(2);
            let disk = &mut cluster.nodes[2].disk;
            disk.halt_after(disk.steps_done() + steps as u64);
            cluster.run(20);
            cluster.restart(2);
            let plane = cluster.plane(2);
            assert!(plane.is_recovering() || plane.commit_min() >= Op(192));
            assert_heals(&mut cluster, 200);
        }
    }
}

#[test]
fn superblock_snapshot_and_log_are_damaged_on_a_node_each() {
    for first in 0..3 {
        let (mut cluster, _) = filled(3, 220);
        (0..3).for_each(|node| cluster.crash(node));
        change(&mut cluster, first, "superblock.b", |bytes| bytes.fill(0));
        change(&mut cluster, (first + 1) % 3, SNAPSHOT, |bytes| {
            bytes[9] ^= 1
        });
        change(&mut cluster, (first + 2) % 3, LOG, |log| {
            zero_last_record(log)
        });
        (0..3).for_each(|node| cluster.start(node));
        assert!(cluster.plane(first).replica().is_amnesic());
        assert_heals(&mut cluster, 220);
        assert_eq!(fenced(&cluster, first), 2);
    }
}

/// The files of a node, except those whose names begin with `prefix`.
fn without(disk: &MemoryDisk, prefix: &str) -> MemoryDisk {
    let folder = DiskPath::new("metadata").expect("a legal path");
    let mut copy = MemoryDisk::new();
    for file in disk.list(&folder).expect("the folder") {
        if !file.name.starts_with(prefix) {
            let file = path(&file.name);
            copy.put(&file, &disk.get(&file).expect("it is listed"));
        }
    }
    copy
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn missing_files_are_damage() {
    for prefix in ["superblock", "superblock.a", SNAPSHOT, LOG] {
        let (mut cluster, _) = filled(3, 200);
        cluster.crash(1);
        cluster.nodes[1].disk = without(&cluster.nodes[1].disk, prefix);
        assert!(damage(&cluster, 1)[0].contains(prefix), "{prefix}");
        cluster.start(1);
        assert!(cluster.plane(1).is_recovering(), "{prefix}");
        assert_heals(&mut cluster, 200);
    }
}

#[test]
fn single_node_refuses_a_lost_op_until_the_loss_is_accepted() {
    let (mut cluster, _) = filled(1, 5);
    cluster.crash(0);
    change(&mut cluster, 0, LOG, |log| zero_last_record(log));
    let refused = open(cluster.config(0), &cluster.nodes[0].disk).err();
    assert!(
        matches!(refused, Some(OpenError::Replica(_))),
        "{refused:?}"
    );
    let mut options = BootOptions::default();
    options.force_lead = true;
    cluster.nodes[0].options = options;
    cluster.start(0);
    cluster.settle();
    cluster.nodes[0].options = BootOptions::default();
    cluster.restart(0);
    assert_heals(&mut cluster, 4);
    assert_eq!(fenced(&cluster, 0), 1);
}

#[test]
fn prepares_without_a_group_are_repaired_stored_and_served_again() {
    let (mut cluster, _) = filled(3, 9);
    (0..3).for_each(|node| cluster.crash(node));
    let log = cluster.nodes[0].disk.get(&path(LOG)).expect("the log");
    let (mut old, mut parent) = (Vec::new(), Checksum::ZERO);
    for (_, prepare) in records(&log) {
        let mut header = *prepare.header::<PrepareHeader>();
        if (2..=4).contains(&header.op().0) {
            header.set_group(GroupId(0));
        }
        header.set_parent(parent);
        header.stamp_identity();
        parent = header.frame.checksum();
        old.extend(prepare.with_header(&header).to_vec());
    }
    for node in 0..3 {
        cluster.nodes[node].disk = without(&cluster.nodes[node].disk, "journal");
        cluster.nodes[node].disk.put(&path(LOG), &old);
        cluster.start(node);
    }
    // In the end every copy has come by repair.
    for node in 0..3 {
        assert_heals(&mut cluster, 9);
        cluster.wipe(node);
        cluster.start(node);
        assert_heals(&mut cluster, 9);
        cluster.restart(node);
        assert!(cluster.plane(node).commit_min() > Op(4));
    }
}
