//! The segments and indexes of one partition in the folder that a restore fills. Nothing here
//! syncs: a file counts only as far as the [record](super::record) says.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use biplane_partition_plane::batch::{self, BATCH_HEADER, BatchHeader};
use biplane_partition_plane::offline::Sink;
use biplane_partition_plane::segments::{IndexEntry, index_name, log_name};
use biplane_wire::GroupId;

use super::cuts::{Cuts, Piece};
use super::target::{create_dirs_unsynced, remove, shorten};
use crate::tools::files::{self, At as _, FileError};

const WRITE_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;

/// The directory of a partition.
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new(root: &Path, group: GroupId) -> Self {
        Self(root.join(files::partition_folder(group)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Whether the files are as long as `pieces` say.
    pub(super) fn has(&self, pieces: &[Piece]) -> bool {
        let mut lengths = pieces.iter().flat_map(lengths);
        lengths
            .all(|(name, len)| fs::metadata(self.0.join(name)).is_ok_and(|file| file.len() >= len))
    }

    /// Removes all that is not part of `pieces`.
    pub(super) fn tidy(&self, pieces: &[Piece]) -> Result<(), FileError> {
        if pieces.is_empty() {
            return remove(&self.0);
        }
        let wanted: BTreeMap<String, u64> = pieces.iter().flat_map(lengths).collect();
        for name in files::list(&self.0)? {
            let path = self.0.join(&name);
            match wanted.get(&name) {
                None => remove(&path)?,
                Some(len) => shorten(&path, *len)?,
            }
        }
        Ok(())
    }

    /// The last entry of the index that `is_before` a place, or else the first batch.
    pub(super) fn last_entry(
        &self,
        piece: &Piece,
        is_before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<IndexEntry, FileError> {
        let mut bytes = files::read(&self.0.join(index_name(piece.start)))?.unwrap_or_default();
        bytes.truncate(piece.index_size as usize);
        let entries = IndexEntry::decode_all(&bytes).into_iter();
        let is_inside = |entry: &IndexEntry| (piece.start..piece.next).contains(&entry.offset);
        let last = entries.filter(is_inside).take_while(is_before).last();
        Ok(last.unwrap_or(first_batch(piece)))
    }

    /// Gives `sink` the batches of a segment, `from` one of them on; whether those were intact.
    pub(super) fn replay(
        &self,
        piece: &Piece,
        from: IndexEntry,
        sink: &mut Sink<'_>,
    ) -> Result<bool, FileError> {
        let path = self.0.join(log_name(piece.start));
        let mut file = File::open(&path).at(&path)?;
        let left = piece.size.saturating_sub(from.position);
        file.seek(SeekFrom::Start(piece.size - left)).at(&path)?;
        let mut file = BufReader::with_capacity(READ_BYTES, file.take(left));
        let mut bytes = Vec::new();
        let mut next = from.offset;
        while next < piece.next {
            let mut read_more = |bytes: &mut Vec<u8>, count: u64| {
                file.by_ref().take(count).read_to_end(bytes).at(&path)
            };
            bytes.clear();
            read_more(&mut bytes, BATCH_HEADER as u64)?;
            let length = BatchHeader::read(&bytes).map_or(0, |header| header.length);
            read_more(&mut bytes, length.saturating_sub(BATCH_HEADER as u64))?;
            let header = batch::verify_first(&bytes).ok();
            let Some(header) = header.filter(|header| header.base_offset == next) else {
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

pub(super) fn first_batch(piece: &Piece) -> IndexEntry {
    IndexEntry {
        offset: piece.start,
        timestamp: 0,
        position: 0,
    }
}

/// The files of a segment.
pub(super) fn lengths(piece: &Piece) -> [(String, u64); 2] {
    [
        (log_name(piece.start), piece.size),
        (index_name(piece.start), piece.index_size),
    ]
}

/// Never truncates: the record may count on what the file has.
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

/// Appends batches to a row of segments.
pub(super) struct Writer<'a> {
    folder: &'a Folder,
    cuts: Cuts,
    /// Log and index of the last segment.
    open: Option<[(PathBuf, BufWriter<File>); 2]>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(folder: &'a Folder, cuts: Cuts) -> Self {
        Self {
            folder,
            cuts,
            open: None,
        }
    }

    pub(super) fn append(
        &mut self,
        pieces: &mut Vec<Piece>,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), FileError> {
        if !(pieces.last()).is_some_and(|piece| self.cuts.continues(piece, header)) {
            self.close()?;
            pieces.push(Piece::empty(header.base_offset));
        }
        let piece = pieces.last_mut().expect("one was continued or begun");
        let [(log_path, log), (index_path, index)] = match &mut self.open {
            Some(open) => open,
            closed => {
                create_dirs_unsynced(&self.folder.0)?;
                let [log, index] = lengths(piece).map(|(name, len)| {
                    let path = self.folder.0.join(name);
                    open_at(&path, len)
                        .map(|file| (path, BufWriter::with_capacity(WRITE_BYTES, file)))
                });
                closed.insert([log?, index?])
            }
        };
        log.write_all(bytes).at(log_path)?;
        match piece.append(header) {
            Some(entry) => index.write_all(&entry.encode()).at(index_path),
            None => Ok(()),
        }
    }

    /// Hands all to the operating system. More may be appended.
    pub(super) fn close(&mut self) -> Result<(), FileError> {
        let mut open = self.open.take().into_iter().flatten();
        open.try_for_each(|(path, mut file)| file.flush().at(&path))
    }
}
