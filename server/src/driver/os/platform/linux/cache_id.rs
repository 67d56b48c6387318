//! Telling a process that was killed from a machine that lost power.
//!
//! Writes that were not synced outlive the process in the page cache. They do not outlive a boot of
//! the machine or a new mount of the file system, and a copy of the folder may lack them.
//!
//! The cache belongs to the mounted file system, which all its bind mounts and all mount namespaces
//! share. The mount id differs in each of those, so it serves only where nothing better is known.
//! Any uncertainty gives another number, which costs an offset jump and never a message.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};

use super::file_system::TMPFS;

/// A mount id that is never used again (Linux 6.8); older kernels give the ordinary one.
const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// A number that stays the same while `lock` is the same file, in the same boot, on a file
/// system that has stayed mounted; 0 where the operating system does not tell.
pub(crate) fn cache_id(lock: &File) -> u64 {
    let wanted = StatxFlags::INO | StatxFlags::BTIME | StatxFlags::MNT_ID | MNT_ID_UNIQUE;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let (Ok(boot), Ok(file)) = (boot, statx(lock, "", AtFlags::EMPTY_PATH, wanted)) else {
        return 0;
    };
    let (device, born) = ((file.stx_dev_major, file.stx_dev_minor), file.stx_btime);
    let has_birth = file.stx_mask & StatxFlags::BTIME.bits() != 0;
    let mount = match instance(Path::new("/sys"), device) {
        Some(instance) => format!("instance {instance}"),
        // Its files end with it, so the same file is on the same instance.
        None if has_birth && fstatfs(lock).is_ok_and(|it| it.f_type == TMPFS) => {
            "memory".to_owned()
        }
        None => file.stx_mnt_id.to_string(),
    };
    let (inode, seconds, nanos) = (file.stx_ino, born.tv_sec, born.tv_nsec);
    // With a mount id this is the text of earlier releases, whose numbers are on disk.
    let identity = format!("{boot} ({device:?}, {mount}, {inode}, {seconds}, {nanos})");
    biplane_wire::xxh3(identity.as_bytes())
}

/// Names the present mount of the file system on a block device. The drivers of ext4 and XFS
/// make a directory in sysfs at the first mount and remove it after the last unmount, and sysfs
/// does not use an inode number again.
fn instance(sys: &Path, (major, minor): (u32, u32)) -> Option<u64> {
    let device = fs::read_link(sys.join(format!("dev/block/{major}:{minor}"))).ok()?;
    let name = device.file_name()?;
    let directory = |driver| fs::metadata(sys.join(driver).join(name)).ok();
    let found = ["fs/ext4", "fs/xfs"].into_iter().find_map(directory)?;
    Some(found.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_is_mounted_again_is_another_instance() {
        let root = tempfile::tempdir().unwrap();
        let (sys, device) = (root.path(), (8, 1));
        fs::create_dir_all(sys.join("dev/block")).unwrap();
        std::os::unix::fs::symlink("../../block/sda/sda1", sys.join("dev/block/8:1")).unwrap();
        let mounted = sys.join("fs/xfs/sda1");
        fs::create_dir_all(&mounted).unwrap();
        let first = instance(sys, device).unwrap();
        assert_eq!(instance(sys, device), Some(first));
        assert_eq!(instance(sys, (8, 2)), None);
        // Moved, so that its inode number stays taken as it would in sysfs.
        fs::rename(&mounted, sys.join("unmounted")).unwrap();
        assert_eq!(instance(sys, device), None);
        fs::create_dir(&mounted).unwrap();
        assert_ne!(instance(sys, device).unwrap(), first);
    }

    #[test]
    fn a_copy_of_the_lock_file_has_another_cache() {
        let folder = tempfile::tempdir().unwrap();
        let id = |name| cache_id(&File::create(folder.path().join(name)).unwrap());
        assert_eq!(id("lock"), id("lock"));
        assert_ne!(id("lock"), id("copy"));
    }
}
