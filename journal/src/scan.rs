//! Divides a log file into intact records and invalid ranges.
//!
//! Records follow each other without framing, so the walk goes from header to header. After an
//! invalid header it searches byte by byte for the next valid one, and reports the bytes between as
//! garbage. `recovery.rs` decides what the findings mean for the log.

mod evidence;
mod reader;

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_wire::{Checksum, FrameBuffer, HEADER_SIZE, Header, Message, Op, PrepareHeader};

pub(crate) use self::reader::MEDIUM_ERROR;
use self::reader::Reader;
use crate::disk::{DiskError, DiskView};
use crate::memory_disk::SECTOR_BYTES;
use crate::path::DiskPath;
use crate::record::{
    HeaderFinding, LogScope, RecordForm, SEAL_BYTES, inspect_header, may_be_header,
};

/// The content of a range of the file.
#[derive(Clone, Debug)]
pub(crate) enum Finding {
    /// A prepare whose header and body verify.
    Intact(Message),
    /// A valid header whose body does not verify.
    BodyDamaged {
        op: Op,
        checksum: Checksum,
        commit: Op,
        /// The highest op whose header lies within this body. The outer header may be a misdirected
        /// write over a shorter record, and its length then spans the following records.
        covers: Option<Op>,
    },
    /// Bytes without a valid header, up to the next finding or the end.
    Garbage {
        /// How many records it may have been.
        records: u64,
    },
    /// A valid record of another log, or a second copy of one of this log, and the bytes up to the
    /// next finding. The disk wrote or read it at the wrong position. It is whole, so it is never a
    /// torn write.
    Misdirected {
        /// How many records of this log it may have overwritten.
        records: u64,
    },
    /// A record that the end of the file cuts off: bytes that were never all written.
    CutOff,
}

/// A range of the file, with its content.
#[derive(Clone, Debug)]
pub(crate) struct ScannedRange {
    pub(crate) offset: u64,
    pub(crate) len: u64,
    pub(crate) finding: Finding,
    /// Whether it follows garbage. Bytes of a damaged body can look like a record; the caller must
    /// check this record's chain.
    pub(crate) is_found_by_search: bool,
}

impl ScannedRange {
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.len
    }
}

/// Why a walk stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ScanError {
    Disk(DiskError),
    Foreign { offset: u64 },
}

impl From<DiskError> for ScanError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// A whole file, with placeholder bytes for the sectors that cannot be read; `None` when it does
/// not exist.
///
/// # Errors
///
/// Any other failure of the disk.
pub fn read_around_damage(
    view: &dyn DiskView,
    path: &DiskPath,
) -> Result<Option<Vec<u8>>, DiskError> {
    let read = |len| Reader::new(view, path, len).bytes(0..len);
    view.len(path)?.map(read).transpose()
}

/// Fills `buf` from `offset` of a file that is long enough, like [`read_around_damage`].
pub(crate) fn read_range_around_damage(
    view: &dyn DiskView,
    path: &DiskPath,
    offset: u64,
    buf: &mut [u8],
) -> Result<(), DiskError> {
    Reader::new(view, path, offset + buf.len() as u64).read_exact(offset, buf)
}

/// Walks one file. The findings are contiguous and cover it.
pub(crate) struct Scanner<'a> {
    reader: Reader<'a>,
    scope: LogScope,
    form: RecordForm,
    /// Identities of the prepares found intact so far. A log never appends what it holds.
    intact: BTreeSet<Checksum>,
}

impl<'a> Scanner<'a> {
    pub(crate) fn form(&self) -> RecordForm {
        self.form
    }

    pub(crate) fn new(
        view: &'a dyn DiskView,
        path: &'a DiskPath,
        scope: LogScope,
        form: RecordForm,
        file_len: u64,
    ) -> Self {
        Self {
            reader: Reader::new(view, path, file_len),
            scope,
            form,
            intact: BTreeSet::new(),
        }
    }

