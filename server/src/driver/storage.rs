//! The data folder: disk requests executed on files.

pub(crate) mod boot_folder;
pub(crate) mod clearing;
pub(crate) mod compression;
pub(crate) mod file_disk;
