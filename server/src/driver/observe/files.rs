//! Log files: one that grows, closed at a size or an age, and removed when they are too many or too
//! old (`[logging]` of chapter 09 section 5.14).
//!
//! ```text
//!   logs/iggy-server.log                 being written
//!   logs/iggy-server.log.00017612345678  closed, by the milliseconds since 1970 of that moment
//! ```
//!
//! An operator may delete, move or truncate any of them while the node runs. Files with other
//! names, such as logrotate's archives, are neither counted nor removed.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, BufRead as _, Seek as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tracing_subscriber::fmt::MakeWriter;

use crate::config::Logging;
use crate::driver::storage::file_disk::space::Headroom;
use crate::driver::storage::file_disk::{create_durably, modes};

/// The file being written.
const NAME: &str = "iggy-server.log";
/// The length of the number in the name of a closed file.
const CLOSED_DIGITS: usize = 14;
/// Age at which a file is closed, unless sizes are unlimited.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// The default of `logging.max_total_size`. It is recognized by its value, because many
/// configuration files spell out every default.
const TOTAL_DEFAULT: u64 = 4_000_000_000;
/// With that default, the files take at most one part in so many of their file system.
const VOLUME_PARTS: u64 = 20;
/// A file takes at most one part in so many of the total, so that removing it leaves most lines.
const TOTAL_PARTS: u64 = 4;

/// Where log files go and when they end.
#[derive(Debug, Clone)]
pub(crate) struct LogFiles {
    data: PathBuf,
    folder: PathBuf,
    file_bytes_max: u64,
    total_bytes_max: u64,
    check_interval: Duration,
    retention: Duration,
    /// `partition.min_free_space`.
    min_free: Option<u64>,
}

impl LogFiles {
    /// Reads the settings from the configuration. Returns `None` if log files are off.
    pub(crate) fn of(section: &Logging, data: &Path) -> Option<Self> {
        section.file_enabled.then(|| Self {
            data: data.to_owned(),
            folder: data.join(&section.path),
            file_bytes_max: section.max_file_size.0,
            total_bytes_max: section.max_total_size.0,
            check_interval: section.rotation_check_interval.0,
            retention: section.retention.0,
            min_free: None,
        })
    }

    /// Sets the free space that the node needs, so that the files are named before it runs out.
    pub(crate) fn with_min_free(self, min_free: Option<u64>) -> Self {
        Self { min_free, ..self }
    }

    /// The file being written of a data folder.
    pub(crate) fn current(section: &Logging, data: &Path) -> Option<PathBuf> {
        Self::of(section, data).map(|files| files.folder.join(NAME))
    }

    /// Opens the folder and the file.
    ///
    /// # Errors
    /// One sentence that names the folder.
    pub(crate) fn open(self) -> Result<Writer, String> {
        let folder = self.folder.display().to_string();
        let failed = |error: io::Error| {
            format!("configuration key logging.path: {folder} cannot be written: {error}")
        };
        create_durably(&self.folder, modes::ORDINARY).map_err(failed)?;
        let now = SystemTime::now();
        let mut state = State {
            current: None,
            failure: None,
            notice: None,
            opened: now,
            checked: now,
            closed_millis: 0,
            closed_bytes: 0,
            removed: 0,
            is_sweep_stuck: false,
            folder_changed: None,
            volume: Headroom::of(&self.folder, self.min_free),
            files: self,
        };
        state.follow_name(now).map_err(failed)?;
        Ok(Writer(Arc::new(Mutex::new(state))))
    }

    /// The limit of all files on a file system of `volume` bytes; `None` for no limit.
    fn total_max(&self, volume: Option<u64>) -> Option<u64> {
        match (self.total_bytes_max, volume) {
            (0, _) => None,
            (TOTAL_DEFAULT, Some(volume)) => Some(TOTAL_DEFAULT.min(volume / VOLUME_PARTS)),
            (configured, _) => Some(configured),
        }
    }

    /// The limit of one file; `None` for no limit.
    fn file_max(&self, total_max: Option<u64>) -> Option<u64> {
        let configured = (self.file_bytes_max > 0).then_some(self.file_bytes_max);
        let part = total_max.map(|total| total / TOTAL_PARTS);
        configured.into_iter().chain(part).min()
    }
}

/// The file being written.
#[derive(Debug)]
struct Current {
    file: File,
    /// Its device and inode.
    id: (u64, u64),
    size: u64,
}

impl Current {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let found = file.metadata()?;
        Ok(Self {
            file,
            id: id_of(&found),
            size: found.len(),
        })
    }
}

