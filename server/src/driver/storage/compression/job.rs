//! A job writes a segment's compressed form beside it, verifies that, and swaps the two.

use std::io;

use biplane_journal::{DirEntry, DiskOp, DiskPath};
use biplane_wire::xxh3;
use zstd::bulk::Compressor;

use super::changes::{add_form, remove, write};
use super::format::{self, PLAIN_MAX};
use super::locks::{JobPermit, Lock};
use super::{Form, Layer, Reader, StoredFile, WriteFiles, is_not_found, names};

/// Higher levels are slower, and gain next to nothing on segments.
const LEVEL: i32 = 1;
/// The frames that a job reads at once. It also gathers the same number of bytes for a write.
const FRAMES_PER_PIECE: usize = 8;
/// The frames by which a job estimates its gain.
const SAMPLES: u64 = 4;
/// A segment stays plain unless it shrinks by one part in so many.
const GAIN_SHARE_MIN: u64 = 10;

/// Whether a job leaves a segment plain that would hardly shrink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gain {
    Required,
    /// For tests, which compress anything.
    Any,
}

/// How a job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Compressed {
        plain: u64,
        stored: u64,
    },
    /// The segment is absent, empty, or compressed without patches.
    Unchanged,
    Incompressible,
    /// The segment was changed or has another job, or the caller has stopped this one.
    Cancelled,
}

/// How far a job is, in bytes. While it verifies its file, `plain_done` stays at `plain_total`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) plain_done: u64,
    pub(crate) plain_total: u64,
    /// What the job has written so far.
    pub(crate) stored: u64,
    /// The size of the whole file, going by the sample frames.
    pub(crate) stored_estimate: u64,
}

/// Why a job ends without a new file.
enum Stop {
    Early(Outcome),
    Failed(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

enum Source<'a, F> {
    Plain(F),
    Patched(Reader<'a, F>),
}

impl<F: StoredFile> Source<'_, F> {
    fn read(&mut self, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len as usize];
        let read = match self {
            Self::Plain(file) => file.read_at(offset, &mut bytes)?,
            Self::Patched(reader) => reader.read(offset, &mut bytes)?,
        };
        if read < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(bytes)
    }
}

impl Layer {
    /// Compresses a plain segment, or folds the patches of a compressed one.
    ///
    /// `proceed` is called before each piece of about 1 MiB, without any lock. It may sleep, and
    /// cancels the job by returning false.
    ///
    /// # Errors
    /// Those of the disk, and a medium error for a damaged frame. The content is then as before.
    pub(crate) fn compress(
        &self,
        files: &mut impl WriteFiles,
        path: &DiskPath,
        gain: Gain,
        proceed: &mut dyn FnMut(Progress) -> bool,
    ) -> io::Result<Outcome> {
        if !names::is_segment(path) {
            return Ok(Outcome::Unchanged);
        }
        let Some(permit) = self.locks.begin_job(path) else {
            return Ok(Outcome::Cancelled);
        };
        let mut job = Job {
            layer: self,
            files,
            path,
            temporary: names::compressing(path)?,
            permit,
            proceed,
            compressor: Compressor::new(LEVEL)?,
        };
        let stop = match job.run(gain) {
            Ok(outcome) => return Ok(outcome),
            Err(stop) => stop,
        };
        let _ = remove_if_present(job.files, job.temporary.clone());
        match stop {
            Stop::Early(outcome) => Ok(outcome),
            // A change may have taken the files away.
            Stop::Failed(_) if job.permit.lock().is_none() => Ok(Outcome::Cancelled),
            Stop::Failed(error) => Err(error),
        }
    }

    /// Removes the temporary files and second forms that a crash has left in `folder`. `entries`
    /// are its content as it is on the disk, in ascending order.
    pub(crate) fn remove_leftovers(
        &self,
        files: &mut impl WriteFiles,
        folder: &DiskPath,
        entries: &[DirEntry],
    ) -> io::Result<()> {
        let is_listed = |name: &str| entries.binary_search_by(|it| (*it.name).cmp(name)).is_ok();
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            let plain = names::plain_name(&entry.name);
            let twin = Some(plain).filter(|plain| *plain != entry.name && is_listed(plain));
            let segment = twin.or_else(|| names::owner_of_temporary(&entry.name));
            if let Some(path) = segment.and_then(|name| folder.join(name).ok())
                && let Some(permit) = self.locks.begin_job(&path)
                && let Some(_lock) = permit.lock()
            {
                self.settle(files, &path)?;
                remove_if_present(files, names::compressing(&path)?)?;
                remove_if_present(files, names::expanding(&path)?)?;
            }
        }
        Ok(())
    }
}

/// A removal closes the open files of its folder, so it is not made for nothing.
fn remove_if_present(files: &mut impl WriteFiles, path: DiskPath) -> io::Result<()> {
    if files.exists(&path)? {
        remove(files, path)?;
    }
    Ok(())
}

struct Job<'a, F> {
    layer: &'a Layer,
    files: &'a mut F,
    path: &'a DiskPath,
    temporary: DiskPath,
    permit: JobPermit<'a>,
    proceed: &'a mut dyn FnMut(Progress) -> bool,
    compressor: Compressor<'static>,
}

