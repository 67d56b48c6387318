//! Watches the free space of the data folder, and keeps a reserve for when it runs out.
//!
//! The system calls run on a thread of their own, since a failing disk can block them.

mod job_space;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::{self, RecvTimeoutError};
use rustix::process::{Resource, getrlimit};
use tracing::{debug, info};

pub(crate) use self::job_space::{FreeForJobs, JobSpace, room_for_jobs};
use super::reserve_guard::ReserveGuard;
use crate::driver::os::platform;

/// Allocated blocks that are given back when a write fails, so that metadata and deletions go on.
const RESERVE_FILE: &str = "reserve.space";
const RESERVE_MAX: u64 = 64 << 20;
/// A folder of empty files, which does the same for inodes.
const INODE_RESERVE: &str = "reserve.inodes";
const INODES_RESERVED: u64 = 16;
/// With fewer free inodes the disk counts as full, unless that is a twentieth of all.
const INODES_MIN: u64 = 1024;
const MIN_FREE_DEFAULT_MAX: u64 = 256 << 20;
/// ext4 keeps some blocks from ordinary users. It keeps a fiftieth of all blocks from root too, up
/// to this many bytes.
const EXT4_OWN_MAX: u64 = 16 << 20;
/// Between two checks.
const PERIOD: Duration = Duration::from_secs(1);
/// The disk counts as full for this long after a write failed for lack of space. Quotas and limits
/// on file sizes do not show in the free space.
const FAILURE_COUNTS_FOR: Duration = Duration::from_secs(2);

/// A file system at one moment, in bytes.
#[derive(Debug, Clone, Copy)]
struct Usage {
    free: u64,
    /// What this process can write, which for root includes the blocks that are kept from users.
    writable: u64,
    total: u64,
    /// `None` where files need none.
    inodes: Option<Inodes>,
}

#[derive(Debug, Clone, Copy)]
struct Inodes {
    free: u64,
    total: u64,
}

impl Usage {
    fn of(folder: &Path) -> Option<Self> {
        let stats = rustix::fs::statvfs(folder).ok()?;
        let [free, unused, total] = [stats.f_bavail, stats.f_bfree, stats.f_blocks]
            .map(|blocks| blocks.saturating_mul(stats.f_frsize));
        let for_root = unused.saturating_sub(EXT4_OWN_MAX.min(total / 50));
        Some(Self {
            free,
            writable: if for_root > free && platform::is_host_root() {
                for_root
            } else {
                free
            },
            total,
            inodes: (stats.f_files > 0).then_some(Inodes {
                free: stats.f_favail,
                total: stats.f_files,
            }),
        })
    }

    fn min_free(self, configured: Option<u64>) -> u64 {
        configured.unwrap_or(MIN_FREE_DEFAULT_MAX.min(self.total / 20))
    }

    fn reserve(self) -> u64 {
        RESERVE_MAX.min(self.total / 100)
    }

    fn is_low(self, configured: Option<u64>) -> bool {
        self.free < self.min_free(configured) || self.lacks_inodes()
    }

    /// Also with the reserve given back.
    fn lacks_inodes(self) -> bool {
        let min_free = |total: u64| INODES_MIN.min(total / 20) + INODES_RESERVED + 1;
        self.inodes
            .is_some_and(|inodes| inodes.free <= min_free(inodes.total))
    }

    /// Whether a tenth of the inodes is free.
    fn has_spare_inodes(self) -> bool {
        self.inodes.is_none_or(|it| it.free >= it.total / 10)
    }

    /// What messages may still take. Half of the minimum stays for all other files, and for
    /// backups whose disks are a little fuller. A minimum of 0 turns the check off.
    fn space_for_messages(self, configured: Option<u64>) -> Option<u64> {
        let min_free = self.min_free(configured);
        (min_free > 0).then(|| self.free.saturating_sub(min_free / 2))
    }

    /// With a margin, so that making the reserve never makes the disk full.
    fn fits_reserve(self, configured: Option<u64>) -> bool {
        self.free.saturating_sub(2 * self.reserve()) > self.min_free(configured)
            && !self.lacks_inodes()
    }
}

/// Bytes of the reserve that a node keeps in this folder; no limit if the file system has no size.
pub(crate) fn reserve_bytes(folder: &Path) -> u64 {
    let usage = Usage::of(folder).filter(|usage| usage.total > 0);
    usage.map_or(u64::MAX, Usage::reserve)
}

