//! The decision table of recovery: whether an invalid range of the log is a torn write or damage,
//! and which ops it may have destroyed.
//!
//! A finding is *at the tail* if only torn findings follow it, and it begins within one write
//! of the end ([`TORN_TAIL_BYTES_MAX`]). *Evidence* of a torn write is a sector in the range that
//! was never written (`scan/evidence.rs`). The first row that matches applies, and an empty cell
//! matches anything.
//!
//! | Finding | At the tail | Evidence | Decision |
//! |---|---|---|---|
//! | intact | | | intact |
//! | misdirected | | | damage to unknown ops |
//! | cut off by the end of the file | yes | | torn |
//! | damaged body, or garbage | yes | yes | torn |
//! | damaged body that contains other headers | | | damage to its op, and to unknown ops |
//! | damaged body | | | damage to its op |
//! | shorter than a header | | | damage to no op |
//! | cut off, or garbage | | | damage to unknown ops |
//!
//! If the log has a witness file, recovery knows which records were durable, and may choose another
//! [`TailRule`].

use biplane_wire::{FRAME_SIZE_MAX_LIMIT, HEADER_SIZE};

use super::TORN_TAIL_BYTES_MAX;
use crate::record::RecordForm;
use crate::scan::{Finding, ScanError, ScannedRange, Scanner};

/// How to treat the ranges after the last position that is known to have been synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailRule {
    /// Some of them were synced, but recovery cannot tell which, so it keeps all.
    KeepAll,
    /// None of them was acknowledged. Sectors reach the disk in any order, so intact records after
    /// the first invalid one are cut too.
    CutFromFirstInvalid,
    /// Nothing is known, so the table decides.
    CutWithEvidence,
}

/// Removes the torn findings from the end of `found`. Returns the length of the file without them.
pub(super) fn cut_torn_tail(
    rule: TailRule,
    scanner: &mut Scanner<'_>,
    found: &mut Vec<ScannedRange>,
    file_len: u64,
) -> Result<u64, ScanError> {
    let is_intact = |each: &&ScannedRange| matches!(each.finding, Finding::Intact(_));
    let kept = match rule {
        TailRule::KeepAll => found.len(),
        TailRule::CutFromFirstInvalid => found.iter().take_while(is_intact).count(),
        TailRule::CutWithEvidence => {
            let mut kept = found.len();
            while kept > 0 && is_torn(scanner, found, kept - 1, file_len)? {
                kept -= 1;
            }
            kept
        }
    };
    let kept_len = found.get(kept).map_or(file_len, |first| first.offset);
    found.truncate(kept);
    Ok(kept_len)
}

/// Whether `found[index]` is a torn write, by the first four rows of the table. All later ranges
/// must already be known to be torn.
fn is_torn(
    scanner: &mut Scanner<'_>,
    found: &[ScannedRange],
    index: usize,
    file_len: u64,
) -> Result<bool, ScanError> {
    let write_bytes_max = match scanner.form() {
        RecordForm::Bare => TORN_TAIL_BYTES_MAX,
        RecordForm::Sealed => TORN_TAIL_BYTES_MAX + u64::from(FRAME_SIZE_MAX_LIMIT),
    };
    let is_at_tail = file_len - found[index].offset <= write_bytes_max;
    Ok(match found[index].finding {
        Finding::Intact(_) | Finding::Misdirected { .. } => false,
        Finding::CutOff => is_at_tail,
        Finding::BodyDamaged { .. } | Finding::Garbage { .. } => {
            scanner.was_interrupted(found, index)? && is_at_tail
        }
    })
}

/// Applies the last four rows to a range that is kept. If the range may hide records of unknown
/// ops, returns how many of them can be newer than the highest readable op.
pub(super) fn hidden_records(found: &ScannedRange) -> Option<u64> {
    match found.finding {
        Finding::Intact(_) => None,
        Finding::BodyDamaged { covers, .. } => covers.map(|_| 0),
        _ if found.len < HEADER_SIZE as u64 => None,
        Finding::CutOff => Some(1),
        Finding::Garbage { records } | Finding::Misdirected { records } => Some(records),
    }
}
