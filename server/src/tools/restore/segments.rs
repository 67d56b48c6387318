//! The segments and indexes of one partition in the folder that a restore fills. A write is not
//! synced: a file counts only as far as the [record](super::record) says.
//!
//! A segment may be plain or compressed, whatever the setting is now. So every access to one goes
//! through the [compression layer](crate::driver::storage::compression).

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufReader, Read as _};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use biplane_journal::{DiskError, DiskErrorKind, DiskOp, DiskPath, DiskView as _};
use biplane_partition_plane::batch::{self, BATCH_HEADER, BatchHeader};
use biplane_partition_plane::offline::Sink;
use biplane_partition_plane::segments::{IndexEntry, index_name, log_name};
use biplane_wire::GroupId;
use rustix::io::Errno;

use super::record::PartitionRecord;
use super::segmentation::{SegmentRecord, Segmentation};
use super::target::{create_dirs_unsynced, remove, shorten};
use crate::core::boot::{self, Folder as _};
use crate::driver::storage::boot_folder::BootFolder;
use crate::driver::storage::compression::{Outcome, StoredSegment, names};
use crate::driver::storage::file_disk::FileView;
use crate::tools::files::{self, At as _, FileError};

const WRITE_BYTES: usize = 1 << 20;
/// Reads end at multiples of this, as the frames of a compressed segment do. So each frame is
/// expanded once, and a damaged one fails no read of another.
const READ_BYTES: u64 = 128 << 10;

/// A purged or recreated partition reuses the file names of its predecessor. So it is copied into a
/// directory below this one, and moves when the predecessor goes. That is inside `streams`, which
/// may be a file system of its own.
pub(super) const ASIDE: &str = "streams/restore.aside";

/// A file of a segment that does not have what the record says.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged or missing", file.display())]
pub(super) struct Damage {
    pub(super) file: PathBuf,
    /// `None` for an index.
    pub(super) offsets: Option<Range<u64>>,
}

/// The directory of a partition.
#[derive(PartialEq, Eq)]
pub(super) struct Folder(PathBuf);

impl Folder {
    /// Where a node expects the partition.
    pub(super) fn home(root: &Path, group: GroupId) -> Self {
        Self(root.join(files::partition_folder(group)))
    }

    pub(super) fn aside(root: &Path, group: GroupId, partition: &PartitionRecord) -> Self {
        let (revision, purges) = partition.incarnation();
        Self(root.join(format!("{ASIDE}/{}-{revision}-{purges}", group.0)))
    }