fn id_of(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Whether the node gives this name to a closed file. The number begins with 0 until the year 2286,
/// unlike a date and time that logrotate appends.
fn is_closed_name(name: &OsStr) -> bool {
    let suffix = name.to_str().and_then(|it| it.strip_prefix(NAME));
    suffix
        .and_then(|it| it.strip_prefix('.'))
        .is_some_and(|number| {
            let is_number = number.bytes().all(|it| it.is_ascii_digit());
            is_number && number.len() == CLOSED_DIGITS && number.starts_with('0')
        })
}

/// Shortens a file to its last whole lines within `len` bytes. It works in place, because the
/// disk may be full.
fn keep_end(path: &Path, len: u64) -> io::Result<()> {
    let mut end = io::BufReader::new(File::open(path)?);
    end.seek(io::SeekFrom::End(-i64::try_from(len).unwrap_or(i64::MAX)))?;
    end.skip_until(b'\n')?;
    let mut file = OpenOptions::new().write(true).open(path)?;
    let mut kept = 0;
    // `io::copy` may use a system call that refuses overlapping ranges of one file.
    while let piece @ [_, ..] = end.fill_buf()? {
        let count = piece.len();
        file.write_all(piece)?;
        end.consume(count);
        kept += count as u64;
    }
    file.set_len(kept)
}

/// The disk space of the log files at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogSpace {
    pub(crate) bytes: u64,
    pub(crate) bytes_max: Option<u64>,
    /// Files that were removed to stay within `bytes_max`, since the start.
    pub(crate) removed: u64,
    /// A sentence that names the files, while they take space that their file system lacks.
    pub(crate) shortage: Option<String>,
    /// A sentence that names the file and the error, while no file can be opened.
    pub(crate) failure: Option<String>,
}

/// Where log lines are written to.
#[derive(Debug, Clone)]
pub(crate) struct Writer(Arc<Mutex<State>>);

impl Writer {
    /// Does what must not wait for the next line: a deleted file keeps its space while it is open.
    pub(super) fn maintain(&self) -> LogSpace {
        self.0.lock().maintain(SystemTime::now())
    }

    /// Returns what the log should say about its own files. The writer cannot log, because the line
    /// would come back to it.
    pub(super) fn take_notice(&self) -> Option<String> {
        self.0.lock().notice.take()
    }
}

#[derive(Debug)]
struct State {
    files: LogFiles,
    /// `None` while no file can be opened.
    current: Option<Current>,
    /// Why no file can be opened.
    failure: Option<String>,
    notice: Option<String>,
    opened: SystemTime,
    checked: SystemTime,
    /// The number in the name of the file that was closed last.
    closed_millis: u128,
    /// The size of the closed files at the last sweep.
    closed_bytes: u64,
    removed: u64,
    /// The last sweep could not get below the limit, so lines do not ask for another.
    is_sweep_stuck: bool,
    /// The modification time of the folder before the last sweep of [`Self::maintain`].
    folder_changed: Option<SystemTime>,
    volume: Option<Headroom>,
}

