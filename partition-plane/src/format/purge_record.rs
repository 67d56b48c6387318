//! What a partition's folder says of purges (chapter 06 section 14.1).
//!
//! `purge.gen` has the generation that the files have seen. It keeps Apache Iggy's format, which
//! has no checksum, so it proves nothing by itself. `purge.floor` has a checksum. A purge writes it
//! before it removes anything, and again with a flag when it has finished. Both files name the
//! partition's incarnation, so that a record of an earlier one can neither hide a purge nor cause
//! one.

use biplane_journal::DiskOp;
use biplane_wire::{Op, xxh3};

/// Size of the record.
pub const FILE_BYTES: usize = 16;
/// Name below the partition folder.
pub const FILE_NAME: &str = "purge.gen";

/// The record's bytes.
pub fn encode(generation: u64, created_revision: u64) -> [u8; FILE_BYTES] {
    let mut out = [0; FILE_BYTES];
    out[..8].copy_from_slice(&generation.to_le_bytes());
    out[8..].copy_from_slice(&created_revision.to_le_bytes());
    out
}

/// The applied generation: 0 when the record is short or of another incarnation.
pub fn decode(bytes: &[u8], created_revision: u64) -> u64 {
    generation(bytes, created_revision).unwrap_or(0)
}

/// The same, with `None` for such a record.
pub(crate) fn generation(bytes: &[u8], created_revision: u64) -> Option<u64> {
    let (generation, rest) = bytes.split_first_chunk()?;
    let revision = u64::from_le_bytes(*rest.first_chunk()?);
    (revision == created_revision).then(|| u64::from_le_bytes(*generation))
}

/// Name of the file that says where the last purge was.
pub const FLOOR_NAME: &str = "purge.floor";
/// Size of that file.
pub const FLOOR_BYTES: usize = 40;

/// The fourth word of a finished purge. Releases up to 0.5.0 write 0 there and ignore the word.
const FINISHED: u64 = 4;

/// Where the last purge was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floor {
    /// Its generation.
    pub generation: u64,
    /// Committed operations up to here have no effect.
    pub op: Op,
    /// Whether the log did not say where the purge is.
    pub is_ahead: bool,
    /// Whether no marker in the log has confirmed it since.
    pub is_unmarked: bool,
}

impl Floor {
    pub(crate) fn at(generation: u64, op: Op) -> Self {
        Self {
            generation,
            op,
            is_ahead: false,
            is_unmarked: false,
        }
    }

    /// The file's bytes.
    pub fn encode(&self, created_revision: u64) -> [u8; FLOOR_BYTES] {
        let unsaid = match (self.is_ahead, self.is_unmarked) {
            (true, _) => 1,
            (false, true) => 2,
            (false, false) => 0,
        };
        self.encode_state(unsaid, created_revision)
    }

    /// The file's bytes once the folder has no message or consumer offset from before the purge.
    pub(crate) fn encode_finished(&self, created_revision: u64) -> [u8; FLOOR_BYTES] {
        self.encode_state(FINISHED, created_revision)
    }

    fn encode_state(&self, state: u64, created_revision: u64) -> [u8; FLOOR_BYTES] {
        let fields = [self.generation, created_revision, self.op.0, state];
        let mut out = [0; FLOOR_BYTES];
        for (bytes, field) in out.chunks_exact_mut(8).zip(fields) {
            bytes.copy_from_slice(&field.to_le_bytes());
        }
        let seal = xxh3(&out[..32]).to_le_bytes();
        out[32..].copy_from_slice(&seal);
        out
    }

    /// What the file says; `None` when it is damaged or of another incarnation.
    pub fn decode(bytes: &[u8], created_revision: u64) -> Option<Self> {
        let bytes: &[u8; FLOOR_BYTES] = bytes.try_into().ok()?;
        let field = |at: usize| {
            let field = bytes[at..].first_chunk::<8>().copied();
            field.map(u64::from_le_bytes)
        };
        if field(32)? != xxh3(&bytes[..32]) || field(8)? != created_revision {
            return None;
        }
        Some(Self {
            generation: field(0)?,
            op: Op(field(16)?),
            is_ahead: field(24)? == 1,
            is_unmarked: matches!(field(24)?, 1 | 2),
        })
    }
}

/// Whether the bytes of an intact floor say that its purge has finished.
pub(crate) fn is_finished(floor: &[u8]) -> bool {
    floor.get(24..32) == Some(&FINISHED.to_le_bytes())
}

/// Whether `op` records a finished purge. That write may fail, so that a full disk blocks neither a
/// purge nor a start: the folder is then like one of an older release, and the next start repeats
/// it.
pub(crate) fn is_proof(op: &DiskOp) -> bool {
    let DiskOp::Replace { path, data } = op else {
        return false;
    };
    path.name() == FLOOR_NAME && data.iter().any(|chunk| is_finished(chunk.slices()[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_is_read_back_and_damage_or_another_incarnation_is_not() {
        let floor = Floor {
            is_ahead: true,
            is_unmarked: true,
            ..Floor::at(2, Op(9))
        };
        let bytes = floor.encode(57);
        assert_eq!(Floor::decode(&bytes, 57), Some(floor));
        for is_unmarked in [true, false] {
            let is_ahead = false;
            let said = Floor {
                is_ahead,
                is_unmarked,
                ..floor
            };
            assert_eq!(Floor::decode(&said.encode(57), 57), Some(said));
        }
        let finished = floor.encode_finished(57);
        assert_eq!(Floor::decode(&finished, 57), Some(Floor::at(2, Op(9))));
        assert!(is_finished(&finished) && !is_finished(&bytes));
        assert_eq!(Floor::decode(&bytes, 58), None);
        assert_eq!(Floor::decode(&bytes[..39], 57), None);
        for at in 0..FLOOR_BYTES {
            let mut damaged = bytes;
            damaged[at] ^= 1;
            assert_eq!(Floor::decode(&damaged, 57), None, "byte {at}");
        }
    }

    #[test]
    fn record_is_the_vector_and_is_keyed_by_the_incarnation() {
        let bytes = encode(2, 57);
        let mut want = [0; 16];
        (want[0], want[8]) = (2, 0x39);
        assert_eq!(bytes, want);
        assert_eq!(decode(&bytes, 57), 2);
        assert_eq!(decode(&bytes, 58), 0);
        assert_eq!(decode(&bytes[..15], 57), 0);
        assert_eq!(decode(&[], 57), 0);
    }
}
