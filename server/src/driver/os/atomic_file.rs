//! Replaces a small file so that a reader sees either all of the old content or all of the new.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// The mode of a file that only its owner may read.
pub(crate) const PRIVATE: u32 = 0o600;
/// The mode of a file whose readers the umask decides.
pub(crate) const ORDINARY: u32 = 0o666;

/// Writes `PATH.tmp`, passes it to `finish`, and renames it to `path`. The name is fixed, so that a
/// crash leaves nothing that the table of file kinds does not know.
///
/// To survive a power cut, `finish` must sync the file, and the caller must then sync its folder.
pub(crate) fn replace(
    path: &Path,
    bytes: &[u8],
    mode: u32,
    finish: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    // A file that a killed process has left would keep its mode and its owner.
    let _ = fs::remove_file(&temporary);
    let mut options = File::options();
    options.write(true).create_new(true).mode(mode);
    let mut file = options.open(&temporary)?;
    file.write_all(bytes)
        .and_then(|()| finish(&file))
        .and_then(|()| fs::rename(&temporary, path))
        // Half of a file would keep the volume full.
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_leftover_lends_no_mode_and_a_failure_leaves_only_the_old_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.b");
        fs::write(folder.path().join("a.b.tmp"), "left over").unwrap();
        replace(&path, b"old", PRIVATE, |_| Ok(())).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);

        let full = |_: &File| Err(io::ErrorKind::StorageFull.into());
        assert!(replace(&path, b"new", PRIVATE, full).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