impl<'a, F: WriteFiles> Job<'a, F> {
    fn run(&mut self, gain: Gain) -> Result<Outcome, Stop> {
        self.compressor.include_checksum(true)?;
        let (mut source, plain) = self.open_source()?;
        let is_plain = matches!(source, Source::Plain(_));
        let check_gain = |stored: u64| {
            let is_small = stored > plain - plain / GAIN_SHARE_MIN;
            if is_plain && gain == Gain::Required && is_small || plain > PLAIN_MAX {
                return Err(Stop::Early(Outcome::Incompressible));
            }
            Ok(())
        };
        let mut progress = Progress {
            plain_done: 0,
            plain_total: plain,
            stored: 0,
            stored_estimate: self.estimate(&mut source, plain)?,
        };
        check_gain(progress.stored_estimate)?;
        let checksums = self.write_file(&mut source, &mut progress)?;
        check_gain(progress.stored)?;
        self.files.execute(&DiskOp::Sync {
            path: self.temporary.clone(),
        })?;
        self.verify(&checksums, progress)?;

        // `source` outlives this lock, since the last close of a large file takes long.
        let _lock = self.lock()?;
        let compressed = names::compressed(self.path)?;
        add_form(self.files, self.temporary.clone(), compressed)?;
        if is_plain {
            self.layer.begin_swap(self.files, self.path)?;
            remove(self.files, self.path.clone())?;
        }
        self.layer.sync_removal(self.files, self.path)?;
        let stored = progress.stored;
        Ok(Outcome::Compressed { plain, stored })
    }

    fn lock(&self) -> Result<Lock<'a>, Stop> {
        self.permit.lock().ok_or(Stop::Early(Outcome::Cancelled))
    }

    fn ask_to_proceed(&mut self, progress: Progress) -> Result<(), Stop> {
        if !(self.proceed)(progress) {
            return Err(Stop::Early(Outcome::Cancelled));
        }
        self.lock().map(drop)
    }

    /// Returns the segment and its plain length.
    fn open_source(&mut self) -> Result<(Source<'a, F::File>, u64), Stop> {
        let _lock = self.lock()?;
        remove_if_present(self.files, self.temporary.clone())?;
        let source = if self.layer.settle(self.files, self.path)? == Form::Plain {
            match self.files.open(self.path) {
                Err(error) if is_not_found(&error) => None,
                Err(error) => return Err(error.into()),
                Ok(file) => Some((file.size()?, Source::Plain(file))),
            }
        } else {
            let reader = self
                .layer
                .open(self.files, &names::compressed(self.path)?)?;
            let patched = reader.filter(|reader| reader.form() == Form::Patched);
            patched.map(|reader| (reader.plain_len(), Source::Patched(reader)))
        };
        match source {
            Some((len, source)) if len > 0 => Ok((source, len)),
            _ => Err(Stop::Early(Outcome::Unchanged)),
        }
    }

    /// Estimates the stored size of `plain` bytes from frames that are spread over them.
    fn estimate(&mut self, source: &mut Source<'a, F::File>, plain: u64) -> io::Result<u64> {
        let (mut sampled, mut stored) = (0, 0);
        for offset in (0..SAMPLES).map(|sample| plain / SAMPLES * sample) {
            let len = (self.layer.frame_bytes as u64).min(plain - offset);
            stored += self.compressor.compress(&source.read(offset, len)?)?.len() as u64;
            sampled += len;
        }
        Ok(plain.saturating_mul(stored) / sampled)
    }

    fn piece_bytes(&self) -> usize {
        FRAMES_PER_PIECE * self.layer.frame_bytes
    }

    /// Writes the temporary file, and returns the checksum of each piece's plain bytes.
    fn write_file(
        &mut self,
        source: &mut Source<'a, F::File>,
        progress: &mut Progress,
    ) -> Result<Vec<u64>, Stop> {
        let (plain, frame_bytes) = (progress.plain_total, self.layer.frame_bytes);
        let (mut checksums, mut sizes) = (Vec::new(), Vec::new());
        // The front has the sizes of all frames, so it is written over these zeros at the end.
        let frames = plain.div_ceil(frame_bytes as u64) as usize;
        let mut pending = vec![0; format::front_len(frames) as usize];
        while progress.plain_done < plain {
            self.ask_to_proceed(*progress)?;
            let len = (self.piece_bytes() as u64).min(plain - progress.plain_done);
            let piece = source.read(progress.plain_done, len)?;
            checksums.push(xxh3(&piece));
            for frame in piece.chunks(frame_bytes) {
                let compressed = self.compressor.compress(frame)?;
                sizes.push(compressed.len() as u32);
                pending.extend(compressed);
            }
            progress.plain_done += len;
            if pending.len() >= self.piece_bytes() {
                progress.stored += self.write(progress.stored, std::mem::take(&mut pending))?;
            }
        }
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let [front, back] = format::encode_ends(id, plain, frame_bytes as u64, &sizes);
        pending.extend(back);
        progress.stored += self.write(progress.stored, pending)?;
        self.write(0, front)?;
        Ok(checksums)
    }

    /// The lock keeps the write out of a folder that is being removed, or has been replaced.
    fn write(&mut self, offset: u64, bytes: Vec<u8>) -> Result<u64, Stop> {
        let (_lock, len) = (self.lock()?, bytes.len() as u64);
        write(self.files, &self.temporary, offset, bytes)?;
        Ok(len)
    }

    /// Reads the temporary file as any reader would, and compares it with what went in.
    fn verify(&mut self, checksums: &[u64], progress: Progress) -> Result<(), Stop> {
        let differs = || io::Error::other("the compressed file does not read back as written");
        let reader = self.layer.open(self.files, &self.temporary)?;
        let mut reader = reader.ok_or_else(differs)?;
        let mut piece = vec![0; self.piece_bytes()];
        for (offset, checksum) in (0..).step_by(piece.len()).zip(checksums) {
            self.ask_to_proceed(progress)?;
            let len = reader.read(offset, &mut piece)?;
            if xxh3(&piece[..len]) != *checksum {
                return Err(differs().into());
            }
        }
        Ok(())
    }
}
