//! The bytes of a compressed segment, which is a file in zstd's seekable format.
//!
//! | Part | Content |
//! |---|---|
//! | a skippable frame | the [`Summary`], and the stored size of each frame |
//! | zstd frames | the plain bytes, with a checksum for each frame |
//! | a skippable frame | the summary again |
//! | the seek table | the stored and plain size of everything before it |
//! | skippable frames | the patches, if there are any |
//!
//! All numbers are little-endian.

use biplane_wire::xxh3;

/// The plain bytes of a frame. A read expands at least one frame, and damage costs a whole one.
pub(super) const FRAME_BYTES: usize = 128 << 10;
/// The longest segment that is compressed. This bounds the size of the tables.
pub(super) const PLAIN_MAX: u64 = 8 << 30;
/// A copy of the summary begins within so many bytes of the end of a file.
pub(super) const TAIL_BYTES: u64 = 1 << 20;

/// A skippable frame begins with its magic number and the length of its content.
pub(super) const SKIPPABLE_HEAD: usize = 8;
const SUMMARY_FRAME: u32 = 0x184D_2A50;
pub(super) const PATCH_FRAME: u32 = 0x184D_2A51;
const SEEK_TABLE_FRAME: u32 = 0x184D_2A5E;
const SEEK_TABLE_END: u32 = 0x8F92_EAB1;
const SEEK_ENTRY_BYTES: usize = 8;
/// The number of entries, a byte of flags, and [`SEEK_TABLE_END`].
const SEEK_FOOTER_BYTES: usize = 9;

/// Begins a summary, and has the version of the format.
const SUMMARY_MAGIC: &[u8; 8] = b"biplzst1";
pub(super) const SUMMARY_BYTES: usize = 56;
const FRONT_TABLE_AT: usize = SKIPPABLE_HEAD + SUMMARY_BYTES;
const FRONT_ENTRY_BYTES: usize = 4;

/// What a reader needs in order to find all other parts of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Summary {
    /// A random number. Patches repeat it, so that no message can pass for a patch.
    pub(super) id: u64,
    pub(super) plain_len: u64,
    pub(super) frame_bytes: u64,
    /// The position after the last zstd frame.
    frames_end: u64,
    /// The checksum of the stored sizes, as the first frame has them.
    table_checksum: u64,
}

/// Where one copy of the frames' stored sizes is.
#[derive(Debug, Clone, Copy)]
pub(super) struct TablePlace {
    pub(super) position: u64,
    pub(super) len: usize,
    entry_bytes: usize,
}