/// A file system as another writer than the node sees it, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Headroom {
    pub(crate) free: u64,
    pub(crate) total: u64,
    /// The size of a node's reserve.
    pub(crate) reserve: u64,
    /// What a node needs to take messages, and the default minimum once more for those messages.
    pub(crate) for_node: u64,
}

impl Headroom {
    /// `min_free` is `partition.min_free_space`. `None` if the file system does not tell its size.
    pub(crate) fn of(folder: &Path, min_free: Option<u64>) -> Option<Self> {
        let usage = Usage::of(folder).filter(|usage| usage.total > 0)?;
        Some(Self {
            free: usage.free,
            total: usage.total,
            reserve: usage.reserve(),
            for_node: usage
                .min_free(min_free)
                .saturating_add(usage.min_free(None)),
        })
    }
}

/// A boot and the `recover` commands write before anything watches the space.
pub(super) fn release_if_full(folder: &Path) {
    let usage = Usage::of(folder);
    if usage.is_some_and(|usage| usage.free < usage.reserve()) {
        let _ = fs::remove_file(folder.join(RESERVE_FILE));
    }
    release_inodes(folder, usage);
}

fn release_inodes(folder: &Path, usage: Option<Usage>) {
    if usage.is_some_and(Usage::lacks_inodes)
        && fs::remove_dir_all(folder.join(INODE_RESERVE)).is_ok()
    {
        info!("released the reserve of inodes");
    }
}

fn reserve_inodes(folder: &Path) -> io::Result<()> {
    let reserve = folder.join(INODE_RESERVE);
    fs::create_dir_all(&reserve)?;
    (0..INODES_RESERVED).try_for_each(|number| fs::write(reserve.join(number.to_string()), ""))
}

/// The node's end of the watching thread.
#[derive(Debug)]
pub(crate) struct SpaceWatch {
    is_full: Arc<AtomicBool>,
    lacks_inodes: Arc<AtomicBool>,
    has_spare_inodes: Arc<AtomicBool>,
    /// The count of written bytes at which no free space is left.
    written_max: Arc<AtomicU64>,
    guard: Arc<ReserveGuard>,
    jobs: Arc<JobSpace>,
    /// Tells of a failed write; dropping it ends the thread.
    failures: Option<channel::Sender<()>>,
}

