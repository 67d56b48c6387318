//! Removes a partition's folder, which an operator may have put on another disk with a mount point
//! or a symbolic link.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

use crate::core::file_kinds::FileKind;

/// Removes a folder with its content. A folder that has to stay is made durable with `sync`.
pub(crate) fn run(folder: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if fs::symlink_metadata(folder)?.is_symlink() {
        // The target may have other files too. The link goes last, so that a start after a crash
        // still finds the target.
        if folder.is_dir() {
            remove_entries(folder, is_of_partition)?;
            sync(folder)?;
        }
        return fs::remove_file(folder);
    }
    match fs::remove_dir(folder) {
        Ok(()) => Ok(()),
        // This is a mount point, and `lost+found` belongs to its file system.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            remove_entries(folder, |name| name != "lost+found")?;
            sync(folder)
        }
        Err(_) => fs::remove_dir_all(folder),
    }
}

fn remove_entries(folder: &Path, is_chosen: impl Fn(&OsStr) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !is_chosen(&entry.file_name()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Whether a partition writes an entry with this name into its folder.
fn is_of_partition(name: &OsStr) -> bool {
    let Some(name) = name.to_str() else {
        return false;
    };
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let stem = name.split('.').next().unwrap_or(name);
    let is_of_segment = stem.len() == 20 && is_number(stem);
    let is_prepare_log = name.strip_prefix("prepares-").is_some_and(is_number);
    let name = name.trim_end_matches(".tmp").trim_end_matches(".draft");
    // Some patterns of the table are too wide here: `P/*.log` matches any program's log.
    let is_ambiguous = [".log", ".index", ".staging", ".fenced", ".tmp", ".zst"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let kind = FileKind::of(&format!("streams/0/topics/0/partitions/0/{name}"));
    is_of_segment
        || is_prepare_log
        || matches!(name, "offsets" | "notes.staging")
        || kind.is_some() && !is_ambiguous
}