impl Summary {
    pub(super) fn encode(&self) -> Vec<u8> {
        let fields = [
            self.id,
            self.plain_len,
            self.frame_bytes,
            self.frames_end,
            self.table_checksum,
        ];
        let mut bytes = SUMMARY_MAGIC.to_vec();
        bytes.extend(fields.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(xxh3(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes the summary with which `bytes` begin.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..SUMMARY_BYTES)?;
        let (content, checksum) = bytes.split_last_chunk()?;
        let (fields, _) = content.strip_prefix(SUMMARY_MAGIC)?.as_chunks();
        let field = |number: usize| u64::from_le_bytes(fields[number]);
        let summary = Self {
            id: field(0),
            plain_len: field(1),
            frame_bytes: field(2),
            frames_end: field(3),
            table_checksum: field(4),
        };
        let is_valid = xxh3(content) == u64::from_le_bytes(*checksum)
            && (1..=FRAME_BYTES as u64).contains(&summary.frame_bytes)
            && summary.plain_len / summary.frame_bytes <= PLAIN_MAX / FRAME_BYTES as u64
            && summary.frames_end <= 2 * PLAIN_MAX;
        is_valid.then_some(summary)
    }

    fn frames(&self) -> usize {
        self.plain_len.div_ceil(self.frame_bytes) as usize
    }

    /// The position of the seek table's first entry, which is that of the first skippable frame.
    fn seek_entries_at(&self) -> u64 {
        self.frames_end + (2 * SKIPPABLE_HEAD + SUMMARY_BYTES) as u64
    }

    /// The length of the file without patches.
    pub(super) fn patches_at(&self) -> u64 {
        self.seek_entries_at() + ((self.frames() + 2) * SEEK_ENTRY_BYTES + SEEK_FOOTER_BYTES) as u64
    }

    pub(super) fn tables(&self) -> [TablePlace; 2] {
        let in_seek_table = self.seek_entries_at() + SEEK_ENTRY_BYTES as u64;
        let places = [
            (FRONT_TABLE_AT as u64, FRONT_ENTRY_BYTES),
            (in_seek_table, SEEK_ENTRY_BYTES),
        ];
        places.map(|(position, entry_bytes)| TablePlace {
            position,
            len: self.frames() * entry_bytes,
            entry_bytes,
        })
    }

    /// Returns the position of each frame, and the end of the last. `None` means that `bytes`,
    /// which were read from `place`, are damaged.
    pub(super) fn decode_table(&self, place: TablePlace, bytes: &[u8]) -> Option<Vec<u64>> {
        let entries = bytes.chunks_exact(place.entry_bytes);
        let sizes: Vec<[u8; 4]> = entries.filter_map(|it| it.first_chunk().copied()).collect();
        if xxh3(sizes.as_flattened()) != self.table_checksum {
            return None;
        }
        let mut position = front_len(self.frames());
        let mut positions = Vec::with_capacity(sizes.len() + 1);
        positions.push(position);
        for size in sizes.into_iter().map(u32::from_le_bytes) {
            if size as usize > 2 * FRAME_BYTES {
                return None;
            }
            position += u64::from(size);
            positions.push(position);
        }
        Some(positions)
    }
}

/// The length of the first frame of a file with so many zstd frames.
pub(super) fn front_len(frames: usize) -> u64 {
    (FRONT_TABLE_AT + frames * FRONT_ENTRY_BYTES) as u64
}

/// Returns the bytes in front of the zstd frames and those after them. `sizes` are the stored sizes
/// of the frames.
pub(super) fn encode_ends(
    id: u64,
    plain_len: u64,
    frame_bytes: u64,
    sizes: &[u32],
) -> [Vec<u8>; 2] {
    let table: Vec<u8> = sizes.iter().copied().flat_map(u32::to_le_bytes).collect();
    let summary = Summary {
        id,
        plain_len,
        frame_bytes,
        frames_end: front_len(sizes.len()) + sizes.iter().copied().map(u64::from).sum::<u64>(),
        table_checksum: xxh3(&table),
    };
    let front = skippable(SUMMARY_FRAME, &[&summary.encode(), &table]);
    let mut back = skippable(SUMMARY_FRAME, &[&summary.encode()]);

    let plain_size = |frame: u64| frame_bytes.min(plain_len - frame * frame_bytes) as u32;
    let mut entries = vec![[front.len() as u32, 0]];
    entries.extend(
        (0..)
            .zip(sizes)
            .map(|(frame, &size)| [size, plain_size(frame)]),
    );
    entries.push([back.len() as u32, 0]);
    let numbers = entries.as_flattened().iter().copied();
    let seek_entries: Vec<u8> = numbers.flat_map(u32::to_le_bytes).collect();
    let count = (entries.len() as u32).to_le_bytes();
    let seek_table = [
        &seek_entries[..],
        &count,
        &[0],
        &SEEK_TABLE_END.to_le_bytes(),
    ];
    back.extend(skippable(SEEK_TABLE_FRAME, &seek_table));
    [front, back]
}

/// Returns a frame that zstd's tools skip, with these parts as its content.
pub(super) fn skippable(magic: u32, parts: &[&[u8]]) -> Vec<u8> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut frame = Vec::with_capacity(SKIPPABLE_HEAD + len);
    frame.extend(magic.to_le_bytes());
    frame.extend((len as u32).to_le_bytes());
    parts.iter().for_each(|part| frame.extend_from_slice(part));
    frame
}
