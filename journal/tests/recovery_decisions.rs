//! Records what recovery decides for every combination of its inputs: the form of the records, the
//! state of the witness, and the state of each of the last three records of a log.
//!
//! `golden/recovery-decisions.txt` has a line for each kind of log and witness, with a digest of
//! all its results. Run the test with `--nocapture` before and after a change to compare single
//! results. After an intended change, replace the file with the text in the test's failure.

use std::fmt::Write as _;

use biplane_journal::{
    DiskPath, MemoryDisk, OpenError, Recovered, WalConfig, Witnessing, recover, recover_witnessed,
};
use biplane_wire::{Checksum, GroupId, HEADER_SIZE, Message, Op, xxh3};

use crate::support::*;

const RECORDS: usize = 3;
const WITNESS_ROW_BYTES: usize = 48;

#[derive(Clone, Copy, Debug)]
enum Record {
    Intact,
    HeaderBitFlipped,
    BodyBitFlipped,
    /// All its bytes are zeros, as if it had never reached the disk.
    Zeroed,
    BodyZeroed,
    /// It ends inside its body.
    Short,
    OfAnotherGroup,
    /// A second copy of the log's first record is in its place.
    Duplicate,
}

const RECORD_STATES: [Record; 8] = [
    Record::Intact,
    Record::HeaderBitFlipped,
    Record::BodyBitFlipped,
    Record::Zeroed,
    Record::BodyZeroed,
    Record::Short,
    Record::OfAnotherGroup,
    Record::Duplicate,
];

#[derive(Clone, Copy, Debug)]
enum Witness {
    /// The log is recovered by `recover`.
    Unused,
    Missing,
    Complete,
    LacksLastTwoRows,
    LastRowDamaged,
    FirstRowDamaged,
}

const WITNESS_STATES: [Witness; 6] = [
    Witness::Unused,
    Witness::Missing,
    Witness::Complete,
    Witness::LacksLastTwoRows,
    Witness::LastRowDamaged,
    Witness::FirstRowDamaged,
];

/// Prepares of equal length, whose bodies contain a whole sector.
fn prepares(group: GroupId) -> Vec<Message> {
    let body: Vec<u8> = (0..1100).map(|at| (at % 251) as u8 + 1).collect();
    chain_with(group, Checksum::ZERO, 1..=RECORDS as u64, |_| body.clone())
}

fn record_bytes(config: &WalConfig, index: usize, state: Record) -> Vec<u8> {
    let own = prepares(config.scope.group);
    let mut bytes = record_of(config, &own[index]);
    match state {
        Record::Intact => {}
        Record::HeaderBitFlipped => bytes[200] ^= 4,
        Record::BodyBitFlipped => bytes[HEADER_SIZE + 17] ^= 4,
        Record::Zeroed => bytes.fill(0),
        Record::BodyZeroed => bytes[HEADER_SIZE..].fill(0),
        Record::Short => bytes.truncate(HEADER_SIZE + 40),
        Record::OfAnotherGroup => bytes = record_of(config, &prepares(GroupId(77))[index]),
        Record::Duplicate => bytes = record_of(config, &own[0]),
    }
    bytes
}

/// A disk that has only the log's witness, in this state.
fn disk_with_witness(config: &WalConfig, state: Witness) -> MemoryDisk {
    let empty = MemoryDisk::new();
    let recovered = recover_witnessed(config, Witnessing::Strict, &empty, Op(0)).unwrap();
    let mut rig = Rig::after(&recovered, config, empty);
    for prepare in prepares(config.scope.group) {
        rig.append(&prepare);
    }
    rig.settle();
    let path = DiskPath::new(&config.path.as_str().replace(".wal", ".witness")).unwrap();
    let mut rows = rig.disk.get(&path).unwrap();
    assert_eq!(rows.len(), RECORDS * WITNESS_ROW_BYTES);

    let mut disk = MemoryDisk::new();
    match state {
        Witness::Unused | Witness::Missing => return disk,
        Witness::Complete => {}
        Witness::LacksLastTwoRows => rows.truncate(WITNESS_ROW_BYTES),
        Witness::LastRowDamaged => rows[(RECORDS - 1) * WITNESS_ROW_BYTES] ^= 1,
        Witness::FirstRowDamaged => rows[0] ^= 1,
    }
    disk.put(&path, &rows);
    disk
}

fn describe(result: Result<Recovered, OpenError>) -> String {
    match result {
        Err(error) => error.to_string(),
        Ok(recovered) => format!(
            "{:?} {:?} {:?} {:?} {:?}",
            summary(&recovered),
            recovered.torn,
            recovered.damage,
            recovered.chain_breaks,
            recovered.fenced().collect::<Vec<_>>(),
        ),
    }
}

/// One line for each combination of the records' states.
fn results(config: &WalConfig, witnessing: Witnessing, witness: Witness) -> String {
    let mut disk = disk_with_witness(config, witness);
    let [first, second, third] = [0, 1, 2]
        .map(|index| RECORD_STATES.map(|state| (state, record_bytes(config, index, state))));
    let mut lines = String::new();
    for first in &first {
        for second in &second {
            for third in &third {
                let records = [first, second, third];
                disk.put(&config.path, &records.map(|(_, bytes)| &bytes[..]).concat());
                let result = match witness {
                    Witness::Unused => recover(config, &disk, Op(0)),
                    _ => recover_witnessed(config, witnessing, &disk, Op(0)),
                };
                let states = records.map(|(state, _)| state);
                writeln!(lines, "{states:?}: {}", describe(result)).unwrap();
            }
        }
    }
    lines
}

#[test]
fn every_combination_of_inputs_gets_its_recorded_decision() {
    let mut text = String::new();
    for (config, witnessing) in [
        (metadata_config(), Witnessing::Strict),
        (partition_config(), Witnessing::Paired),
    ] {
        for witness in WITNESS_STATES {
            let kind = format!("{:?} {witnessing:?} {witness:?}", config.form);
            let results = results(&config, witnessing, witness);
            println!("{kind}\n{results}");
            writeln!(text, "{:016x} {kind}", xxh3(results.as_bytes())).unwrap();
        }
    }
    assert!(
        text == include_str!("golden/recovery-decisions.txt"),
        "the decisions are now:\n{text}"
    );
}
