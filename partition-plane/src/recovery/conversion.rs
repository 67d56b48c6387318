//! Finds out whether a folder was converted to `persisted`, and completes a conversion that a
//! restart has interrupted.
//!
//! The folder decides, because the topic's options change only after the last node has converted,
//! and a restarted node may apply that change late.

use biplane_journal::{DirEntry, DiskError, DiskView};
use biplane_vsr::mutated;
use biplane_wire::View;

use super::{Folder, Recovered, prepare_log, scan};
use crate::config::conversion::{ConversionRecord, LogState};
use crate::config::spec::{ConversionStage, GroupSpec};
use crate::format::checkpoint::{CHECKPOINTS_FILE, Checkpoint};
use crate::format::conversion::{FILE_BYTES, FILE_NAME};
use crate::format::paths::Paths;
use crate::format::removal;

/// What a folder says about its conversion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FoundConversion {
    #[default]
    None,
    Intact(ConversionRecord),
    /// The folder is converted, and its file `durability` is damaged or missing.
    Damaged,
}

impl FoundConversion {
    pub(super) fn read(
        spec: &GroupSpec,
        paths: &Paths,
        disk: &dyn DiskView,
    ) -> Result<Self, DiskError> {
        let is_wanted = spec.conversion != ConversionStage::NotWanted;
        if !is_wanted && spec.options.needs_prepare_log() || mutated!(OptionsDecideDurability) {
            return Ok(Self::None);
        }
        let path = paths.file(FILE_NAME);
        if disk.len(&path)?.is_some() {
            let bytes = scan::read(disk, &path, 0, FILE_BYTES)?;
            let record = ConversionRecord::decode(&bytes, spec.created_revision);
            return Ok(record.map_or(Self::Damaged, Self::Intact));
        }
        // A restore writes no such file for a topic whose conversion has finished.
        let is_missing = spec.conversion == ConversionStage::Running
            && disk.len(&prepare_log::path(paths, spec))?.is_some()
            && disk.len(&paths.checkpoints())?.is_none();
        Ok(if is_missing {
            Self::Damaged
        } else {
            Self::None
        })
    }

    pub(crate) fn record(self) -> Option<ConversionRecord> {
        match self {
            Self::None => None,
            Self::Intact(record) => Some(record),
            Self::Damaged => Some(ConversionRecord::default()),
        }
    }
}

impl Recovered {
    /// Whether the replica has missed a conversion, and has had no op since. The shared file of
    /// views may then still describe the log that it had in memory.
    pub(crate) fn has_given_up_memory_log(&self) -> bool {
        self.conversion != FoundConversion::None
            && self.is_install_unfinished
            && self
                .superblock
                .record
                .is_some_and(|it| it.log_view == View(0))
            && self.log.entries().is_empty()
    }
}

impl Folder<'_> {
    pub(super) fn has_missed_switch(&self) -> bool {
        self.spec.converted.is_some_and(ConversionRecord::is_late)
    }

    /// Plans the removal of what a converted folder still has from before. Returns whether the
    /// folder may be an old one from before the conversion, so that its peers must refill it.
    pub(super) fn recover_conversion(&self, entries: &[DirEntry], found: &mut Recovered) -> bool {
        let Some(record) = self.spec.converted.filter(|_| self.has_prepare_log()) else {
            return false;
        };
        // The tail log may still have records from before the conversion.
        found.checkpoint = Some(Checkpoint {
            invalidates_tail_log: true,
            ..Checkpoint::default()
        });
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        if has(CHECKPOINTS_FILE) {
            let discard = removal::discard(self.paths.checkpoints());
            found.last_fixups.extend([discard, self.paths.sync_dir()]);
        }
        if record.is_late() {
            // From now on a missing prepare log is a lost one, so the log must exist first.
            let creation = prepare_log::create(&self.paths, self.spec, None);
            found.last_fixups.extend(creation);
            let log = LogState::Begun;
            let record = ConversionRecord { log, ..record };
            let write = record.write(&self.paths, self.spec.created_revision);
            found.last_fixups.push(write);
        }
        record.log == LogState::Unknown && has(CHECKPOINTS_FILE)
    }
}
