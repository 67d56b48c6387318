//! The segments and indexes of one partition in the folder that a restore fills. Nothing here
//! syncs: a file counts only as far as the [record](super::record) says.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use biplane_partition_plane::batch::{self, BATCH_HEADER, BatchHeader};
use biplane_partition_plane::offline::Sink;
use biplane_partition_plane::segments::{IndexEntry, index_name, log_name};
use biplane_wire::GroupId;
use rustix::io::Errno;

use super::record::PartitionRecord;
use super::segmentation::{SegmentRecord, Segmentation};
use super::target::{create_dirs_unsynced, remove, shorten};
use crate::tools::files::{self, At as _, FileError};

const WRITE_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;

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

    /// Whether the files are as long as `segment` says.
    pub(super) fn has(&self, segment: &SegmentRecord) -> bool {
        lengths(segment)
            .into_iter()
            .all(|(name, len)| fs::metadata(self.0.join(name)).is_ok_and(|file| file.len() >= len))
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
        let (name, offsets) = if is_intact {
            if found.sum != segment.sum {
                (log_name(segment.start), Some(segment.start..segment.next))
            } else if self.index(segment)? != index {
                (index_name(segment.start), None)
            } else {
                return Ok(None);
            }
        } else {
            (log_name(segment.start), Some(found.next..segment.next))
        };
        let file = self.0.join(name);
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
        for name in files::list(&self.0)? {
            let path = self.0.join(&name);
            match wanted.get(&name) {
                None => remove(&path)?,
                Some(len) => shorten(&path, *len)?,
            }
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
        let path = self.0.join(log_name(segment.start));
        let Some(mut file) = unless_lost(File::open(&path).map(Some).at(&path))? else {
            return Ok(false);
        };
        let left = segment.size.saturating_sub(from.position);
        file.seek(SeekFrom::Start(segment.size - left)).at(&path)?;
        let mut file = BufReader::with_capacity(READ_BYTES, file.take(left));
        let mut bytes = Vec::new();
        let mut next = from.offset;
        while next < segment.next {
            let mut read_more = |bytes: &mut Vec<u8>, count: u64| {
                unless_lost(file.by_ref().take(count).read_to_end(bytes).at(&path))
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

/// A missing file or an unreadable block reads as nothing, which makes it damage.
fn unless_lost<T: Default>(read: Result<T, FileError>) -> Result<T, FileError> {
    read.or_else(|error| match Errno::from_io_error(&error.source) {
        Some(Errno::NOENT | Errno::IO) => Ok(T::default()),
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

/// Never truncates: the record may name bytes beyond `position`.
fn open_at(path: &Path, position: u64) -> Result<File, FileError> {
    let open = || -> io::Result<File> {
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(path)?;
        file.seek(SeekFrom::Start(position))?;
        Ok(file)
    };
    open().at(path)
}

/// Appends batches to consecutive segments.
pub(super) struct Writer<'a> {
    folder: &'a Folder,
    cuts: Segmentation,
    /// Log and index of the last segment.
    open: Option<[(PathBuf, BufWriter<File>); 2]>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(folder: &'a Folder, cuts: Segmentation) -> Self {
        Self {
            folder,
            cuts,
            open: None,
        }
    }

    pub(super) fn append(
        &mut self,
        segments: &mut Vec<SegmentRecord>,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), FileError> {
        if !segments
            .last()
            .is_some_and(|segment| self.cuts.continues(segment, header))
        {
            self.close()?;
            segments.push(SegmentRecord::empty(header.base_offset));
        }
        let segment = segments.last_mut().expect("one was continued or begun");
        let [(log_path, log), (index_path, index)] = match &mut self.open {
            Some(open) => open,
            closed => {
                create_dirs_unsynced(&self.folder.0)?;
                let [log, index] = lengths(segment).map(|(name, len)| {
                    let path = self.folder.0.join(name);
                    open_at(&path, len)
                        .map(|file| (path, BufWriter::with_capacity(WRITE_BYTES, file)))
                });
                closed.insert([log?, index?])
            }
        };
        log.write_all(bytes).at(log_path)?;
        match segment.append(header) {
            Some(entry) => index.write_all(&entry.encode()).at(index_path),
            None => Ok(()),
        }
    }

    /// Flushes the buffers without a sync. More batches may be appended afterwards.
    pub(super) fn close(&mut self) -> Result<(), FileError> {
        let mut open = self.open.take().into_iter().flatten();
        open.try_for_each(|(path, mut file)| file.flush().at(&path))
    }
}