    /// Where the files of `partition` are now. The record does not store the directory, so that a
    /// single rename can move a partition.
    pub(super) fn of(root: &Path, group: GroupId, partition: &PartitionRecord) -> Self {
        let aside = Self::aside(root, group, partition);
        if aside.0.exists() {
            aside
        } else {
            Self::home(root, group)
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The file that has the messages of a segment, as an operator sees it.
    pub(super) fn log_file(&self, segment: &SegmentRecord) -> PathBuf {
        let name = log_name(segment.start);
        let plain = self.0.join(&name);
        let compressed = names::compressed(&disk_path(&name)).map(|it| self.0.join(it.as_str()));
        let compressed = compressed.ok().filter(|it| it.exists() && !plain.exists());
        compressed.unwrap_or(plain)
    }

    fn execute(&self, op: &DiskOp) -> Result<(), FileError> {
        let path = self.0.join(op.path().as_str());
        BootFolder::of(&self.0).execute(op).at(&path)
    }

    /// Compresses a segment, or folds its patches. Returns its new size, unless it stays as it is.
    pub(super) fn compress(&self, segment: &SegmentRecord) -> Result<Option<u64>, FileError> {
        let name = log_name(segment.start);
        let outcome = BootFolder::of(&self.0).compress(&disk_path(&name), &mut |_| true);
        Ok(match outcome.at(&self.0.join(name))? {
            Outcome::Compressed { stored, .. } => Some(stored),
            Outcome::Unchanged | Outcome::Incompressible | Outcome::Cancelled => None,
        })
    }

    /// The form and the size of each segment's file, by its plain name.
    pub(super) fn stored(&self) -> Result<BTreeMap<String, StoredSegment>, FileError> {
        let files = FileView::of(&self.0).segments(&DiskPath::root());
        let files = files.map_err(io_error).at(&self.0)?.into_iter();
        Ok(files.map(|it| (it.path.name().to_owned(), it)).collect())
    }

    /// Whether the files are as long as `segment` says.
    pub(super) fn has(&self, segment: &SegmentRecord) -> bool {
        let view = FileView::of(&self.0);
        lengths(segment).into_iter().all(|(name, len)| {
            view.len(&disk_path(&name))
                .is_ok_and(|found| found >= Some(len))
        })
    }

    /// Reads every byte of a segment and of its index.
    pub(super) fn check(&self, segment: &SegmentRecord) -> Result<Option<Damage>, FileError> {
        let mut found = SegmentRecord::empty(segment.start);
        let mut index = Vec::new();
        let is_intact = self.replay(segment, first_batch(segment), &mut |header, _| {
            index.extend(
                found
                    .append(header)
                    .into_iter()
                    .flat_map(|entry| entry.encode()),
            );
            ControlFlow::Continue(())
        })?;
        let (file, offsets) = if is_intact {
            if found.sum != segment.sum {
                (self.log_file(segment), Some(segment.start..segment.next))
            } else if self.index(segment)? != index {
                (self.0.join(index_name(segment.start)), None)
            } else {
                return Ok(None);
            }
        } else {
            (self.log_file(segment), Some(found.next..segment.next))
        };
        Ok(Some(Damage { file, offsets }))
    }

    /// Removes all that is not part of `segments`, of which two may share a file.
    pub(super) fn tidy<'a>(
        &self,
        segments: impl Iterator<Item = &'a SegmentRecord>,
    ) -> Result<(), FileError> {
        let mut wanted: BTreeMap<String, u64> = BTreeMap::new();
        for (name, len) in segments.flat_map(lengths) {
            let longest = wanted.entry(name).or_default();
            *longest = len.max(*longest);
        }
        // This listing also has what a kill has left of a compression: a temporary file, or a
        // compressed file beside the plain one. The plain one counts then.
        let stored = files::list(&self.0)?;
        for name in &stored {
            let plain = names::plain_name(name).to_owned();
            let is_second_form = plain != *name && stored.binary_search(&plain).is_ok();
            if is_second_form || !wanted.contains_key(&plain) {
                remove(&self.0.join(name))?;
            }
        }
        // A truncation expands a compressed segment, so it waits for the space of the removals.
        for (name, len) in wanted {
            shorten(&self.0, &name, len)?;
        }
        Ok(())
    }

    fn index(&self, segment: &SegmentRecord) -> Result<Vec<u8>, FileError> {
        let path = self.0.join(index_name(segment.start));
        let mut bytes = unless_lost(fs::read(&path).at(&path))?;
        bytes.truncate(segment.index_size as usize);
        Ok(bytes)
    }

    /// The entries of a segment's index, which have no checksum.
    pub(super) fn entries(&self, segment: &SegmentRecord) -> Result<Vec<IndexEntry>, FileError> {
        let entries = IndexEntry::decode_all(&self.index(segment)?).into_iter();
        let is_inside = |entry: &IndexEntry| (segment.start..segment.next).contains(&entry.offset);
        Ok(entries.filter(is_inside).collect())
    }

    /// The last entry of the index that satisfies `is_before`, or else the first batch.
    pub(super) fn last_entry(
        &self,
        segment: &SegmentRecord,
        is_before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<IndexEntry, FileError> {
        let last = self
            .entries(segment)?
            .into_iter()
            .take_while(is_before)
            .last();
        Ok(last.unwrap_or(first_batch(segment)))
    }

    /// Passes the batches of a segment to `sink`, starting at `from`. Returns whether they were
    /// intact.
    pub(super) fn replay(
        &self,
        segment: &SegmentRecord,
        from: IndexEntry,
        sink: &mut Sink<'_>,
    ) -> Result<bool, FileError> {
        let name = log_name(segment.start);
        let path = self.0.join(&name);
        let left = segment.size.saturating_sub(from.position);
        let file = LogReader {
            view: FileView::of(&self.0),
            name: disk_path(&name),
            position: segment.size - left,
        };
        let mut file = BufReader::with_capacity(READ_BYTES as usize, file.take(left));
        let mut bytes = Vec::new();
        let mut next = from.offset;
        while next < segment.next {
            let mut read_more = |bytes: &mut Vec<u8>, count: u64| {
                file.by_ref().take(count).read_to_end(bytes).at(&path)
            };
            bytes.clear();
            read_more(&mut bytes, BATCH_HEADER as u64)?;
            let length = BatchHeader::read(&bytes).map_or(0, |header| header.length);
            read_more(&mut bytes, length.saturating_sub(BATCH_HEADER as u64))?;
            let header = batch::verify_first(&bytes).ok();
            let is_expected = |header: &BatchHeader| {
                let is_last = header.meta().next_offset() >= segment.next;
                header.base_offset == next && (!is_last || header.checksum == segment.last.checksum)
            };
            let Some(header) = header.filter(is_expected) else {
                return Ok(false);
            };
            if sink(&header, &bytes).is_break() {
                break;
            }
            next = header.meta().next_offset();
        }
        Ok(true)
    }
}

/// The errors of an unreadable block, and of a compressed frame that fails its checksum.
const MEDIUM_ERRORS: [Errno; 2] = [Errno::IO, Errno::BADMSG];

/// A missing file or an unreadable block reads as nothing, which makes it damage.
fn unless_lost<T: Default>(read: Result<T, FileError>) -> Result<T, FileError> {
    read.or_else(|error| match Errno::from_io_error(&error.source) {
        Some(code) if code == Errno::NOENT || MEDIUM_ERRORS.contains(&code) => Ok(T::default()),
        _ => Err(error),
    })
}

pub(super) fn first_batch(segment: &SegmentRecord) -> IndexEntry {
    IndexEntry {
        offset: segment.start,
        timestamp: 0,
        position: 0,
    }
}

/// The files of a segment.
pub(super) fn lengths(segment: &SegmentRecord) -> [(String, u64); 2] {
    [
        (log_name(segment.start), segment.size),
        (index_name(segment.start), segment.index_size),
    ]
}

/// Reads the plain bytes of a segment. The file ends early if it is missing, or where a block or a
/// frame cannot be read.
struct LogReader {
    view: FileView,
    name: DiskPath,
    position: u64,
}

impl io::Read for LogReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let to_boundary = READ_BYTES - self.position % READ_BYTES;
        let len = buf.len().min(to_boundary as usize);
        let mut read = || self.view.read(&self.name, self.position, &mut buf[..len]);
        // A read misses both forms if a follower expands the segment at that moment.
        let count = match read().or_else(|_| read()) {
            Ok(count) => count,
            Err(error) if is_lost(&error) => 0,
            Err(error) => return Err(io_error(error)),
        };
        self.position += count as u64;
        Ok(count)
    }
}