impl State {
    fn size(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.size)
    }

    fn bytes(&self) -> u64 {
        self.closed_bytes + self.size()
    }

    fn total_max(&self) -> Option<u64> {
        self.files
            .total_max(self.volume.as_ref().map(|volume| volume.total))
    }

    fn exceeds_total(&self, more: u64) -> bool {
        self.total_max()
            .is_some_and(|max| self.bytes() + more > max)
    }

    fn is_check_due(&self, now: SystemTime) -> bool {
        now.duration_since(self.checked).unwrap_or_default() >= self.files.check_interval
    }

    fn write(&mut self, line: &[u8], now: SystemTime) -> io::Result<()> {
        let length = line.len() as u64;
        // For each line, so that none goes into a deleted file.
        self.follow_name(now)?;
        let file_max = self.files.file_max(self.total_max());
        let is_full = file_max.is_some_and(|max| self.size() + length > max);
        let age = now.duration_since(self.opened).unwrap_or_default();
        let is_old = self.files.file_bytes_max > 0 && age >= AGE_MAX;
        if self.size() > 0 && (is_full || is_old) {
            self.close(now)?;
        }
        if self.is_check_due(now) || self.exceeds_total(length) && !self.is_sweep_stuck {
            self.sweep(now, length);
        }
        let current = self.current.as_mut().ok_or(io::ErrorKind::NotFound)?;
        current.file.write_all(line)?;
        current.size += length;
        Ok(())
    }

    /// Opens the file anew if its name no longer leads to the open one.
    fn follow_name(&mut self, now: SystemTime) -> io::Result<()> {
        let path = self.files.folder.join(NAME);
        if let Some(current) = &mut self.current {
            match fs::metadata(&path) {
                Ok(found) if id_of(&found) == current.id => {
                    current.size = found.len();
                    return Ok(());
                }
                // The open file may still be the right one, and no other could be opened.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(()),
                _ => {}
            }
        }
        // Closing comes first: the new file may need the old one's space or descriptor.
        self.current = None;
        let opened = self.open_current(&path, now);
        let describe = |error| format!("the log file {} cannot be opened: {error}", path.display());
        self.failure = opened.as_ref().err().map(describe);
        self.current = Some(opened?);
        self.opened = now;
        self.sweep(now, 0);
        Ok(())
    }

    fn open_current(&mut self, path: &Path, now: SystemTime) -> io::Result<Current> {
        // A data folder that was moved or deleted must not come back.
        if self.files.data.is_dir() {
            fs::create_dir_all(&self.files.folder)?;
        }
        let error = match Current::open(path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => error,
            opened => return opened,
        };
        // Root has created the file, perhaps through logrotate. Renaming it loses no line, and
        // takes only the right to the folder.
        let is_file = path.symlink_metadata().is_ok_and(|it| it.is_file());
        let Some(closed) = is_file.then(|| self.rename_to_closed(now)).flatten() else {
            return Err(error);
        };
        self.notice = Some(format!(
            "the log file {} could not be opened: {error}; the node has renamed it to {}",
            path.display(),
            closed.display()
        ));
        Current::open(path)
    }

    /// Gives the current file the name of a closed one, and returns that path if it succeeds.
    fn rename_to_closed(&mut self, now: SystemTime) -> Option<PathBuf> {
        let since_1970 = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        // Small files can fill within one millisecond, and must not replace each other.
        let millis = since_1970.as_millis().max(self.closed_millis + 1);
        let closed = self
            .files
            .folder
            .join(format!("{NAME}.{millis:0CLOSED_DIGITS$}"));
        fs::rename(self.files.folder.join(NAME), &closed).ok()?;
        self.closed_millis = millis;
        Some(closed)
    }

    /// Begins a new file. If the old one cannot be renamed it goes on: a long file is better than
    /// none.
    fn close(&mut self, now: SystemTime) -> io::Result<()> {
        self.opened = now;
        // A file that grew under a higher limit would be removed at once, with the newest lines.
        let size = self.size();
        let total_max = self.total_max();
        if let Some(total) = total_max.filter(|total| size > total - total / TOTAL_PARTS) {
            let _ = keep_end(&self.files.folder.join(NAME), total / 2);
        }
        self.rename_to_closed(now);
        self.follow_name(now)
    }

    /// Removes closed files that are too old, and the oldest until `more` bytes fit the limit.
    fn sweep(&mut self, now: SystemTime, more: u64) {
        self.checked = now;
        let entries = fs::read_dir(&self.files.folder).into_iter().flatten();
        let mut closed: Vec<_> = entries
            .flatten()
            .filter(|entry| is_closed_name(&entry.file_name()))
            .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
            .collect();
        closed.sort_by(|(one, _), (other, _)| one.cmp(other));
        self.closed_bytes = closed.iter().map(|(_, file)| file.len()).sum();
        for (path, file) in closed {
            let age = file
                .modified()
                .map(|at| now.duration_since(at).unwrap_or_default());
            let is_old = age.is_ok_and(|age| age > self.files.retention);
            if (is_old || self.exceeds_total(more)) && fs::remove_file(&path).is_ok() {
                self.closed_bytes -= file.len();
                self.removed += u64::from(!is_old);
            }
        }
        self.is_sweep_stuck = self.exceeds_total(more);
    }

    fn maintain(&mut self, now: SystemTime) -> LogSpace {
        // The next line tries again, and counts as dropped if it fails too.
        let _ = self.follow_name(now);
        // The file system may have been resized.
        self.volume = Headroom::of(&self.files.folder, self.files.min_free).or(self.volume);
        let changed = fs::metadata(&self.files.folder).and_then(|folder| folder.modified());
        let changed = changed.ok();
        let has_changed = std::mem::replace(&mut self.folder_changed, changed) != changed;
        if has_changed || self.is_check_due(now) || self.exceeds_total(0) || self.is_short() {
            self.sweep(now, 0);
        }
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let describe = |volume: Headroom| {
            format!(
                "the log files in {} take {:.1} MiB, and their file system has {:.1} MiB free",
                self.files.folder.display(),
                mebibytes(self.bytes()),
                mebibytes(volume.free),
            )
        };
        LogSpace {
            bytes: self.bytes(),
            bytes_max: self.total_max(),
            removed: self.removed,
            shortage: self.volume.filter(|_| self.is_short()).map(describe),
            failure: self.failure.clone(),
        }
    }

    /// Whether the file system is running out of space, and deleting the files would help. Files
    /// smaller than the node's reserve are not worth an operator's time.
    fn is_short(&self) -> bool {
        let bytes = self.bytes();
        self.volume
            .is_some_and(|it| bytes >= it.reserve && it.free < bytes.max(it.for_node))
    }
}

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().write(line, SystemTime::now())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Writer {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(folder: &Path, file: u64, total: u64) -> LogFiles {
        LogFiles {
            data: folder.to_owned(),
            folder: folder.join("logs"),
            file_bytes_max: file,
            total_bytes_max: total,
            check_interval: Duration::from_secs(1),
            retention: Duration::from_secs(60),
            min_free: None,
        }
    }

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder.join("logs")).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn files_end_at_their_size_and_the_oldest_go() {
        let folder = tempfile::tempdir().unwrap();
        let writer = files(folder.path(), 100, 250).open().unwrap();
        let start = SystemTime::now();
        for second in 0..20 {
            let now = start + Duration::from_secs(second);
            writer.0.lock().write(&[b'x'; 60], now).unwrap();
        }
        let names = names(folder.path());
        assert_eq!(names[0], NAME);
        assert_eq!(names.len(), 4, "four of 60 bytes stay below 250: {names:?}");
    }

    #[test]
    fn the_total_holds_after_each_line_and_the_newest_lines_stay() {
        for file_max in [0, 100, 1_000] {
            let folder = tempfile::tempdir().unwrap();
            let writer = files(folder.path(), file_max, 1_000).open().unwrap();
            let now = SystemTime::now();
            let mut written = String::new();
            for number in 0..300 {
                let line = format!("{number:09}\n");
                writer.0.lock().write(line.as_bytes(), now).unwrap();
                written += &line;
                let mut names = names(folder.path());
                names.rotate_left(1);
                let read = |name| fs::read_to_string(folder.path().join("logs").join(name));
                let kept: String = names.into_iter().map(|it| read(it).unwrap()).collect();
                assert!(written.ends_with(&kept), "{kept}");
                assert!((written.len().min(750)..=1_000).contains(&kept.len()));
            }
        }
    }

    #[test]
    fn a_file_from_before_a_lower_limit_keeps_its_newest_lines() {
        let folder = tempfile::tempdir().unwrap();
        let lines = |range: std::ops::Range<u32>| range.map(|it| format!("{it:09}\n"));
        let mut writer = files(folder.path(), 0, 0).open().unwrap();
        lines(0..300).for_each(|line| writer.write_all(line.as_bytes()).unwrap());
        let mut writer = files(folder.path(), 0, 1_000).open().unwrap();
        writer.write_all(b"new\n").unwrap();
        let closed = folder.path().join("logs").join(&names(folder.path())[1]);
        let expected: String = lines(251..300).collect();
        assert_eq!(fs::read_to_string(closed).unwrap(), expected);
    }

    #[test]
    fn only_the_default_total_follows_the_volume() {
        const GB: u64 = 1_000_000_000;
        for (configured, volume, expected) in [
            (4 * GB, Some(10 * GB), Some(GB / 2)),
            (4 * GB, Some(1_000 * GB), Some(4 * GB)),
            (4 * GB, None, Some(4 * GB)),
            (3 * GB, Some(10 * GB), Some(3 * GB)),
            (0, Some(10 * GB), None),
        ] {
            let files = files(Path::new(""), 0, configured);
            assert_eq!(files.total_max(volume), expected, "{configured} {volume:?}");
        }
    }

    #[test]
    fn a_deleted_data_folder_is_not_made_again() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let mut writer = files(&data, 0, 0).open().unwrap();
        fs::remove_dir_all(&data).unwrap();
        assert!(writer.write(b"lost\n").is_err() && !data.exists());
        fs::create_dir(&data).unwrap();
        writer.write_all(b"kept\n").unwrap();
        assert_eq!(fs::read(data.join("logs").join(NAME)).unwrap(), b"kept\n");
    }

    #[test]
    fn old_files_go_and_an_hour_ends_one() {
        let folder = tempfile::tempdir().unwrap();
        let writer = files(folder.path(), 1 << 20, 0).open().unwrap();
        let start = SystemTime::now();
        writer.0.lock().write(b"one\n", start).unwrap();
        writer.0.lock().write(b"two\n", start + AGE_MAX).unwrap();
        // The closed one was written to just now, so it is not old by its own time stamp until a
        // later check.
        assert_eq!(
            names(folder.path()).len(),
            1,
            "closed an hour after it was written"
        );
        let text = fs::read_to_string(folder.path().join("logs").join(NAME)).unwrap();
        assert_eq!(text, "two\n");
    }

    #[test]
    fn without_a_limit_a_file_never_ends() {
        let folder = tempfile::tempdir().unwrap();
        let writer = files(folder.path(), 0, 0).open().unwrap();
        for hour in 0..5 {
            let now = SystemTime::now() + AGE_MAX * hour;
            writer.0.lock().write(&[b'x'; 600], now).unwrap();
        }
        assert_eq!(names(folder.path()), [NAME]);
    }
}
