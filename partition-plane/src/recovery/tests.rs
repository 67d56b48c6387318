//! Tests of recovery on an in-memory disk: torn writes are truncated, damage is reported or
//! quarantined, and indexes are rebuilt (the cases of spec chapter 06 section 16.1).
//!
//! `two_batch_segment` is a segment of two batches: offsets 0 and 1 in 363 bytes, and offset 2 up
//! to byte 672. `stamped` builds one batch from the indexes of sample messages, the producer's
//! timestamp, the partition, the base offset and the base timestamp. `T` is a timestamp.

use biplane_journal::{Disk, DiskRequest, MemoryDisk, QueueId};
use biplane_wire::GroupId;

use biplane_wire::{ClusterId, ReplicaId};

use biplane_journal::DiskOp;

use super::*;
use crate::config::limits::DurabilityPolicy::{Persisted, Replicated};
use crate::config::limits::TopicOptions;
use crate::format::consumer_offsets::{ConsumerKey, encode_file};
use crate::format::segments::IndexEntry;
use crate::format::testing::{T, stamped, two_batch_segment};

const DIR: &str = "streams/1/topics/2/partitions/3";

fn node(replica_count: u8) -> NodeIdentity {
    NodeIdentity {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count,
    }
}

fn spec() -> Log {
    Log::new(
        GroupId::partition(1, 2, 3).unwrap(),
        7,
        TopicOptions::default(),
    )
}

fn put(disk: &mut MemoryDisk, name: &str, bytes: &[u8]) {
    disk.put(&DiskPath::new(&format!("{DIR}/{name}")).unwrap(), bytes);
}

fn with_log(log: &[u8]) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    put(&mut disk, "00000000000000000000.log", log);
    disk
}

fn recover_as(replica_count: u8, disk: &MemoryDisk) -> Recovered {
    recover(node(replica_count), &Limits::tiny(), &spec(), disk)
}

/// Runs the fixups, recovers again, and asserts that no fixup is left.
fn after_fixups(disk: &mut MemoryDisk) -> Recovered {
    let found = recover_as(3, disk);
    for (token, op) in (0..).zip(found.fixups) {
        disk.submit(DiskRequest {
            queue: QueueId(1),
            token,
            op,
        });
    }
    while let Some(done) = disk.poll() {
        assert!(done.result.is_ok(), "{done:?}");
    }
    let again = recover_as(3, disk);
    assert_eq!(again.outcome, RecoveryOutcome::Usable);
    assert!(again.fixups.is_empty(), "{:?}", again.fixups);
    again
}

fn index(entries: &[(u64, u64, u64)]) -> Vec<u8> {
    let encode = |(offset, timestamp, position): &(u64, u64, u64)| {
        IndexEntry {
            offset: *offset,
            timestamp: *timestamp,
            position: *position,
        }
        .encode()
    };
    entries.iter().flat_map(encode).collect()
}

/// Asserts that these offsets are reported as damaged and stay in place for segment repair, under
/// both policies and with or without peers.
fn assert_damaged(disk: &MemoryDisk, offsets: std::ops::Range<u64>) {
    let mut spec = spec();
    for (count, policy) in [
        (1, Persisted),
        (3, Persisted),
        (1, Replicated),
        (3, Replicated),
    ] {
        spec.options.durability = policy;
        let found = recover(node(count), &Limits::tiny(), &spec, disk);
        assert!(found.faults.is_damaged() && !found.is_amnesic);
        let changes_log = |op: &DiskOp| op.path().name().ends_with(".log");
        assert!(!found.fixups.iter().any(changes_log), "{:?}", found.fixups);
        let damage = verify(node(count), &Limits::tiny(), &spec, disk, &mut |_| {}).unwrap();
        let listed: Vec<_> = damage.into_iter().filter_map(|it| it.offsets).collect();
        assert_eq!(listed, std::slice::from_ref(&offsets));
    }
}