fn is_lost(error: &DiskError) -> bool {
    let unreadable = MEDIUM_ERRORS.map(|code| DiskErrorKind::Io(Some(code.raw_os_error())));
    error.kind == DiskErrorKind::NotFound || unreadable.contains(&error.kind)
}

pub(super) fn io_error(error: DiskError) -> io::Error {
    boot::FileError::from(error).source
}

pub(super) fn disk_path(name: &str) -> DiskPath {
    DiskPath::new(name).expect("the name of a segment's file is legal")
}

/// The bytes that are yet to be written to a file. It is never truncated, because the record may
/// name bytes beyond them.
struct PendingWrite {
    name: String,
    position: u64,
    bytes: Vec<u8>,
}

impl PendingWrite {
    fn flush(&mut self, folder: &Folder) -> Result<(), FileError> {
        let bytes = std::mem::take(&mut self.bytes);
        let offset = self.position;
        self.position += bytes.len() as u64;
        folder.execute(&DiskOp::Write {
            path: disk_path(&self.name),
            offset,
            data: vec![bytes.into()],
            sync: false,
        })
    }
}

/// Appends batches to consecutive segments.
pub(super) struct Writer<'a> {
    folder: &'a Folder,
    cuts: Segmentation,
    /// Log and index of the last segment.
    open: Option<[PendingWrite; 2]>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(folder: &'a Folder, cuts: Segmentation) -> Self {
        Self {
            folder,
            cuts,
            open: None,
        }
    }

    /// If the batch begins a segment, returns the one before it, whose files are then complete.
    pub(super) fn append(
        &mut self,
        segments: &mut Vec<SegmentRecord>,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<Option<SegmentRecord>, FileError> {
        let mut closed = None;
        if !segments
            .last()
            .is_some_and(|segment| self.cuts.continues(segment, header))
        {
            self.close()?;
            closed = segments.last().cloned();
            segments.push(SegmentRecord::empty(header.base_offset));
        }
        let segment = segments.last_mut().expect("one was continued or begun");
        let [log, index] = match &mut self.open {
            Some(open) => open,
            none => {
                create_dirs_unsynced(&self.folder.0)?;
                none.insert(lengths(segment).map(|(name, position)| PendingWrite {
                    name,
                    position,
                    bytes: Vec::new(),
                }))
            }
        };
        log.bytes.extend_from_slice(bytes);
        if let Some(entry) = segment.append(header) {
            index.bytes.extend(entry.encode());
        }
        if log.bytes.len() >= WRITE_BYTES {
            log.flush(self.folder)?;
        }
        Ok(closed)
    }

    /// Flushes the buffers without a sync. More batches may be appended afterwards.
    pub(super) fn close(&mut self) -> Result<(), FileError> {
        let mut open = self.open.take().into_iter().flatten();
        open.try_for_each(|mut file| file.flush(self.folder))
    }
}
