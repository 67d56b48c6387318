//! Telling a process that was killed from a machine that lost power.
//!
//! Writes that were not synced outlive the process in the page cache. They do not outlive a boot of
//! the machine or a new mount of the file system, and a copy of the folder may lack them.

use std::fs::File;

/// A number that stays the same while `lock` is the same file on the same mount in the same boot;
/// 0 where the operating system does not tell.
#[cfg(target_os = "linux")]
pub(super) fn of(lock: &File) -> u64 {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    /// A mount id that is never used again (Linux 6.8); older kernels give the ordinary one.
    const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);
    let wanted = StatxFlags::INO | StatxFlags::BTIME | StatxFlags::MNT_ID | MNT_ID_UNIQUE;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let (Ok(boot), Ok(file)) = (boot, statx(lock, "", AtFlags::EMPTY_PATH, wanted)) else {
        return 0;
    };
    let (device, born) = ((file.stx_dev_major, file.stx_dev_minor), file.stx_btime);
    let identity = (
        device,
        file.stx_mnt_id,
        file.stx_ino,
        born.tv_sec,
        born.tv_nsec,
    );
    biplane_wire::xxh3(format!("{boot} {identity:?}").as_bytes())
}

#[cfg(not(target_os = "linux"))]
pub(super) fn of(_lock: &File) -> u64 {
    0
}
