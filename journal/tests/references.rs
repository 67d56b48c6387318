//! Tests the records that refer to a body in another file: they read back as whole prepares or as
//! damaged ops, keep their turn, and can be inlined.

use biplane_journal::{
    BodyLocation, DiskPath, MemoryDisk, Recovered, Witnessing, recover_witnessed,
};
use biplane_wire::{Checksum, Message, Op};

use crate::support::*;

const BODY: usize = 5000;
const PREFIX: usize = 16;

fn bodies() -> DiskPath {
    DiskPath::new("streams/5/topics/2/partitions/7/bodies").unwrap()
}

fn prepares() -> Vec<Message> {
    chain_with(PARTITION, Checksum::ZERO, 1..=3, |op| vec![op as u8; BODY])
}

fn read(disk: &MemoryDisk, floor: u64) -> Recovered {
    recover_witnessed(&partition_config(), Witnessing::Strict, disk, Op(floor)).unwrap()
}

fn messages(recovered: &Recovered) -> Vec<Message> {
    let intact = recovered.entries.iter().filter_map(|it| it.message());
    intact.cloned().collect()
}

/// A log that waits for the bodies of three references. The other file has them, without prefixes.
fn waiting() -> Rig {
    let mut disk = MemoryDisk::new();
    let body = |op| [&[0; PREFIX][..], &[op; BODY - PREFIX]].concat();
    disk.put(&bodies(), &[1, 2, 3].map(body).concat());
    let mut rig = Rig::after(&read(&disk, 0), &partition_config(), disk);
    rig.settle();
    for (at, prepare) in prepares().into_iter().enumerate() {
        let location = BodyLocation {
            file: "bodies".to_owned(),
            position: (at * BODY) as u64,
            prefix_len: PREFIX as u32,
        };
        let mut out = Vec::new();
        rig.wal
            .append_reference(prepare, &location, &mut out)
            .unwrap();
        rig.dispatch(out);
    }
    rig
}

fn report(rig: &mut Rig, op: u64, is_durable: bool) {
    let mut out = Vec::new();
    rig.wal.on_body_written(Op(op), is_durable, &mut out);
    rig.dispatch(out);
    rig.settle();
}

fn referring() -> Rig {
    let mut rig = waiting();
    (1..=3).for_each(|op| report(&mut rig, op, true));
    rig
}

#[test]
fn a_reference_is_short_counts_as_its_prepare_and_reads_back_whole() {
    let rig = referring();
    assert!(rig.disk.get(&rig.config.path).unwrap().len() < BODY);
    assert!(rig.wal.file_len() > 3 * BODY as u64);
    let recovered = read(&rig.disk, 0);
    assert_eq!(messages(&recovered), prepares());
    assert!(recovered.damage.is_empty() && recovered.chain_breaks.is_empty());
    assert_eq!(recovered.references[1].bytes, BODY as u64..2 * BODY as u64);
    let reopened = Rig::after(&recovered, &rig.config, rig.disk.clone());
    assert_eq!(reopened.wal.file_len(), rig.wal.file_len());
}

#[test]
fn a_drain_copies_no_body() {
    let mut rig = referring();
    let mut out = Vec::new();
    rig.wal.drain_with(Op(2), 1, &mut out);
    rig.dispatch(out);
    rig.settle();
    assert!(rig.disk.get(&rig.config.path).unwrap().len() < BODY);
    assert!((2 * BODY..3 * BODY).contains(&(rig.wal.file_len() as usize)));
    assert_eq!(messages(&read(&rig.disk, 0)), prepares()[1..]);
}

#[test]
fn nothing_overtakes_a_body_and_a_failed_one_is_logged_whole() {
    let mut rig = waiting();
    report(&mut rig, 2, false);
    rig.truncate(3);
    report(&mut rig, 3, true);
    assert!(rig.events.is_empty() && read(&rig.disk, 0).entries.is_empty());
    report(&mut rig, 1, true);
    let recovered = read(&rig.disk, 0);
    assert_eq!(messages(&recovered), prepares()[..2]);
    assert_eq!(recovered.references.len(), 1);
}

#[test]
fn a_bad_body_damages_its_op_unless_that_is_below_the_floor() {
    for position in (0..3 * BODY).step_by(7) {
        let mut disk = referring().disk;
        disk.flip(&bodies(), position as u64, 1);
        let is_hit = |op: i64| position / BODY + 1 == op as usize && position % BODY >= PREFIX;
        let expected = [2, 3].map(|op| if is_hit(op) { -op } else { op });
        assert_eq!(summary(&read(&disk, 2)), expected, "{position}");
    }
    let mut disk = referring().disk;
    disk.put(&bodies(), &[]);
    assert_eq!(summary(&read(&disk, 0)), [-1, -2, -3]);
}

#[test]
fn a_crash_at_any_step_of_inlining_keeps_every_prepare() {
    for turns in 0.. {
        let mut rig = referring();
        let mut out = Vec::new();
        rig.wal.inline(&mut out);
        rig.dispatch(out);
        for _ in 0..turns {
            rig.turn().unwrap();
        }
        let is_done = !rig.wal.is_inlining();
        rig.disk.crash_losing_all();
        if is_done {
            rig.disk.put(&bodies(), &[]);
        }
        assert_eq!(messages(&read(&rig.disk, 0)), prepares(), "{turns}");
        if is_done {
            break;
        }
    }
}

#[test]
fn the_reference_to_a_bad_body_stays_until_its_op_is_appended_again() {
    let other = chain_with(PARTITION, Checksum(1), 2..=2, |_| vec![9; 10]).remove(0);
    for repair in [prepares().remove(1), other] {
        let mut rig = referring();
        rig.disk.flip(&bodies(), (BODY + PREFIX) as u64, 1);
        for _ in 0..2 {
            rig = Rig::after(&read(&rig.disk, 0), &rig.config, rig.disk.clone());
            rig.settle();
            let recovered = read(&rig.disk, 0);
            assert_eq!(summary(&recovered), [1, -2, 3]);
            let (header, prefix) = recovered.damaged_references[0].beginning().unwrap();
            assert_eq!((header.op(), prefix), (Op(2), &[2; PREFIX][..]));
        }
        let mut out = Vec::new();
        rig.wal.append(repair.clone(), &mut out).unwrap();
        rig.dispatch(out);
        rig.settle();
        let recovered = read(&rig.disk, 0);
        assert_eq!(messages(&recovered)[1], repair);
        assert!(recovered.damaged_references.is_empty() && recovered.fenced().next().is_none());
    }
}
