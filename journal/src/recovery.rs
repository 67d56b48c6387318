//! Turns the findings of a scan into what a replica may claim about each op.
//!
//! A replica says different things about these four states in a view change:
//!
//! | State | Meaning | In a view change |
//! |---|---|---|
//! | intact | the record verifies | the replica offers the prepare |
//! | missing | no record was synced, so the op was never acknowledged here | it may nack the op |
//! | torn | a crash interrupted the last write; the tail is cut off | the op counts as missing |
//! | damaged | a record was there, and may have been acknowledged | it neither offers nor nacks |
//!
//! Taking damage for a torn write could lose a committed op, so every doubt counts as damage. A
//! damaged op is never cut off, and is repaired from a peer.
//!
//! Recovery has three steps. `scan.rs` divides the file into findings. `recovery/decision.rs` has
//! the decision table that says which of them are torn, and which ops the others damage.
//! `recovery/classifier.rs` then derives one entry for each op. With a witness
//! (`recovery/witnessed.rs`), the table applies only to the bytes that the witness does not cover.

mod classifier;
mod decision;
mod witnessed;

use std::collections::BTreeMap;

use biplane_wire::{Message, Op, PrepareHeader, View};
use thiserror::Error;

use self::classifier::{classify, highest_possible_op};
use self::decision::{TailRule, cut_torn_tail};
use crate::disk::{DiskError, DiskView};
use crate::path::DiskPath;
use crate::reference::{self, Reference, Resolved};
use crate::scan::{ScanError, ScannedRange, Scanner};
use crate::wal_config::WalConfig;

pub(crate) use self::witnessed::WitnessUpdate;
pub use self::witnessed::recover_witnessed;

/// The most bytes that count as a torn tail. One write is never longer, so a longer invalid tail is
/// damage. In a partition's log, a write may be longer by a batch of the largest frame size.
pub const TORN_TAIL_BYTES_MAX: u64 = 64 << 20;

/// Why a log cannot be opened at all.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file begins with a valid record of another cluster or group.
    #[error("{path}: the record at byte {offset} belongs to another cluster or group")]
    Foreign {
        /// The file.
        path: DiskPath,
        /// Where the record starts.
        offset: u64,
    },
    /// The ops in the file are too far apart to belong to one log.
    #[error("{path}: op {op} is inconsistent with the other records of the log")]
    OpOutOfReach {
        /// The file.
        path: DiskPath,
        /// The highest op.
        op: Op,
    },
}

/// What the log says about one op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The prepare, verified.
    Intact(Message),
    /// The log had a record of this op, which is no longer readable.
    Damaged(Op),
}

impl Entry {
    /// The op.
    #[must_use]
    pub fn op(&self) -> Op {
        match self {
            Self::Intact(message) => message.header::<PrepareHeader>().op(),
            Self::Damaged(op) => *op,
        }
    }

    /// The prepare, if it is intact.
    #[must_use]
    pub fn message(&self) -> Option<&Message> {
        match self {
            Self::Intact(message) => Some(message),
            Self::Damaged(_) => None,
        }
    }
}

/// A damaged range of the file, for reports to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// First byte.
    pub offset: u64,
    /// Number of bytes.
    pub len: u64,
    /// The op, if a valid header names it.
    pub op: Option<Op>,
}

/// The bytes that an interrupted write left. [`crate::Wal::open`] cuts it off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// First byte; the length of the file after the cut.
    pub offset: u64,
    /// Number of bytes.
    pub len: u64,
}

/// What a log file holds, as plain data.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Whether the file was there.
    pub existed: bool,
    /// One entry per op at or above the floor, ascending. An op above the floor that is not
    /// named was never durable here.
    pub entries: Vec<Entry>,
    /// The intact records at or above the floor whose bodies are in other files.
    pub references: Vec<Reference>,
    /// Such records whose bodies are missing or do not verify. Their ops are damaged.
    pub damaged_references: Vec<Reference>,
    /// The damaged ranges in file order, including those of ops below the floor.
    pub damage: Vec<Damage>,
    /// What was cut off at the end.
    pub torn: Option<TornTail>,
    /// Ops whose parent is not the intact op before them.
    pub chain_breaks: Vec<Op>,
    /// Highest `commit` in any valid header: ops up to it are known committed.
    pub commit_max: Op,
    /// The floor the scan was given.
    pub floor: Op,
    pub(crate) layout: Layout,
}

/// The positions of the entries in the file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// Length of the file once its torn tail is cut.
    pub(crate) file_len: u64,
    /// The byte range of each entry, by op.
    pub(crate) places: BTreeMap<u64, FileRange>,
    /// Records that the entries do not name: superseded or below the floor.
    pub(crate) dead: Vec<Dead>,
    /// Ranges of unknown content. A later scan might attribute them to other ops, so the log
    /// replaces them with damage markers when it opens.
    pub(crate) garbage: Vec<Garbage>,
    /// The position of each reference, and the size of the prepare that it stands for.
    pub(crate) reference_sizes: Vec<(u64, usize)>,
    /// Set if the log has a witness.
    pub(crate) witness_update: Option<WitnessUpdate>,
}

