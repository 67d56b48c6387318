//! Logs with a witness: damage costs exactly its own ops, a crash costs nothing that was reported,
//! and logs of builds without a witness open whole.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{
    Disk as _, DiskErrorKind, DiskOp, DiskPath, DiskVerb, DiskView, Fault, MemoryDisk, RecordForm,
    Recovered, WalConfig, WalOutput, Witnessing, recover_witnessed,
};
use biplane_wire::{Checksum, Message, Op, View};

use crate::support::*;

const LAST: u64 = 5;

/// A kind of log.
struct Log(WalConfig);

fn logs() -> [Log; 2] {
    [Log(metadata_config()), Log(partition_config())]
}

impl Log {
    fn read(&self, disk: &dyn DiskView) -> Recovered {
        recover_witnessed(&self.0, Witnessing::Strict, disk, Op(0)).expect("the log opens")
    }

    fn open(&self, disk: MemoryDisk) -> Rig {
        Rig::after(&self.read(&disk), &self.0, disk)
    }

    fn witness(&self) -> DiskPath {
        DiskPath::new(&self.0.path.as_str().replace(".wal", ".witness")).unwrap()
    }

    fn prepares(&self) -> Vec<Message> {
        chain(self.0.scope.group, 1, LAST)
    }

    /// A log at rest with [`Log::prepares`].
    fn filled(&self) -> Rig {
        let mut rig = self.open(MemoryDisk::new());
        self.prepares().iter().for_each(|it| rig.append(it));
        rest(&mut rig);
        rig.disk.crash_keeping_all();
        rig
    }

    /// Where each op ends in the file, after a zero.
    fn ends(&self) -> Vec<usize> {
        let prepares = self.prepares();
        let end = |count| file_of(&self.0, &prepares[..count]).len();
        (0..=prepares.len()).map(end).collect()
    }

    fn changed(&self, rig: &Rig, path: &DiskPath, change: impl Fn(&mut Vec<u8>)) -> MemoryDisk {
        let mut disk = rig.disk.clone();
        let mut bytes = disk.get(path).unwrap();
        change(&mut bytes);
        disk.put(path, &bytes);
        disk
    }
}

fn rest(rig: &mut Rig) {
    rig.settle();
    rig.pause();
    rig.settle();
    assert!(rig.wal.is_open() && !rig.wal.needs_tick());
}

/// The summary of ops 1 to [`LAST`], of which these are damaged.
fn with_damaged(is_damaged: impl Fn(usize) -> bool) -> Vec<i64> {
    let sign = |op: usize| if is_damaged(op) { -1 } else { 1 };
    (1..=LAST as usize).map(|op| sign(op) * op as i64).collect()
}

#[test]
fn flipped_bit_costs_its_own_op_and_no_other() {
    for log in logs() {
        let (rig, ends) = (log.filled(), log.ends());
        for at in 0..ends[LAST as usize] {
            let op = ends.partition_point(|end| *end <= at);
            let found = log.read(&log.changed(&rig, &log.0.path, |bytes| bytes[at] ^= 4));
            let is_stamp =
                log.0.form == RecordForm::Bare && (52..56).contains(&(at - ends[op - 1]));
            let wanted = with_damaged(|it| it == op && !is_stamp);
            assert_eq!(summary(&found), wanted, "byte {at}");
            let mut intact = found.entries.iter().filter_map(|it| it.message());
            assert!(intact.all(|it| it.generic().frame.view() == View(3)));
        }
    }
}

#[test]
fn zeroed_or_cut_records_are_damaged_and_not_absent() {
    for log in logs() {
        let (rig, ends) = (log.filled(), log.ends());
        for first in 1..=LAST as usize {
            for last in first..=LAST as usize {
                let zero = |bytes: &mut Vec<u8>| bytes[ends[first - 1]..ends[last]].fill(0);
                let found = log.read(&log.changed(&rig, &log.0.path, zero));
                let wanted = with_damaged(|op| (first..=last).contains(&op));
                assert_eq!(summary(&found), wanted);
            }
            for len in [ends[first - 1], ends[first - 1] + 100, ends[first] - 1] {
                let disk = log.changed(&rig, &log.0.path, |bytes| bytes.truncate(len));
                let mut rig = log.open(disk);
                rest(&mut rig);
                assert_eq!(
                    summary(&log.read(&rig.disk)),
                    with_damaged(|op| op >= first)
                );
                log.prepares().iter().for_each(|it| rig.append(it));
                rest(&mut rig);
                let repaired = log.read(&rig.disk);
                assert_eq!(summary(&repaired), with_damaged(|_| false));
                assert!(repaired.damage.is_empty() && repaired.fenced().count() == 0);
            }
        }
    }
}

#[test]
fn damage_of_the_witness_alone_costs_nothing() {
    for log in logs() {
        let rig = log.filled();
        let whole = rig.disk.get(&log.witness()).unwrap();
        for at in 0..whole.len() {
            let flipped = log.changed(&rig, &log.witness(), |bytes| bytes[at] ^= 1);
            let cut = log.changed(&rig, &log.witness(), |bytes| bytes.truncate(at));
            for disk in [flipped, cut] {
                let mut rig = log.open(disk);
                rest(&mut rig);
                assert_eq!(summary(&log.read(&rig.disk)), with_damaged(|_| false));
                assert_eq!(rig.disk.get(&log.witness()).unwrap(), whole);
            }
        }
    }
}