impl SpaceWatch {
    /// `min_free` is `partition.min_free_space`.
    ///
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(folder: &Path, min_free: Option<u64>) -> io::Result<Self> {
        let mut watcher = Watcher::new(folder, min_free);
        let guard = Arc::clone(&watcher.guard);
        let jobs = Arc::clone(&watcher.jobs);
        let first = Usage::of(folder);
        let is_low = first.is_some_and(|usage| usage.is_low(min_free));
        if let Some(usage) = first.filter(|_| !folder.join(RESERVE_FILE).exists()) {
            watcher.is_on_reserve = is_low && usage.free < 2 * usage.reserve();
            guard.set_full_at(usage.writable);
            guard.set_released(if is_low { usage.reserve() } else { 0 });
        }
        let is_full = Arc::new(AtomicBool::new(is_low));
        let space_for_messages =
            move |usage: Option<Usage>| usage.and_then(|it| it.space_for_messages(min_free));
        let written_max = Arc::new(AtomicU64::new(
            space_for_messages(first).unwrap_or(u64::MAX),
        ));
        let (failures, failed) = channel::bounded(1);
        let shared = Arc::clone(&is_full);
        let limit = Arc::clone(&written_max);
        let lacks_inodes = Arc::new(AtomicBool::new(first.is_some_and(Usage::lacks_inodes)));
        let shared_inodes = Arc::clone(&lacks_inodes);
        let has_spare_inodes = Arc::new(AtomicBool::new(false));
        let shared_spare = Arc::clone(&has_spare_inodes);
        let folder = folder.to_owned();
        let watch = move || {
            let usage = || Usage::of(&folder);
            let hides_unsynced = platform::hides_unsynced(&folder);
            // The written bytes that the free space accounts for.
            let mut shown = 0;
            loop {
                let found = usage();
                shared_inodes.store(found.is_some_and(Usage::lacks_inodes), Ordering::Relaxed);
                shared_spare.store(found.is_none_or(Usage::has_spare_inodes), Ordering::Relaxed);
                shared.store(watcher.check(Instant::now(), found), Ordering::Relaxed);
                // After the check, which may make the reserve. A write between these two readings
                // counts twice, which is safe.
                let written = watcher.guard.written();
                let is_close = space_for_messages(found.map(|it| watcher.jobs.for_sends(it)))
                    .is_some_and(|space_for_messages| written - shown > space_for_messages / 4);
                if !hides_unsynced || is_close && platform::sync_tree(&folder).is_ok() {
                    shown = written;
                }
                let latest = usage();
                let writable = latest.map_or(u64::MAX, |usage| usage.writable);
                watcher.guard.set_full_at(shown.saturating_add(writable));
                let for_sends = latest.map(|usage| watcher.jobs.for_sends(usage));
                let space_for_messages = space_for_messages(for_sends).unwrap_or(u64::MAX);
                limit.store(shown.saturating_add(space_for_messages), Ordering::Relaxed);
                match failed.recv_timeout(PERIOD) {
                    Ok(()) => watcher.on_failure(Instant::now(), usage()),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        thread::Builder::new()
            .name("space".to_owned())
            .spawn(watch)?;
        Ok(Self {
            is_full,
            lacks_inodes,
            has_spare_inodes,
            written_max,
            guard,
            jobs,
            failures: Some(failures),
        })
    }

    /// Free space is below the minimum, or a write has just failed for lack of it.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub(crate) fn lacks_inodes(&self) -> bool {
        self.lacks_inodes.load(Ordering::Relaxed)
    }

    pub(crate) fn has_spare_inodes(&self) -> bool {
        self.has_spare_inodes.load(Ordering::Relaxed)
    }

    /// Bytes that messages may still take on the disk.
    pub(crate) fn space_for_messages(&self) -> u64 {
        let written = self.guard.written();
        let written_max = self.written_max.load(Ordering::Relaxed);
        written_max.saturating_sub(written)
    }

    /// For the disk threads.
    pub(crate) fn guard(&self) -> &Arc<ReserveGuard> {
        &self.guard
    }

    /// For the compressor.
    pub(crate) fn jobs(&self) -> &Arc<JobSpace> {
        &self.jobs
    }

    /// A write failed for lack of space. Until the thread has measured again, none is left.
    pub(crate) fn record_failure(&self) {
        self.is_full.store(true, Ordering::Relaxed);
        self.written_max.store(0, Ordering::Relaxed);
        if let Some(failures) = &self.failures {
            // If the channel is full, a notification is already pending.
            let _ = failures.try_send(());
        }
    }

    /// Ends the thread.
    pub(crate) fn shut_down(&mut self) {
        self.failures = None;
    }
}

struct Watcher {
    folder: PathBuf,
    min_free: Option<u64>,
    guard: Arc<ReserveGuard>,
    jobs: Arc<JobSpace>,
    last_failure: Option<Instant>,
    /// No more is free than the released reserve gave.
    is_on_reserve: bool,
    /// Making the reserve was tried since it was last released. Where it cannot be made, one
    /// attempt is enough.
    reserve_tried: bool,
}

impl Watcher {
    fn new(folder: &Path, min_free: Option<u64>) -> Self {
        Self {
            folder: folder.to_owned(),
            min_free,
            guard: Arc::default(),
            jobs: Arc::new(JobSpace::new(min_free)),
            last_failure: None,
            is_on_reserve: false,
            reserve_tried: false,
        }
    }

    fn on_failure(&mut self, now: Instant, usage: Option<Usage>) {
        if let Some(usage) = usage.filter(|usage| usage.free < usage.reserve())
            && !std::mem::replace(&mut self.is_on_reserve, true)
        {
            // The last check is from before the disk was filled.
            self.guard.set_full_at(0);
            self.guard.set_released(usage.reserve());
        }
        self.last_failure = Some(now);
        self.reserve_tried = false;
        release_inodes(&self.folder, usage);
        if fs::remove_file(self.folder.join(RESERVE_FILE)).is_ok() {
            info!("released the reserve of disk space");
        }
    }

    /// True while the disk is full; otherwise makes the reserve if it is missing.
    fn check(&mut self, now: Instant, usage: Option<Usage>) -> bool {
        // More is free than the reserve gave: the operator has made space.
        if usage.is_none_or(|usage| usage.free >= 2 * usage.reserve()) {
            self.is_on_reserve = false;
        }
        // Until then, writes that have waited would take all that the operator has freed.
        if usage.is_none_or(|usage| usage.fits_reserve(self.min_free)) {
            self.guard.set_released(0);
        }
        let has_failed = self
            .last_failure
            .is_some_and(|at| now < at + FAILURE_COUNTS_FOR);
        if has_failed || self.is_on_reserve {
            return true;
        }
        let Some(usage) = usage else {
            return false;
        };
        if !self.reserve_tried && usage.fits_reserve(self.min_free) {
            self.reserve_tried = true;
            let path = self.folder.join(RESERVE_FILE);
            if let Err(error) = allocate(&path, usage.reserve()) {
                debug!(%error, "no reserve of disk space can be kept");
                let _ = fs::remove_file(path);
            }
            if let Some(Err(error)) = usage.inodes.map(|_| reserve_inodes(&self.folder)) {
                debug!(%error, "no reserve of inodes can be kept");
            }
        }
        self.jobs.for_sends(usage).is_low(self.min_free)
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    // Exceeding the limit raises SIGXFSZ.
    let limit = getrlimit(Resource::Fsize).current;
    if limit.is_some_and(|limit| limit < bytes) {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let file = File::options().create(true).append(true).open(path)?;
    platform::occupy(&file, bytes)
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskPath;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_limits_scale_down_with_a_small_file_system() {
        let usage = |free, total| Usage {
            free: free * MIB,
            writable: free * MIB,
            total: total * MIB,
            inodes: None,
        };
        assert!(usage(255, 100_000).is_low(None) && !usage(256, 100_000).is_low(None));
        assert!(usage(4, 100).is_low(None) && !usage(5, 100).is_low(None));
        assert!(usage(50, 100).is_low(Some(60 * MIB)));
        assert!(!usage(0, 100).is_low(Some(0)));
        assert_eq!(
            usage(50, 100).space_for_messages(Some(20 * MIB)),
            Some(40 * MIB)
        );
        assert_eq!(usage(50, 100).space_for_messages(Some(0)), None);
        assert_eq!(usage(0, 100).reserve(), MIB);
        assert_eq!(usage(0, 100_000).reserve(), 64 * MIB);
        assert!(!usage(7, 100).fits_reserve(None) && usage(8, 100).fits_reserve(None));
    }

    /// A file system of 100 MiB, whose reserve is 1 MiB.
    fn with_free(free: u64) -> Option<Usage> {
        let total = 100 * MIB;
        Some(Usage {
            free,
            writable: free,
            total,
            inodes: None,
        })
    }

    #[test]
    fn a_failed_write_releases_the_reserve_and_counts_for_a_while() {
        let folder = tempfile::tempdir().unwrap();
        let reserve = folder.path().join(RESERVE_FILE);
        let mut watcher = Watcher::new(folder.path(), Some(0));
        let start = Instant::now();
        let plenty = with_free(50 * MIB);
        assert!(!watcher.check(start, plenty));
        // Not every file system can allocate ahead.
        let can_reserve = reserve.exists();
        fs::write(&reserve, "").unwrap();
        watcher.on_failure(start, plenty);
        assert!(watcher.check(start + FAILURE_COUNTS_FOR / 2, plenty));
        assert!(!reserve.exists());
        assert!(!watcher.check(start + FAILURE_COUNTS_FOR, plenty));
        assert_eq!(reserve.exists(), can_reserve);
    }

    #[test]
    fn a_released_reserve_is_guarded_until_there_is_space_to_make_it_again() {
        let folder = tempfile::tempdir().unwrap();
        let mut watcher = Watcher::new(folder.path(), Some(0));
        let guard = Arc::clone(&watcher.guard);
        let segment = DiskPath::new("streams/0/topics/0/partitions/0/0.log").unwrap();
        let is_guarded = || guard.admit(&segment, false, || 100 * MIB).is_err();
        let start = Instant::now();
        watcher.on_failure(start, with_free(0));
        for (free, is_full, has_guard) in [(1, true, true), (2, false, true), (3, false, false)] {
            let usage = with_free(free * MIB);
            assert_eq!(watcher.check(start + FAILURE_COUNTS_FOR, usage), is_full);
            assert_eq!(is_guarded(), has_guard);
        }
    }

    #[test]
    fn a_node_that_starts_below_the_minimum_is_full_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let watch = SpaceWatch::start(folder.path(), Some(u64::MAX)).unwrap();
        assert!(watch.is_full());
    }
}