    /// Returns the findings of the whole file. Set `is_own_file` if a witness has shown that the
    /// disk works, and that the file belongs to this log.
    pub(crate) fn walk(&mut self, is_own_file: bool) -> Result<Vec<ScannedRange>, ScanError> {
        let mut found = Vec::new();
        let mut is_found_by_search = false;
        let mut has_own = is_own_file;
        let mut offset = 0;
        while offset < self.reader.file_len() {
            let (len, finding) = self.examine(offset, is_found_by_search || has_own)?;
            let is_garbage = matches!(
                finding,
                Finding::Garbage { .. } | Finding::Misdirected { .. }
            );
            has_own |= matches!(finding, Finding::Intact(_) | Finding::BodyDamaged { .. });
            found.push(ScannedRange {
                offset,
                len,
                is_found_by_search,
                finding,
            });
            is_found_by_search |= is_garbage;
            offset += len;
        }
        // If nothing at all can be read, the disk is failing, and the data may well be intact.
        let any_intact = found
            .iter()
            .any(|each| matches!(each.finding, Finding::Intact(_)));
        match self.reader.medium_error() {
            Some(error) if !any_intact && !is_own_file => Err(error.into()),
            _ => Ok(found),
        }
    }

    pub(crate) fn bytes(&mut self, range: Range<u64>) -> Result<Vec<u8>, DiskError> {
        self.reader.bytes(range)
    }

    /// The intact prepare that starts at `offset` and that the walk has not found, if any.
    pub(crate) fn record_at(&mut self, offset: u64) -> Result<Option<Message>, ScanError> {
        let header = self.reader.header(offset)?;
        if header.is_none_or(|it| inspect_header(&it, self.scope) != HeaderFinding::Prepare) {
            return Ok(None);
        }
        Ok(match self.examine(offset, true)? {
            (_, Finding::Intact(prepare)) => Some(prepare),
            _ => None,
        })
    }

    /// Returns the length, of at least one byte, and the content of what begins at `offset`.
    ///
    /// A record of another log is an error unless `is_own_file` is set, because the whole file may
    /// then belong to that log. Otherwise it is a misdirected write.
    fn examine(&mut self, offset: u64, is_own_file: bool) -> Result<(u64, Finding), ScanError> {
        let rest = self.reader.file_len() - offset;
        let Some(header) = self.reader.header(offset)? else {
            return Ok((rest, Finding::CutOff));
        };
        let frame = PrepareHeader::over(&header).frame;
        match inspect_header(&header, self.scope) {
            HeaderFinding::Prepare if !self.intact.contains(&frame.checksum()) => {}
            HeaderFinding::Foreign if !is_own_file => return Err(ScanError::Foreign { offset }),
            // Either of two copies may be the misdirected one. They are equally long, so either can
            // have overwritten the same number of records.
            HeaderFinding::Foreign | HeaderFinding::Prepare => {
                let next = self.search(offset + 1, self.reader.file_len())?;
                let size = u64::from(frame.size());
                // The misdirected write may have included a seal.
                let covered = (size + SEAL_BYTES as u64).min(next - offset);
                let begun = covered.div_ceil(self.form.record_len(HEADER_SIZE));
                let records = begun.max(self.records_lost(offset, next)?);
                return Ok((next - offset, Finding::Misdirected { records }));
            }
            HeaderFinding::Invalid => {
                let next = self.search(offset + 1, self.reader.file_len())?;
                let records = self.records_lost(offset, next)?;
                return Ok((next - offset, Finding::Garbage { records }));
            }
        }
        let size = frame.size() as usize;
        let len = self.form.record_len(size);
        if len > rest {
            return Ok((rest, Finding::CutOff));
        }
        Ok((len, self.read_record(offset, size)?))
    }

    /// How many records may have been in `[start, end)`, at least one.
    ///
    /// If the invalid headers still have their sizes, those lead from one record to the next and
    /// exactly to the end. Any remainder counts for as many records as fit in it.
    fn records_lost(&mut self, start: u64, end: u64) -> Result<u64, DiskError> {
        let shortest = self.form.record_len(HEADER_SIZE);
        let mut records = 0;
        let mut offset = start;
        while let Some(len) = self.claimed_len(offset, end)? {
            records += 1;
            offset += len;
        }
        records += (end - offset) / shortest;
        // An unreadable sector loses all records that begin in it.
        let headers_in_sector = SECTOR_BYTES.div_ceil(HEADER_SIZE as u64) + 1;
        let begun = self.reader.unreadable_sectors(start, end) * headers_in_sector;
        let begun = begun.min((end - start) / HEADER_SIZE as u64);
        Ok(records.max(begun).max(1))
    }

