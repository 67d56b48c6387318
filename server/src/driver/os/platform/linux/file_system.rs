//! A file system as a whole: one sync for all its files, and blocks that are taken ahead.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    FallocateFlags, FsWord, IFlags, Mode, OFlags, fallocate, fstatfs, ioctl_getflags, syncfs,
};

const BCACHEFS: FsWord = 0xCA45_1A4E;
const BTRFS: FsWord = 0x9123_683E;
const EXT4: FsWord = 0xEF53;
const RAMFS: FsWord = 0x8584_58F6;
pub(super) const TMPFS: FsWord = 0x0102_1994;
const XFS: FsWord = 0x5846_5342;
const ZFS: FsWord = 0x2FC1_2FC1;

/// A file system whose sync reports a failed write, and so can stand for those of its files.
#[derive(Debug)]
pub(crate) struct FileSystem {
    device: u64,
    /// It reports the failures since it was opened, and those that no process had seen by then.
    folder: File,
    /// XFS flushes the cache of its device only for a file, or when its log has work.
    unnamed: Option<File>,
}

impl FileSystem {
    /// That of a folder, if it is ext4 or XFS on Linux 5.17 or later.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
        let folder = File::open(path)
            .ok()
            .filter(|_| reports_failures(&release))?;
        let unnamed = match fstatfs(&folder).ok()?.f_type {
            EXT4 => None,
            XFS => {
                let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
                Some(rustix::fs::open(path, flags, Mode::WUSR).ok()?.into())
            }
            _ => return None,
        };
        Some(Self {
            device: folder.metadata().ok()?.dev(),
            folder,
            unnamed,
        })
    }

    pub(crate) fn device(&self) -> u64 {
        self.device
    }

    /// Makes all that was written to it durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        syncfs(&self.folder)?;
        self.unnamed.as_ref().map_or(Ok(()), File::sync_data)
    }
}

fn reports_failures(release: &str) -> bool {
    let numbers = release.split(|letter: char| !letter.is_ascii_digit());
    let version: Vec<u32> = numbers
        .take(2)
        .map_while(|text| text.parse().ok())
        .collect();
    version[..] >= [5, 17][..]
}

/// A file system that can compress files by itself, but not what a direct write brings or what goes
/// into preallocated blocks. That is Btrfs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnCompression {
    is_mount_option: bool,
}

impl OwnCompression {
    /// Returns that of the file system with this folder.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let folder = File::open(path).ok()?;
        fstatfs(&folder).ok().filter(|it| it.f_type == BTRFS)?;
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let descriptor = text(&format!("/proc/self/fdinfo/{}", folder.as_raw_fd()));
        Some(Self {
            is_mount_option: mount_compresses(&descriptor, &text("/proc/self/mountinfo")),
        })
    }

    /// Whether `file` is compressed, by the mount option or by the attribute that it has inherited
    /// from its folder.
    pub(crate) fn covers(self, file: &File) -> bool {
        /// `FS_NOCOMP_FL`, which `chattr +m` sets.
        const NO_COMPRESSION: IFlags = IFlags::from_bits_retain(0x400);
        let flags = ioctl_getflags(file).unwrap_or(IFlags::empty());
        (self.is_mount_option || flags.contains(IFlags::COMPRESSED))
            && !flags.intersects(IFlags::NOCOW | NO_COMPRESSION)
    }
}

/// Whether the mount that the `fdinfo` of a descriptor names has `compress` or `compress-force`.
fn mount_compresses(fdinfo: &str, mountinfo: &str) -> bool {
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let mut mounts = mountinfo.lines();
    let mount = mounts.find(|line| line.split(' ').next() == id.map(str::trim));
    let options = mount.and_then(|line| line.rsplit(' ').next());
    let mut options = options.unwrap_or_default().split(',');
    options.any(|option| option.starts_with("compress") && !option.ends_with("=no"))
}

/// Makes durable at least what is below `folder` on its device, whichever process wrote it.
pub(crate) fn sync_tree(folder: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(folder)?)?)
}

/// Reserves the first `bytes` of `file`. Its length stays, so readers and copies see no change.
pub(crate) fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)?)
}

/// Makes a file whose content does not matter take `bytes` of the disk. It must be open to append.
/// Its length stays zero, so a copy of the folder does not take the blocks.
pub(crate) fn occupy(file: &File, bytes: u64) -> io::Result<()> {
    preallocate(file, bytes)
}

/// Whether the free space at `path` includes what is written, until the whole file system is
/// synced. The sync of a file is not enough.
pub(crate) fn hides_unsynced(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stats| stats.f_type == BTRFS)
}

/// Whether `path` is on a file system that needs free space to overwrite a file.
pub(crate) fn copies_on_write(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stats| [BCACHEFS, BTRFS, ZFS].contains(&stats.f_type))
}

/// Whether `path` is on a file system that has no disk.
pub(crate) fn is_in_memory(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stats| [TMPFS, RAMFS].contains(&stats.f_type))
}

/// Returns a path that leads to an open folder, wherever that is moved.
pub(crate) fn descriptor_path(folder: &File) -> Option<PathBuf> {
    Some(format!("/proc/self/fd/{}", folder.as_raw_fd()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_of_the_folders_own_mount_count() {
        let mounts = "3 1 0:40 / /a rw - btrfs /dev/a rw,compress-force=zstd:1,subvol=/\n\
                      30 1 0:41 / /compress rw - btrfs /dev/b rw,subvol=/compress\n\
                      31 1 0:42 / /c rw shared:7 - btrfs /dev/c rw,compress=lzo\n";
        let compresses = |id| mount_compresses(&format!("pos:\t0\nmnt_id:\t{id}\n"), mounts);
        assert_eq!([3, 30, 31, 32].map(compresses), [true, false, true, false]);
    }

    #[test]
    fn an_old_or_unknown_kernel_shares_no_sync() {
        let releases = ["5.17.0", "6.1.0-18-amd64\n", "5.15.153.1-wsl", "4.19", ""];
        assert_eq!(
            releases.map(reports_failures),
            [true, true, false, false, false]
        );
    }
}
