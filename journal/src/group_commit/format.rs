//! The bytes of a redo file: a head block, then batches, each at the start of a block.
//!
//! ```text
//!   block 0            block 1..                          next free block
//!   ┌────────────────┬──────────────────────────────────┬──────────────────────
//!   │ magic 8        │ magic 8 │ epoch 8 │ batch 8       │ head │ entries ...
//!   │ salt 8         │ retired 8 │ length 4 │ entries 4  │
//!   │ XXH3 of both 8 │ XXH3 8, seeded │ entries, zeros   │
//!   │ length 8       │                                   │
//!   │ XXH3 of all 8  │                                   │
//!   └────────────────┴──────────────────────────────────┴──────────────────────
//!   entry: path length 2 │ zero 2 │ data length 4 │ offset 8 │ path │ data
//! ```
//!
//! A copy follows each batch from the next block on. Only its magic differs, so that older builds
//! pass over it.
//!
//! All integers little-endian. The checksum of a batch covers its head before the checksum and
//! its entries, and is seeded with the salt. Blocks of earlier epochs stay until they are
//! overwritten; their epoch tells them apart.

use std::sync::Arc;

use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::disk::{Chunk, DiskOp, DiskRequest};
use crate::path::{DiskPath, PATH_BYTES_MAX};

/// Alignment of batches: what a page cache writes at once.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// Bytes of a batch's head.
pub(super) const HEAD_BYTES: u64 = 48;
/// Bytes of an entry before its path.
const ENTRY_BYTES: u64 = 16;

const FILE_MAGIC: u64 = u64::from_le_bytes(*b"biplred1");
const BATCH_MAGIC: u64 = u64::from_le_bytes(*b"biplbat1");
const COPY_MAGIC: u64 = u64::from_le_bytes(*b"biplbat2");

const _: () = assert!(PATH_BYTES_MAX <= u16::MAX as usize);

/// The path of the redo file of this epoch.
pub(super) fn redo_path(epoch: u64) -> DiskPath {
    let name = ["commits/redo.0", "commits/redo.1"][usize::from(epoch % 2 == 1)];
    DiskPath::new(name).expect("a legal path")
}

/// The directory of the redo files.
pub(super) fn redo_dir() -> DiskPath {
    DiskPath::new("commits").expect("a legal path")
}

/// A file of `len` bytes without batches. It is written in full, so that a later sync has no length
/// and no new blocks to make durable.
pub(super) fn empty_file(salt: u64, len: u64) -> Vec<Chunk> {
    const ZEROS_BYTES: u64 = 256 << 10;
    let piece = zeros(ZEROS_BYTES.min(len));
    let (rest, piece_len) = (len - BLOCK_BYTES, piece.len() as u64);
    let mut data = vec![Chunk::from(file_head(salt, len))];
    data.extend(std::iter::repeat_n(piece, (rest / piece_len) as usize));
    data.push(zeros(rest % piece_len));
    data
}

/// The first block of a file of `len` bytes.
fn file_head(salt: u64, len: u64) -> Vec<u8> {
    let mut head = Vec::new();
    head.extend(FILE_MAGIC.to_le_bytes());
    head.extend(salt.to_le_bytes());
    head.extend(xxh3_64_with_seed(&head, 0).to_le_bytes());
    head.extend(len.to_le_bytes());
    head.extend(xxh3_64_with_seed(&head, 0).to_le_bytes());
    head.resize(usize::try_from(BLOCK_BYTES).unwrap_or(0), 0);
    head
}

/// The salt in a file's first block; `None` if that block is invalid.
pub(super) fn salt_of(head: &[u8]) -> Option<u64> {
    let is_ours = u64_at(head, 0)? == FILE_MAGIC
        && u64_at(head, 16)? == xxh3_64_with_seed(head.get(..16)?, 0);
    if is_ours { u64_at(head, 8) } else { None }
}

/// The length with which the file of this first block was made. Builds up to 0.5.0 record none.
pub(super) fn len_of(head: &[u8]) -> Option<u64> {
    let is_intact = u64_at(head, 32)? == xxh3_64_with_seed(head.get(..32)?, 0);
    u64_at(head, 24).filter(|_| is_intact)
}

/// The epoch that a block names if it begins like a batch, whole or not.
pub(super) fn epoch_of(block: &[u8]) -> Option<u64> {
    let is_batch = [BATCH_MAGIC, COPY_MAGIC].contains(&u64_at(block, 0)?);
    u64_at(block, 8).filter(|_| is_batch)
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) epoch: u64,
    pub(super) batch: u64,
    /// The writes of all epochs up to this one are synced in their own files.
    pub(super) retired: u64,
}

/// Bytes that the entry of a write takes.
pub(super) fn entry_bytes(path: &DiskPath, data: &[Chunk]) -> u64 {
    ENTRY_BYTES + path.as_str().len() as u64 + Chunk::total(data)
}

/// Bytes that the entry of `op` takes, if that is a write.
pub(super) fn entry_len(op: &DiskOp) -> u64 {
    match op {
        DiskOp::Write { path, data, .. } => entry_bytes(path, data),
        _ => 0,
    }
}

/// Bytes a batch takes on disk.
pub(super) fn batch_len(entries: u64) -> u64 {
    (HEAD_BYTES + entries).next_multiple_of(BLOCK_BYTES)
}

/// Bytes a batch and its copy take.
pub(super) fn stored_len(entries: u64) -> u64 {
    2 * batch_len(entries)
}

/// Bytes of a file that holds its head, a write of `data_bytes` and a batch without writes.
pub(super) fn file_len_min(data_bytes: u64) -> u64 {
    BLOCK_BYTES + stored_len(ENTRY_BYTES + PATH_BYTES_MAX as u64 + data_bytes) + stored_len(0)
}

