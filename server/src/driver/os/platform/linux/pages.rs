//! The page cache: counting, dropping and writing out its pages, and going around it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use rustix::fs::{Advice, OFlags, fadvise, fcntl_getfl, fcntl_setfl};

/// The number of the system call, on the CPUs of [`HAS_CACHESTAT`].
const CACHESTAT: libc::c_long = 451;
const HAS_CACHESTAT: bool = cfg!(any(
    target_arch = "x86_64",
    target_arch = "aarch64",
    target_arch = "riscv64"
));

/// Has reads and writes of `file` go around the page cache. Returns the flags to restore.
pub(crate) fn bypass_cache(file: &File) -> io::Result<OFlags> {
    let flags = fcntl_getfl(file)?;
    fcntl_setfl(file, flags | OFlags::DIRECT)?;
    Ok(flags)
}

/// Drops the clean pages of `file`.
pub(crate) fn forget_pages(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Whether reads of `file` may fetch more than they ask for.
pub(crate) fn set_read_ahead(file: &File, is_allowed: bool) {
    let advice = if is_allowed {
        Advice::Normal
    } else {
        Advice::Random
    };
    let _ = fadvise(file, 0, None, advice);
}

/// What all programs of the machine have written and no disk has yet.
pub(crate) fn dirty_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes = |name: &str| -> Option<u64> {
        let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
        rest.split_whitespace().next()?.parse().ok()
    };
    Some((kibibytes("Dirty:")? + kibibytes("Writeback:")?) << 10)
}

/// Writes the dirty pages of a range to the disk and waits for them. Makes nothing durable.
#[expect(unsafe_code, reason = "no crate in use wraps this system call")]
pub(crate) fn write_out(file: &File, at: u64, len: u64) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes only integers and touches no memory of the process. The descriptor is
    // that of `file`, which is borrowed and so stays open.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), at as _, len as _, flags) };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// How many pages of a range the page cache has; `None` before Linux 6.5.
#[expect(unsafe_code, reason = "no crate in use wraps this system call")]
pub(crate) fn cached_pages(file: &File, offset: u64, len: u64) -> Option<u64> {
    /// `struct cachestat_range`.
    #[repr(C)]
    struct Range {
        offset: u64,
        len: u64,
    }

    /// `struct cachestat`: pages in the cache, dirty, being written, thrown out, thrown out of
    /// late.
    #[repr(C)]
    #[derive(Default)]
    struct Counts {
        cached: u64,
        others: [u64; 4],
    }

    if !HAS_CACHESTAT {
        return None;
    }
    // A length of zero would mean the rest of the file.
    if len == 0 {
        return Some(0);
    }
    let range = Range { offset, len };
    let mut counts = Counts::default();
    // SAFETY: the call reads one `Range` and writes one `Counts`, both laid out as the system call
    // has them and alive until it returns, when nothing keeps a pointer to them. The descriptor
    // is that of `file`, which is borrowed. No other memory is touched.
    let result = unsafe {
        libc::syscall(
            CACHESTAT,
            file.as_raw_fd(),
            std::ptr::from_ref(&range),
            std::ptr::from_mut(&mut counts),
            0 as libc::c_uint,
        )
    };
    (result == 0).then_some(counts.cached)
}