#[test]
fn record_that_is_damaged_with_its_row_is_not_denied() {
    for log in logs() {
        let (mut rig, ends) = (log.filled(), log.ends());
        let last = ends[LAST as usize - 1];
        rig.disk = log.changed(&rig, &log.0.path, |bytes| bytes[last..].fill(0));
        let disk = log.changed(&rig, &log.witness(), |bytes| bytes[4 * 48..].fill(0));
        assert!(summary(&log.read(&disk)).starts_with(&with_damaged(|op| op == 5)));
    }
}

#[test]
fn stray_header_hides_no_record_behind_it() {
    let [log, _] = logs();
    let (rig, ends, prepares) = (log.filled(), log.ends(), log.prepares());
    // Op 5 is longer than op 2, where its header now stands.
    let stray = |bytes: &mut Vec<u8>| {
        bytes[ends[1]..][..256].copy_from_slice(prepares[4].header_bytes());
    };
    let found = log.read(&log.changed(&rig, &log.0.path, stray));
    assert_eq!(summary(&found), with_damaged(|op| op == 2));
}

#[test]
fn stray_copy_of_a_record_that_was_cut_costs_only_the_ops_that_it_covers() {
    for log in logs() {
        let rig = log.filled();
        let ends = log.ends();
        for op in [2, 4, LAST + 3] {
            let cut = prepare_of(log.0.scope.group, op, Checksum::ZERO, 1);
            let stray = file_of(&log.0, &[cut]);
            let place = ends[1]..ends[1] + stray.len();
            let overwrite = |bytes: &mut Vec<u8>| bytes[place.clone()].copy_from_slice(&stray);
            let found = log.read(&log.changed(&rig, &log.0.path, overwrite));
            let wanted = with_damaged(|op| op >= 2 && ends[op - 1] < place.end);
            assert_eq!(summary(&found), wanted, "op {op}");
        }
    }
}

#[test]
fn a_record_that_reads_wrong_in_another_way_after_a_crash_gets_no_false_view_stamp() {
    let [log, _] = logs();
    let filled = log.filled();
    let record = log.ends()[3];
    let damaged = log.changed(&filled, &log.0.path, |bytes| bytes[record + 100] ^= 1);
    let first_reading = damaged.get(&log.0.path);
    let mut second_reading = filled.disk.get(&log.0.path).unwrap();
    second_reading[record + 53] ^= 1;
    let mut stamps = BTreeSet::new();
    let mut rig = log.open(damaged);
    while !rig.wal.is_open() {
        rig.disk.halt_after(rig.disk.steps_done() + 1);
        rig.turn().unwrap();
        every_crash(&rig.disk, fates_in_order, &mut |mut disk, _| {
            if disk.get(&log.0.path) == first_reading {
                disk.put(&log.0.path, &second_reading);
            }
            let mut restarted = log.open(disk);
            rest(&mut restarted);
            let found = log.read(&restarted.disk);
            assert_eq!(found.entries[3].op(), Op(4));
            let prepare = found.entries[3].message();
            stamps.insert(prepare.map(|prepare| prepare.generic().frame.view()));
        });
    }
    assert_eq!(stamps, [None, Some(View(3)), Some(View(u32::MAX))].into());
}

#[test]
fn bytes_that_leave_the_log_are_kept() {
    for log in logs() {
        let (rig, ends) = (log.filled(), log.ends());
        let disk = log.changed(&rig, &log.0.path, |bytes| bytes[ends[1] + 9] ^= 1);
        let damaged = disk.get(&log.0.path).unwrap()[ends[1]..ends[2]].to_vec();
        let found = log.read(&disk);
        let mut rig = log.open(disk);
        rest(&mut rig);
        rig.disk.crash_losing_all();
        let kept: Vec<_> = found.fenced().map(|path| rig.disk.get(path)).collect();
        assert_eq!(kept, [Some(damaged)]);
    }
}

/// Appends, a cut, a replacement and a drain, each of which waits for the one before. Calls `each`
/// after every micro step with what was reported and not taken back.
fn script(log: &Log, mut rig: Rig, each: &mut dyn FnMut(&Rig, &BTreeMap<u64, Checksum>)) {
    let group = log.0.scope.group;
    let other = prepare_of(group, 3, Checksum(1), 1);
    let mut promised = BTreeMap::new();
    for round in 0..6 {
        match round {
            0 => rig.append(&log.prepares()[0]),
            1 => log.prepares()[1..].iter().for_each(|it| rig.append(it)),
            2 => {
                rig.truncate(5);
                promised.remove(&5);
            }
            3 => {
                rig.append(&other);
                promised.remove(&3);
            }
            4 => {
                rig.drain(2);
                promised.remove(&1);
            }
            _ => rig.append(&prepare_of(group, 5, Checksum(2), 2)),
        }
        while !rig.wal.is_idle() || rig.wal.needs_tick() {
            rig.disk.halt_after(rig.disk.steps_done() + 1);
            if !rig.turn().unwrap() {
                rig.pause();
            }
            for event in rig.events.drain(..) {
                if let WalOutput::Durable { op, checksum } = event {
                    promised.insert(op.0, checksum);
                }
            }
            each(&rig, &promised);
        }
    }
    assert_eq!(promised.keys().copied().collect::<Vec<_>>(), [2, 3, 4, 5]);
}

