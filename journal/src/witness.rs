//! The witness: a second file that names every record of a log, written after the record is
//! durable. Recovery uses it to distinguish a damaged record from one that was never written.
//!
//! ```text
//!   journal.witness, prepares.witness: one row for each record, in the order of the log file
//!   ┌──────┬─────────────┬───────┬────────┬────────┬────────┬────
//!   │ op 8 │ identity 16 │ end 8 │ view 4 │ zero 4 │ XXH3 8 │ ...
//!   └──────┴─────────────┴───────┴────────┴────────┴────────┴────
//! ```
//!
//! Integers are little-endian. `end` is the offset after the record. The checksum also covers
//! cluster, group and the number of the row, so a row is valid in one place only.

use biplane_wire::{Checksum, Message, PrepareHeader, View};
use xxhash_rust::xxh3::xxh3_64;

use crate::disk::Chunk;
use crate::path::DiskPath;
use crate::record::LogScope;
use crate::reference;

/// Ending of the name of every witness.
pub const WITNESS_SUFFIX: &str = ".witness";

/// Length of a row.
pub(crate) const ROW_BYTES: usize = 48;
const FIELD_BYTES: usize = 40;

/// The `end` of every row while the log file is being replaced, so that the rows are valid for both
/// the old and the new file.
pub(crate) const OFFSET_UNKNOWN: u64 = u64::MAX;

/// The view in the row of a damaged record. If the record later reads as intact, no checksum covers
/// its view, so it gets this one. A replica neither offers nor nacks such a prepare.
const VIEW_UNKNOWN: View = View(u32::MAX);

/// When the witness of a log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Witnessing {
    /// It is synced before a record is reported durable, which costs a second sync. A record that
    /// it does not name was never acknowledged.
    Strict,
    /// Like `Strict`, but the rows are submitted right after their records, so that both can share
    /// a sync. Use it for a log above a [`GroupCommit`](crate::GroupCommit), which makes no row
    /// durable without its record.
    Paired,
}

/// What the witness says of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) op: u64,
    /// Zero where only the op is known.
    pub(crate) identity: Checksum,
    pub(crate) end: u64,
    /// The prepare's view, which its identity does not cover.
    pub(crate) view: View,
}

impl Row {
    pub(crate) fn new(op: u64, prepare: Option<&Message>, end: u64) -> Self {
        let frame = prepare.map(|prepare| prepare.header::<PrepareHeader>().frame);
        Self {
            op,
            identity: prepare.map_or(Checksum::ZERO, reference::identity),
            end,
            view: frame.map_or(VIEW_UNKNOWN, |frame| frame.view()),
        }
    }

    /// Returns the row for a record that is being replaced. It accepts both the old and the new
    /// record.
    pub(crate) fn of_either(op: u64) -> Self {
        Self {
            view: View(0),
            ..Self::new(op, None, OFFSET_UNKNOWN)
        }
    }

    pub(crate) fn marks_damage(&self) -> bool {
        self.identity.is_zero() && self.view == VIEW_UNKNOWN
    }
}

/// The witness of the log at `log`.
pub(crate) fn path_of(log: &DiskPath) -> DiskPath {
    let stem = log.as_str().strip_suffix(".wal").unwrap_or(log.as_str());
    DiskPath::new(&format!("{stem}{WITNESS_SUFFIX}")).expect("log paths are far below the limit")
}

/// The bytes of `rows`, the first of which is row number `first` of the file.
pub(crate) fn encode(scope: LogScope, first: usize, rows: impl Iterator<Item = Row>) -> Vec<Chunk> {
    let mut bytes = Vec::with_capacity(rows.size_hint().0 * ROW_BYTES);
    for (number, row) in (first..).zip(rows) {
        let start = bytes.len();
        bytes.extend(row.op.to_le_bytes());
        bytes.extend(row.identity.0.to_le_bytes());
        bytes.extend(row.end.to_le_bytes());
        bytes.extend(row.view.0.to_le_bytes());
        bytes.extend([0; 4]);
        bytes.extend(seal(scope, number, &bytes[start..]));
    }
    vec![Chunk::from(bytes)]
}

/// The rows of a file; `None` for each that is damaged or cut short.
pub(crate) fn decode(scope: LogScope, bytes: &[u8]) -> Vec<Option<Row>> {
    let row = |(number, bytes): (usize, &[u8])| {
        let (fields, stored) = bytes.split_at_checked(FIELD_BYTES)?;
        let (op, rest) = fields.split_first_chunk()?;
        let (identity, rest) = rest.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let row = Row {
            op: u64::from_le_bytes(*op),
            identity: Checksum(u128::from_le_bytes(*identity)),
            end: u64::from_le_bytes(*end),
            view: View(u32::from_le_bytes(*rest.first_chunk()?)),
        };
        (stored == seal(scope, number, fields)).then_some(row)
    };
    bytes.chunks(ROW_BYTES).enumerate().map(row).collect()
}

fn seal(scope: LogScope, number: usize, fields: &[u8]) -> [u8; 8] {
    // The streaming hasher takes longer to set up than a row takes to hash.
    let mut bytes = [0; 40 + FIELD_BYTES];
    bytes[..8].copy_from_slice(b"biplwit1");
    bytes[8..24].copy_from_slice(&scope.cluster.0.to_le_bytes());
    bytes[24..32].copy_from_slice(&scope.group.0.to_le_bytes());
    bytes[32..40].copy_from_slice(&(number as u64).to_le_bytes());
    bytes[40..].copy_from_slice(fields);
    xxh3_64(&bytes).to_le_bytes()
}
