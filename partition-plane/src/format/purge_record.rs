//! Encodes and decodes the two files that record a partition's last purge (spec chapter 06 section
//! 14.1). Startup uses them to finish an interrupted purge.
//!
//! `purge.gen` has the purge generation of the folder's files. It keeps Apache Iggy's format, which
//! has no checksum, so it proves nothing by itself. `purge.floor` also has the op of the purge, and
//! a checksum. A purge writes it before removing anything, and again with a flag when it has
//! finished.
//!
//! Both files name the partition's incarnation by its `created_revision`, so that a file from an
//! earlier incarnation can neither hide a purge nor cause one.

use biplane_journal::DiskOp;
use biplane_wire::{Op, xxh3};

/// Size of `purge.gen`.
pub(crate) const FILE_BYTES: usize = 16;
/// Name of that file in the partition folder.
pub(crate) const FILE_NAME: &str = "purge.gen";

/// Encodes the content of `purge.gen`.
pub(crate) fn encode(generation: u64, created_revision: u64) -> [u8; FILE_BYTES] {
    let mut out = [0; FILE_BYTES];
    out[..8].copy_from_slice(&generation.to_le_bytes());
    out[8..].copy_from_slice(&created_revision.to_le_bytes());
    out
}

/// Decodes the generation in `purge.gen`. Returns `None` if the file is short or of another
/// incarnation.
pub(crate) fn generation(bytes: &[u8], created_revision: u64) -> Option<u64> {
    let (generation, rest) = bytes.split_first_chunk()?;
    let revision = u64::from_le_bytes(*rest.first_chunk()?);
    (revision == created_revision).then(|| u64::from_le_bytes(*generation))
}

/// Name of the file that records the op of the last purge.
pub(crate) const FLOOR_NAME: &str = "purge.floor";
/// Size of that file.
pub(crate) const FLOOR_BYTES: usize = 40;

/// The value of the state, the fourth 8-byte field of `purge.floor`, once the purge has finished.
/// Releases up to 0.5.0 write 0 there and ignore the field.
const FINISHED: u64 = 4;

/// The content of `purge.floor`: the generation and the op of the last purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Floor {
    /// The purge generation.
    pub generation: u64,
    /// Committed ops up to this one have no effect any more.
    pub op: Op,
    /// Whether the op was chosen ahead of the purge marker, that is, without that marker in the
    /// log. The file format has a state for this, which the plane decodes but never sets.
    pub is_ahead: bool,
    /// Whether no purge marker in the log has since shown that op to be the right one. The plane
    /// never sets this either.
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

    /// Encodes the file.
    pub(crate) fn encode(&self, created_revision: u64) -> [u8; FLOOR_BYTES] {
        let state = match (self.is_ahead, self.is_unmarked) {
            (true, _) => 1,
            (false, true) => 2,
            (false, false) => 0,
        };
        self.encode_state(state, created_revision)
    }

    /// Encodes the file of a finished purge: the folder has no message or consumer offset from
    /// before it.
    pub(crate) fn encode_finished(&self, created_revision: u64) -> [u8; FLOOR_BYTES] {
        self.encode_state(FINISHED, created_revision)
    }

    fn encode_state(&self, state: u64, created_revision: u64) -> [u8; FLOOR_BYTES] {
        let fields = [self.generation, created_revision, self.op.0, state];
        let mut out = [0; FLOOR_BYTES];
        for (bytes, field) in out.as_chunks_mut().0.iter_mut().zip(fields) {
            *bytes = field.to_le_bytes();
        }
        let checksum = xxh3(&out[..32]).to_le_bytes();
        out[32..].copy_from_slice(&checksum);
        out
    }

    /// Decodes the file. Returns `None` if it is damaged or of another incarnation.
    pub(crate) fn decode(bytes: &[u8], created_revision: u64) -> Option<Self> {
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

/// Whether the bytes of an intact `purge.floor` say that the purge has finished.
pub(crate) fn is_finished(floor: &[u8]) -> bool {
    floor.get(24..32) == Some(&FINISHED.to_le_bytes())
}

/// Whether the disk request `op` records a finished purge. That write is allowed to fail, so that a
/// full disk blocks neither a purge nor startup. The folder then resembles one from an older
/// release, and the next startup repeats the write.
pub(crate) fn is_finished_write(op: &DiskOp) -> bool {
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
        // 57 is the revision that created the partition.
        let bytes = floor.encode(57);
        assert_eq!(Floor::decode(&bytes, 57), Some(floor));
        for is_unmarked in [true, false] {
            let is_ahead = false;
            let variant = Floor {
                is_ahead,
                is_unmarked,
                ..floor
            };
            assert_eq!(Floor::decode(&variant.encode(57), 57), Some(variant));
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
    fn generation_file_matches_the_test_vector_and_names_its_incarnation() {
        let bytes = encode(2, 57);
        let mut want = [0; 16];
        (want[0], want[8]) = (2, 0x39);
        assert_eq!(bytes, want);
        assert_eq!(generation(&bytes, 57), Some(2));
        assert_eq!(generation(&bytes, 58), None);
        assert_eq!(generation(&bytes[..15], 57), None);
        assert_eq!(generation(&[], 57), None);
    }
}