/// A batch and its copy.
pub(super) fn encode(head: Head, requests: &[DiskRequest], salt: u64) -> Vec<Chunk> {
    let writes = requests.iter().filter_map(|request| match &request.op {
        DiskOp::Write {
            path, offset, data, ..
        } => Some((path, *offset, &data[..])),
        _ => None,
    });
    let (front, entries) = encode_parts(head, writes, salt);
    let mut copy = front;
    copy[..8].copy_from_slice(&COPY_MAGIC.to_le_bytes());
    let chunk = |front: Front| Chunk::Bytes(Arc::new(front));
    vec![chunk(front), entries.clone(), chunk(copy), entries]
}

/// A batch without its copy.
pub(super) fn encode_once<'a>(
    head: Head,
    writes: impl Iterator<Item = (&'a DiskPath, u64, &'a [Chunk])> + Clone,
    salt: u64,
) -> Vec<Chunk> {
    let (front, entries) = encode_parts(head, writes, salt);
    vec![Chunk::Bytes(Arc::new(front)), entries]
}

/// The bytes of a [`Head`] with the rest of a batch's header.
type Front = [u8; HEAD_BYTES as usize];

/// Returns a batch's header, and its padded entries. Those are copied into one buffer, which costs
/// less than sharing hundreds of small pieces with the disk thread.
fn encode_parts<'a>(
    head: Head,
    writes: impl Iterator<Item = (&'a DiskPath, u64, &'a [Chunk])> + Clone,
    salt: u64,
) -> (Front, Chunk) {
    let lengths = writes
        .clone()
        .map(|(path, _, data)| entry_bytes(path, data));
    let length: u64 = lengths.sum();
    let padded = (batch_len(length) - HEAD_BYTES) as usize;
    let mut entries: Arc<[u8]> = std::iter::repeat_n(0, padded).collect();
    let mut rest = Arc::get_mut(&mut entries).expect("a new buffer");
    let mut count: u32 = 0;
    for (path, offset, data) in writes {
        let name = path.as_str().as_bytes();
        put(&mut rest, &(name.len() as u32).to_le_bytes());
        put(&mut rest, &(Chunk::total(data) as u32).to_le_bytes());
        put(&mut rest, &offset.to_le_bytes());
        put(&mut rest, name);
        for slice in data.iter().flat_map(Chunk::slices) {
            put(&mut rest, slice);
        }
        count += 1;
    }
    let mut front: Front = [0; _];
    let (fields, checksum) = front.split_at_mut(HEAD_BYTES as usize - 8);
    let mut rest = &mut fields[..];
    for field in [BATCH_MAGIC, head.epoch, head.batch, head.retired] {
        put(&mut rest, &field.to_le_bytes());
    }
    put(&mut rest, &(length as u32).to_le_bytes());
    put(&mut rest, &count.to_le_bytes());
    let mut hasher = Xxh3::with_seed(salt);
    hasher.update(fields);
    hasher.update(&entries[..length as usize]);
    checksum.copy_from_slice(&hasher.digest().to_le_bytes());
    (front, Chunk::Bytes(entries))
}

/// Fills the start of `rest` with `bytes`, and advances it.
fn put(rest: &mut &mut [u8], bytes: &[u8]) {
    let start = rest.split_off_mut(..bytes.len());
    start
        .expect("a buffer of the batch's length")
        .copy_from_slice(bytes);
}

/// A chunk of zeros.
fn zeros(count: u64) -> Chunk {
    Chunk::Bytes(Arc::from(vec![0; usize::try_from(count).unwrap_or(0)]))
}

/// A batch read back.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) head: Head,
    /// Blocks it takes.
    pub(super) blocks: u64,
    pub(super) is_copy: bool,
    /// Path, offset and bytes of each write, in order.
    pub(super) writes: Vec<(DiskPath, u64, Vec<u8>)>,
}

/// The batch or copy at the start of `bytes`; `None` when no whole one is there.
pub(super) fn decode(bytes: &[u8], salt: u64) -> Option<Batch> {
    if ![BATCH_MAGIC, COPY_MAGIC].contains(&u64_at(bytes, 0)?) {
        return None;
    }
    let length = u32_at(bytes, 32)? as usize;
    let front = bytes.get(8..40)?;
    let entries = bytes.get(48..48_usize.checked_add(length)?)?;
    let mut hasher = Xxh3::with_seed(salt);
    hasher.update(&BATCH_MAGIC.to_le_bytes());
    hasher.update(front);
    hasher.update(entries);
    if u64_at(bytes, 40)? != hasher.digest() {
        return None;
    }
    let mut writes = Vec::new();
    let mut rest = entries;
    for _ in 0..u32_at(bytes, 36)? {
        let name_len = usize::from(u16::from_le_bytes(rest.first_chunk().copied()?));
        let data_len = u32_at(rest, 4)? as usize;
        let offset = u64_at(rest, 8)?;
        let (name, behind) = rest.get(16..)?.split_at_checked(name_len)?;
        let (data, behind) = behind.split_at_checked(data_len)?;
        let path = DiskPath::new(std::str::from_utf8(name).ok()?).ok()?;
        writes.push((path, offset, data.to_vec()));
        rest = behind;
    }
    let head = Head {
        epoch: u64_at(bytes, 8)?,
        batch: u64_at(bytes, 16)?,
        retired: u64_at(bytes, 24)?,
    };
    Some(Batch {
        head,
        blocks: batch_len(length as u64) / BLOCK_BYTES,
        is_copy: u64_at(bytes, 0)? == COPY_MAGIC,
        writes,
    })
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let field = bytes.get(at..)?.first_chunk()?;
    Some(u64::from_le_bytes(*field))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let field = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*field))
}