/// Asserts that the bytes from `kept` on, which no valid batch follows, are quarantined, and that a
/// replica with a prepare log becomes amnesic.
fn assert_quarantined(log: &[u8], kept: usize) {
    let mut disk = with_log(log);
    let mut spec = spec();
    spec.options.consumer_offset_durability = Persisted;
    assert!(recover(node(3), &Limits::tiny(), &spec, &disk).is_amnesic);
    assert!(recover_as(3, &disk).refusal().is_some());
    assert_eq!(after_fixups(&mut disk).segments[0].size, kept as u64);
    let copy = format!("{DIR}.fenced.1/00000000000000000000.log.{kept}");
    assert_eq!(
        disk.get(&DiskPath::new(&copy).unwrap()).unwrap(),
        log[kept..]
    );
}

#[test]
fn absent_folder_is_new() {
    assert_eq!(
        recover_as(3, &MemoryDisk::new()).outcome,
        RecoveryOutcome::Absent
    );
}

#[test]
fn whole_segment_and_its_index_need_no_fixup() {
    let mut disk = with_log(&two_batch_segment());
    put(
        &mut disk,
        "00000000000000000000.index",
        &index(&[(0, T + 100, 0), (2, T + 200, 363)]),
    );
    let found = recover_as(3, &disk);
    assert_eq!(found.outcome, RecoveryOutcome::Usable);
    assert!(found.fixups.is_empty(), "{:?}", found.fixups);
    let segment = &found.segments[0];
    assert_eq!((segment.size, segment.next, segment.messages), (672, 3, 3));
    assert_eq!((segment.max_timestamp, segment.index_size), (T + 200, 48));
    assert_eq!(
        segment.digest,
        Some(biplane_wire::xxh3(&two_batch_segment()))
    );
    assert!(!segment.sealed);
}

#[test]
fn every_cut_of_the_last_batch_is_a_torn_tail() {
    let log = two_batch_segment();
    for len in 364..672 {
        let mut disk = with_log(&log[..len]);
        let found = after_fixups(&mut disk);
        assert_eq!(
            (found.segments[0].size, found.segments[0].next),
            (363, 2),
            "length {len}"
        );
        let path = DiskPath::new(&format!("{DIR}/00000000000000000000.log")).unwrap();
        assert_eq!(disk.get(&path).unwrap(), log[..363]);
    }
}

#[test]
fn unwritten_tail_of_zeros_is_cut() {
    let mut log = two_batch_segment();
    log.extend([0; 5000]);
    let found = after_fixups(&mut with_log(&log));
    assert_eq!(found.segments[0].size, 672);
}

#[test]
fn damage_in_the_middle_costs_its_batch_at_every_byte() {
    for at in (0..363).step_by(7) {
        let mut bytes = two_batch_segment();
        bytes[at] ^= 0x20;
        assert_damaged(&with_log(&bytes), 0..2);
    }
}

#[test]
fn trailing_bytes_that_are_no_torn_tail_are_quarantined() {
    let mut log = two_batch_segment();
    log[500] ^= 1;
    assert_quarantined(&log, 363);
    let mut log = two_batch_segment();
    log.extend([0xAB; 300]);
    assert_quarantined(&log, 672);
    let mut log = two_batch_segment()[..363 + 290].to_vec();
    log.extend(stamped(&[0], T, 3, 3, T + 300));
    assert_quarantined(&log, 363);
}

#[test]
fn batches_out_of_place_are_quarantined() {
    assert_quarantined(&stamped(&[0, 1], T, 4, 0, T + 1), 0);
    let first = stamped(&[0, 1], T, 3, 0, T + 1);
    let hole = [first.clone(), stamped(&[0], T, 3, 3, T + 2)].concat();
    assert_quarantined(&hole, first.len());
    assert_quarantined(&stamped(&[0], T, 3, 5, T + 1), 0);
}