    /// The length that an invalid header claims for its record, if that ends by `end`.
    fn claimed_len(&mut self, offset: u64, end: u64) -> Result<Option<u64>, DiskError> {
        if offset + HEADER_SIZE as u64 > end {
            return Ok(None);
        }
        let Some(header) = self.reader.header(offset)? else {
            return Ok(None);
        };
        let size = PrepareHeader::over(&header).frame.size() as usize;
        let len = self.form.record_len(size);
        Ok((size >= HEADER_SIZE && len <= end - offset).then_some(len))
    }

    /// Reads the record at `offset` whose valid header says that its frame has `size` bytes, all of
    /// which lie in the file.
    fn read_record(&mut self, offset: u64, size: usize) -> Result<Finding, ScanError> {
        let mut frame = FrameBuffer::zeroed(size);
        self.reader.read_exact(offset, frame.bytes_mut())?;
        let mut seal = [0; SEAL_BYTES];
        if self.form == RecordForm::Sealed {
            self.reader.read_exact(offset + size as u64, &mut seal)?;
        }
        let header = *frame.header::<PrepareHeader>();
        if self.form.body_is_intact(&frame, seal) {
            self.intact.insert(header.frame.checksum());
            return Ok(Finding::Intact(frame.freeze()));
        }
        let end = offset + self.form.record_len(size);
        Ok(Finding::BodyDamaged {
            op: header.op(),
            checksum: header.frame.checksum(),
            commit: header.commit(),
            covers: self.highest_within(offset + HEADER_SIZE as u64, end)?,
        })
    }

    /// Highest op of the records that seem to begin in `[start, end)`.
    fn highest_within(&mut self, start: u64, end: u64) -> Result<Option<Op>, ScanError> {
        let mut highest = None;
        let mut offset = self.search(start, end)?;
        while offset < end {
            let header = self.reader.header(offset)?;
            highest = highest.max(header.map(|header| PrepareHeader::over(&header).op()));
            offset = self.search(offset + 1, end)?;
        }
        Ok(highest)
    }

    /// The next offset in `[from, to)` where a whole record of this log seems to begin; `to` when
    /// there is none.
    fn search(&mut self, from: u64, to: u64) -> Result<u64, ScanError> {
        let scope = self.scope;
        let file_len = self.reader.file_len();
        let likely = |bytes: &[u8]| {
            bytes
                .first_chunk()
                .is_some_and(|header| may_be_header(header, scope))
        };
        let mut offset = from;
        while offset < to {
            let buffered = self.reader.headers_from(offset)?;
            if buffered.is_empty() {
                break;
            }
            let Some(skipped) = buffered.windows(HEADER_SIZE).position(likely) else {
                offset += (buffered.len() - HEADER_SIZE + 1) as u64;
                continue;
            };
            offset += skipped as u64;
            if let Some(header) = self.reader.header(offset)?
                && inspect_header(&header, scope) == HeaderFinding::Prepare
            {
                let size = PrepareHeader::over(&header).frame.size() as usize;
                if self.form.record_len(size) <= file_len - offset {
                    return Ok(offset.min(to));
                }
            }
            offset += 1;
        }
        Ok(to)
    }

    /// Whether the finding at `index`, without valid content and at the end of the file, is what
    /// an interrupted write left.
    pub(crate) fn was_interrupted(
        &mut self,
        found: &[ScannedRange],
        index: usize,
    ) -> Result<bool, ScanError> {
        let Some(last) = found.get(index) else {
            return Ok(false);
        };
        // A record is known to begin here only if an intact one precedes it.
        let before = index.checked_sub(1).and_then(|before| found.get(before));
        let is_start = before.is_none_or(|before| matches!(before.finding, Finding::Intact(_)));
        Ok(evidence::was_interrupted(
            &mut self.reader,
            self.scope,
            self.form,
            last.offset..last.end(),
            is_start && !last.is_found_by_search,
        )?)
    }
}
