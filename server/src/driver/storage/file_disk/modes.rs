//! Keeps the other users of the host out of the data folder, which has all messages and password
//! hashes. The umask applies on top of each mode.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use crate::core::file_kinds;

/// The mode of a new data folder.
pub(crate) const ROOT: u32 = 0o700;
/// The mode of the folders in it. The group gets in only where an operator has opened the root.
pub(crate) const DATA: u32 = 0o770;
/// The mode of folders without data, which a log shipper may have to enter.
pub(crate) const ORDINARY: u32 = 0o777;

const OTHERS: u32 = 0o007;
/// Marks a folder that many users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Takes the rights of other users from a data folder. The folders with data in it are closed too,
/// because the root may be a volume that the node does not own, and they may be links.
pub(super) fn close_to_others(root: &Path) {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let has_data = |name: &str| name != file_kinds::LOGS && file_kinds::is_own_folder(name);
    let folders = entries.filter(|entry| entry.file_name().to_str().is_some_and(has_data));
    folders.for_each(|entry| close(&entry.path()));
    if root.parent().is_some() {
        close(root);
    }
}

fn close(folder: &Path) {
    let Ok(found) = fs::metadata(folder) else {
        return;
    };
    let is_own = found.uid() == rustix::process::geteuid().as_raw();
    if is_own && found.mode() & STICKY == 0 && found.mode() & OTHERS != 0 {
        // Some file systems have no modes.
        let _ = fs::set_permissions(folder, Permissions::from_mode(found.mode() & !OTHERS));
    }
}
