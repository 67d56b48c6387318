//! The data folder: disk requests executed on files, and the files that steer the next start.

pub(crate) mod file_disk;
pub(crate) mod force_lead;
pub(crate) mod markers;
pub(crate) mod redo_damage;