/// A range of bytes in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileRange {
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl FileRange {
    /// The range of an entry that has no bytes in the file.
    pub(crate) const NOWHERE: Self = Self { offset: 0, len: 0 };

    pub(crate) fn end(self) -> u64 {
        self.offset + self.len
    }
}

/// A range of unknown content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Garbage {
    pub(crate) place: FileRange,
    /// How many records above the highest readable one it may have contained. Zero if it can only
    /// have contained lower ops.
    pub(crate) records: u64,
}

/// A record that is still in the file, although it was replaced, truncated or drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dead {
    pub(crate) op: u64,
    pub(crate) place: FileRange,
}

impl Recovered {
    /// Highest op named, intact or damaged; zero when none is.
    #[must_use]
    pub fn head(&self) -> Op {
        self.entries.last().map_or(Op::ZERO, Entry::op)
    }

    /// Highest op up to which everything above the floor is intact and chained; the floor
    /// itself when the next op is not.
    #[must_use]
    pub fn contiguous_head(&self) -> Op {
        let mut head = self.floor;
        for entry in &self.entries {
            let expected = head.next();
            if entry.op() < expected {
                continue;
            }
            if entry.op() != expected
                || entry.message().is_none()
                || self.chain_breaks.contains(&expected)
            {
                break;
            }
            head = expected;
        }
        head
    }

    /// Extends the damaged ops by the commit point that the superblock has recorded.
    ///
    /// A log may have holes below its commit point, so its highest readable op can be far below the
    /// highest that it acknowledged. A range of unknown content may therefore have contained the
    /// ops right above the commit point, and the replica must not nack those.
    pub fn heed_commit(&mut self, commit: Op) {
        let Some(&Garbage { place, .. }) = self.layout.garbage.first() else {
            return;
        };
        let highest = highest_possible_op(&self.layout.garbage, commit.0, commit.0);
        let above = commit.0.saturating_add(1).max(self.floor.0);
        for op in above..=highest {
            if self.layout.places.contains_key(&op) {
                continue;
            }
            self.layout.places.insert(op, place);
            self.entries.push(Entry::Damaged(Op(op)));
        }
        self.entries.sort_by_key(Entry::op);
    }

    /// View in the header of the highest intact op: what the log says about the view when there
    /// is no superblock.
    #[must_use]
    pub fn last_view(&self) -> View {
        let newest = self.entries.iter().rev().find_map(Entry::message);
        newest.map_or(View(0), |message| message.generic().frame.view())
    }

    /// Whether the file has no record, no damage and no torn tail.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
            && self.damage.is_empty()
            && self.torn.is_none()
            && self.layout.dead.is_empty()
    }
}

/// Scans the log of `config` and classifies what it holds. `floor` is the op up to which a durable
/// snapshot covers the log: lower ops are left out, the op itself is kept. This function blocks on
/// the disk, reads in bounded pieces, and changes nothing.
///
/// # Errors
///
/// A failing disk, or a file that is not this group's log.
pub fn recover(config: &WalConfig, view: &dyn DiskView, floor: Op) -> Result<Recovered, OpenError> {
    let path = &config.path;
    let length = view.len(path)?;
    let file_len = length.unwrap_or(0);
    let mut scanner = Scanner::new(view, path, config.scope, config.form, file_len);
    let failed = |error| failure(path, error);
    let mut found = scanner.walk(false).map_err(failed)?;
    let rule = TailRule::CutWithEvidence;
    let kept_len = cut_torn_tail(rule, &mut scanner, &mut found, file_len).map_err(failed)?;
    let references = reference::resolve(&mut found, floor, path, view)?;
    conclude(path, (found, references), floor, length, kept_len)
}

fn failure(path: &DiskPath, error: ScanError) -> OpenError {
    match error {
        ScanError::Disk(error) => OpenError::Disk(error),
        ScanError::Foreign { offset } => OpenError::Foreign {
            path: path.clone(),
            offset,
        },
    }
}

/// Builds the result for a file of `length` bytes. `found` covers its first `kept_len` bytes.
fn conclude(
    path: &DiskPath,
    (found, references): (Vec<ScannedRange>, Resolved),
    floor: Op,
    length: Option<u64>,
    kept_len: u64,
) -> Result<Recovered, OpenError> {
    let mut recovered = classify(found, floor).map_err(|op| OpenError::OpOutOfReach {
        path: path.clone(),
        op,
    })?;
    recovered.existed = length.is_some();
    recovered.torn = length.filter(|len| kept_len < *len).map(|len| TornTail {
        offset: kept_len,
        len: len - kept_len,
    });
    recovered.layout.file_len = kept_len;
    recovered.layout.reference_sizes = references.sizes;
    recovered.references = references.intact;
    recovered.damaged_references = references.damaged;
    Ok(recovered)
}