#[test]
fn power_cut_leaves_no_damage_and_later_damage_no_promise_unknown() {
    let [log, _] = logs();
    script(&log, log.open(MemoryDisk::new()), &mut |rig, promised| {
        every_crash(&rig.disk, fates_with_holes, &mut |mut disk, fates| {
            let found: BTreeMap<_, _> = identities(&log.read(&disk)).into_iter().collect();
            assert!(found.values().all(|it| !it.is_zero()), "{fates:?}");
            assert!(promised.iter().all(|(op, it)| found.get(op) == Some(it)));
            let len = disk.get(&log.0.path).map_or(0, |bytes| bytes.len());
            disk.put(&log.0.path, &vec![0; len]);
            let known = log.read(&disk).entries;
            let known: BTreeSet<u64> = known.iter().map(|it| it.op().0).collect();
            assert!(promised.keys().all(|op| known.contains(op)), "{fates:?}");
        });
    });
}

#[test]
fn witness_of_a_prepare_log_names_nothing_that_a_crash_takes() {
    let [_, log] = logs();
    script(&log, log.open(MemoryDisk::new()), &mut |rig, promised| {
        every_crash(&rig.disk, fates_in_order, &mut |disk, fates| {
            let found: BTreeMap<_, _> = identities(&log.read(&disk)).into_iter().collect();
            assert!(found.values().all(|it| !it.is_zero()), "{fates:?}");
            assert!(promised.iter().all(|(op, it)| found.get(op) == Some(it)));
        });
    });
}

#[test]
fn strict_witness_costs_one_more_sync() {
    for log in logs() {
        let mut rig = log.open(MemoryDisk::new());
        rest(&mut rig);
        let mut syncs = 0;
        for prepare in log.prepares() {
            let mut out = Vec::new();
            rig.wal.append(prepare, &mut out).unwrap();
            while !rig.wal.is_idle() || rig.wal.needs_tick() {
                for output in out.drain(..) {
                    if let WalOutput::Disk(request) = output {
                        syncs +=
                            u64::from(!matches!(request.op, DiskOp::Write { sync: false, .. }));
                        rig.disk.submit(request);
                    }
                }
                match rig.disk.poll() {
                    Some(completion) => rig.wal.complete(completion, &mut out).unwrap(),
                    None => rig.wal.tick(&mut out),
                }
            }
        }
        assert_eq!(syncs, 2 * LAST);
    }
}

#[test]
fn log_of_a_build_without_witnesses_opens_whole() {
    for log in logs() {
        let group = log.0.scope.group;
        let changes: [&dyn Fn(&mut Rig); 3] = [
            &|rig| rig.append(&prepare_of(group, 6, Checksum(1), 1)),
            &|rig| {
                rig.truncate(3);
                rig.append(&prepare_of(group, 3, Checksum(1), 1));
            },
            &|rig| rig.append(&prepare_of(group, 2, Checksum(1), 1)),
        ];
        for (change, before) in changes.into_iter().flat_map(|it| [(it, true), (it, false)]) {
            // The older build made the log, or took it over from this one.
            let mut disk = MemoryDisk::new();
            disk.put(&log.0.path, &file_of(&log.0, &log.prepares()));
            let mut older = Rig::on(&log.0, if before { disk } else { log.filled().disk }, 0);
            change(&mut older);
            older.settle();
            let wanted = identities(&older.recover());
            let mut rig = log.open(older.disk);
            assert!(!rig.wal.is_open(), "nothing is acknowledged yet");
            rest(&mut rig);
            assert_eq!(identities(&log.read(&rig.disk)), wanted);
            let zeroed = log.changed(&rig, &log.0.path, |bytes| bytes.fill(0));
            assert_eq!(log.read(&zeroed).entries.len(), wanted.len());
        }
    }
}

#[test]
fn every_request_may_find_no_room_once() {
    for log in logs() {
        for verb in [DiskVerb::Write, DiskVerb::Sync, DiskVerb::SyncDir] {
            for after in 0..24 {
                let mut disk = MemoryDisk::new();
                disk.put(&log.0.path, &[7; 100]);
                disk.fail(Fault {
                    verb,
                    path: None,
                    kind: DiskErrorKind::NoSpace,
                    after,
                });
                let mut last = Vec::new();
                script(&log, log.open(disk), &mut |rig, _| {
                    last = summary(&log.read(&rig.disk));
                });
                assert!(last.ends_with(&[2, 3, 4, 5]), "{verb:?} {after}: {last:?}");
            }
        }
    }
}