#[test]
fn holes_and_empty_segments_in_the_chain_are_damage() {
    let batch = stamped(&[0, 1], T, 3, 0, T + 1);
    for (first, lost) in [(&batch[..], 2..3), (&[], 0..2), (&batch[..300], 0..2)] {
        let mut disk = with_log(first);
        put(
            &mut disk,
            "00000000000000000000.index",
            &index(&[(0, T + 1, 0)]),
        );
        let name = format!("{:020}.log", lost.end);
        put(&mut disk, &name, &stamped(&[0], T, 3, lost.end, T + 2));
        assert_damaged(&disk, lost);
    }
    let mut chain = with_log(&batch);
    put(&mut chain, "00000000000000000002.log", &[]);
    let found = after_fixups(&mut chain);
    assert_eq!(found.segments.len(), 2);
    assert!(found.segments[0].sealed && !found.segments[1].sealed);
    assert_eq!(found.segments[1].start, 2);
}

#[test]
fn index_is_a_hint_and_is_rebuilt_when_it_disagrees() {
    let good = index(&[(0, T + 100, 0), (2, T + 200, 363)]);
    let mut torn = good.clone();
    torn.extend([9; 11]);
    let stale = index(&[(0, T + 100, 0)]);
    let wrong = index(&[(0, T + 100, 0), (2, T + 200, 360)]);
    let beyond = index(&[(0, T + 100, 0), (3, T + 300, 672)]);
    let garbage = vec![7; 50];
    for (name, bytes, size) in [
        ("torn", torn, 48),
        ("stale", stale, 24),
        ("wrong", wrong, 24),
        ("beyond", beyond, 24),
        ("garbage", garbage, 24),
        ("empty", vec![], 24),
    ] {
        let mut disk = with_log(&two_batch_segment());
        put(&mut disk, "00000000000000000000.index", &bytes);
        let found = after_fixups(&mut disk);
        assert_eq!(found.segments[0].index_size, size, "{name}");
    }
    let found = after_fixups(&mut with_log(&two_batch_segment()));
    assert_eq!(found.segments[0].index_size, 24, "missing");
}

#[test]
fn an_index_reveals_lost_synced_data() {
    let mut spec = spec();
    spec.options.durability = Persisted;
    let mut disk = with_log(&two_batch_segment()[..363]);
    let entries = [(0, T + 100, 0), (2, T + 200, 363), (3, T + 300, 672)];
    for (count, is_amnesic) in [(2, false), (3, true)] {
        put(
            &mut disk,
            "00000000000000000000.index",
            &index(&entries[..count]),
        );
        let recover = |count| recover(node(count), &Limits::tiny(), &spec, &disk);
        assert_eq!(recover(1).lost_messages_end, Some(count as u64 + 1));
        assert_eq!(recover(3).is_amnesic, is_amnesic);
    }
}

#[test]
fn offsets_are_clamped_and_damaged_ones_recorded() {
    let mut disk = with_log(&two_batch_segment());
    put(&mut disk, "offsets/consumers/1", &encode_file(1));
    put(&mut disk, "offsets/consumers/2", &encode_file(99));
    put(&mut disk, "offsets/groups/1", &encode_file(2)[..8]);
    put(&mut disk, "offsets/consumers/4", &[1; 16]);
    put(&mut disk, "offsets/consumers/5", &[1; 3]);
    put(&mut disk, "offsets/consumers/name", &encode_file(1));
    let found = recover_as(3, &disk);
    let lost = [4, 5].map(ConsumerKey::Consumer);
    assert_eq!(found.faults.lost_consumer_offsets, lost.into());
    let want = [
        (ConsumerKey::Consumer(1), 1),
        (ConsumerKey::Consumer(2), 2),
        (ConsumerKey::Group(1), 2),
    ];
    assert_eq!(found.offsets, want);
}

#[test]
fn leftovers_of_a_transfer_are_removed() {
    let mut disk = with_log(&two_batch_segment());
    put(&mut disk, "00000000000000000009.log.staging", &[1, 2]);
    put(&mut disk, "purge.gen.tmp", &[1, 2]);
    after_fixups(&mut disk);
    let path = |name: &str| DiskPath::new(&format!("{DIR}/{name}")).unwrap();
    assert_eq!(disk.get(&path("00000000000000000009.log.staging")), None);
    assert_eq!(disk.get(&path("purge.gen.tmp")), None);
}

#[test]
fn files_of_another_incarnation_are_stale() {
    let mut disk = with_log(&two_batch_segment());
    let record = biplane_journal::SuperblockRecord {
        // A partition's superblock keeps the revision of its creation in this field.
        checkpoint_checksum: encode_incarnation(6),
        ..biplane_journal::SuperblockRecord::fresh(node(3).journal())
    };
    put(
        &mut disk,
        "superblock.a",
        &biplane_journal::encode_superblock(&record, 1),
    );
    assert_eq!(recover_as(3, &disk).outcome, RecoveryOutcome::Stale);
    let other = recover_as(1, &disk);
    assert!(
        matches!(other.outcome, RecoveryOutcome::Refused { .. }),
        "another replica count"
    );
}

#[test]
fn a_crash_between_fixups_never_makes_a_torn_segment_mark_skipped_offsets() {
    let mut disk = with_log(&[7; 672]);
    put(
        &mut disk,
        "00000000000000000003.log",
        &stamped(&[0], T, 3, 3, T),
    );
    // This file exists, and records nothing as synced.
    put(&mut disk, "segments.end", &[]);
    let fixups = recover_as(3, &disk).fixups;
    assert!(fixups.iter().any(|op| matches!(op, DiskOp::Rename { .. })));
    for (token, op) in (0..).zip(fixups) {
        let queue = QueueId(1);
        disk.submit(DiskRequest { queue, token, op });
        disk.poll().unwrap().result.unwrap();
        let found = recover_as(3, &disk);
        assert_eq!(
            found.segments.last().unwrap().next,
            0,
            "after fixup {token}"
        );
    }
}

#[test]
fn quarantine_numbers_go_up() {
    let mut log = two_batch_segment();
    log[500] ^= 1;
    let mut disk = with_log(&log);
    for n in [1, 4] {
        let name = format!("{DIR}.fenced.{n}/x");
        disk.put(&DiskPath::new(&name).unwrap(), &[1]);
    }
    let repairs = recover_as(3, &disk).fixups;
    assert_eq!(repairs[0].path().as_str(), format!("{DIR}.fenced.5"));
}

#[test]
fn golden_files_of_another_server_are_read() {
    let mut disk = MemoryDisk::new();
    let dir = "streams/0/topics/0/partitions/0";
    let mut put = |name: &str, bytes: &[u8]| {
        disk.put(&DiskPath::new(&format!("{dir}/{name}")).unwrap(), bytes);
    };
    put(
        "00000000000000000000.log",
        include_bytes!("../../tests/golden/partition-alpha-beta-0-00000000000000000000.log"),
    );
    put(
        "00000000000000000000.index",
        include_bytes!("../../tests/golden/partition-alpha-beta-0-00000000000000000000.index"),
    );
    put(
        "offsets/consumers/1",
        include_bytes!("../../tests/golden/partition-alpha-beta-0-offset-consumer-1"),
    );
    let spec = Log {
        group: GroupId::partition(0, 0, 0).unwrap(),
        ..spec()
    };
    let found = recover(node(3), &Limits::tiny(), &spec, &disk);
    assert_eq!(found.outcome, RecoveryOutcome::Usable);
    assert!(found.fixups.is_empty(), "{:?}", found.fixups);
    assert_eq!(
        (found.segments[0].size, found.segments[0].messages),
        (727, 4)
    );
    assert_eq!(found.offsets.len(), 1);
}
