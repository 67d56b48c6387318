//! The single writer of a node's tail log.
//!
//! It appends the records of all planes to the newest file, and decides when files are synced,
//! sealed and rewritten. It also tells the planes whether the log accepts records, and which of
//! their records are synced.

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::DiskCompletion;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::{File, Surroundings};
use super::manifest::Manifest;
use super::quarantine::Quarantine;
use super::relay::{Intake, Parcel, Status};
use crate::config::options::RecoveryOptions;
use crate::format::tail::Name;
use crate::node::arrears::{Debt, Debts};
use crate::node::holders::MEAN_BYTES_MAX;
use crate::recovery::tail::Found;

/// A file is sealed when its size reaches the log's usual size divided by the first number, or its
/// age reaches the longest deferral divided by the second.
const FILE_BYTES_SHARE: u64 = 16;
const FILE_TICKS_SHARE: u64 = 4;

/// Returns the size of the log from which half-covered files are rewritten. At twice this size the
/// log is full.
fn usual_bytes(options: &RecoveryOptions) -> u64 {
    (options.holders_max * MEAN_BYTES_MAX) as u64
}

/// The records of one plane's batch, which are tracked until they are synced.
#[derive(Debug)]
struct Owed {
    plane: usize,
    serial: u64,
    applied_at: u64,
    file: Name,
    /// The number of records in that file after these were appended.
    records: u64,
}

/// Counts the partitions that had small writes, in this sync delay and in the previous one.
#[derive(Debug, Default)]
struct Crowd {
    period: u64,
    present: usize,
    before: usize,
}

impl Crowd {
    fn add(&mut self, partitions: usize, period: u64) {
        if std::mem::replace(&mut self.period, period) != period {
            self.before = std::mem::take(&mut self.present);
        }
        self.present += partitions;
    }
}

#[derive(Debug, Default)]
pub(super) struct Writer {
    files: BTreeMap<Name, File>,
    manifest: Manifest,
    quarantine: Quarantine,
    /// The number of the newest file.
    number: u64,
    owed: VecDeque<Owed>,
    wants_sync: bool,
    crowd: Crowd,
    /// The tick until which the log accepts no records, after a failure.
    rests_until: u64,
    /// The write backlog that the log last reported to the plane.
    debt: Debt,
}

impl Writer {
    pub(super) fn new(found: Found) -> Self {
        let mut writer = Self {
            manifest: Manifest::new(found.listed),
            ..Self::default()
        };
        for (name, content) in found.files {
            writer.number = writer.number.max(name.number);
            writer.files.insert(name, File::found(name, content));
        }
        writer
    }

    /// Whether the log has no work left that the disk lets it do.
    pub(super) fn is_settled(&self) -> bool {
        let is_stuck =
            |name: &Name| self.manifest.is_stuck() && self.manifest.listed(*name).is_some();
        let is_settled = |(name, file): (&Name, &File)| file.is_settled(is_stuck(name));
        self.files.iter().all(is_settled)
            && self.manifest.is_settled()
            && self.quarantine.is_settled()
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(File::bytes).sum()
    }

    /// Accepts one tick's batch from a plane. The records are written on the writer's next tick.
    pub(super) fn take(&mut self, plane: usize, parcel: Parcel, around: &Surroundings<'_>) {
        let period = around.now / around.options.sync_delay_ticks.max(1);
        self.crowd.add(parcel.quiet_partitions, period);
        self.wants_sync |= parcel.wants_sync;
        let serial = parcel.records.last().map(|record| record.serial);
        if let Some((serial, applied_at)) = serial.zip(parcel.applied_at) {
            let name = self.open_name(around.seed);
            let file = self.files.entry(name).or_insert_with(|| File::new(name));
            for record in parcel.records {
                file.append(record);
            }
            self.owed.push_back(Owed {
                plane,
                serial,
                applied_at: applied_at.min(around.now),
                file: name,
                records: file.appended(),
            });
        }
        self.quarantine.add(parcel.stranded);
        for (incarnation, serial) in parcel.covers {
            for file in self.files.values_mut() {
                file.cover(incarnation, serial);
            }
        }
    }

    /// Returns the name of the open file, or a new name if all files are sealed.
    fn open_name(&mut self, seed: u64) -> Name {
        if let Some((name, _)) = self.files.iter().rfind(|(_, file)| file.is_open()) {
            return *name;
        }
        self.number = self.number.wrapping_add(1);
        Name {
            number: self.number,
            salt: xxh3_64_with_seed(&self.number.to_le_bytes(), seed),
        }
    }

    pub(super) fn tick(&mut self, around: &mut Surroundings<'_>) {
        let options = around.options;
        // Start the sync after a quarter of the sync delay, which leaves it three quarters to
        // finish.
        let is_late = |owed: &Owed| around.now >= owed.applied_at + options.sync_delay_ticks / 4;
        let is_sync_due =
            self.wants_sync || around.is_closed || self.owed.front().is_some_and(is_late);
        self.quarantine.tick(around);
        self.pin_inherited();
        for (name, file) in &mut self.files {
            if file.bytes() >= usual_bytes(options) / FILE_BYTES_SHARE
                || file.age(around.now) >= options.hold_ticks / FILE_TICKS_SHARE
            {
                file.seal();
            }
            file.tick(self.manifest.listed(*name), around);
            if is_sync_due {
                file.sync(around);
            }
        }
        // On a full disk, a rewrite would copy messages into the reserve.
        if !around.is_disk_full && !self.files.values().any(File::is_rewriting) {
            self.rewrite_one(around);
        }
        self.update_manifest(around);
    }

    /// Keeps the files of earlier processes until their stranded records are quarantined. A damaged
    /// file also stays until all partitions have opened, because it tells the next start that
    /// records may be stranded.
    fn pin_inherited(&mut self) {
        let mut inherited = self.files.values().filter(|file| file.is_inherited());
        let is_replaying = inherited.any(File::has_live_records);
        for file in self.files.values_mut().filter(|file| file.is_inherited()) {
            file.pin(!self.quarantine.is_empty() || file.is_damaged() && is_replaying);
        }
    }

    fn update_manifest(&mut self, around: &mut Surroundings<'_>) {
        let entry = |(name, file): (&Name, &File)| {
            let mut len = file.assured_len();
            // While the feature is off, an existing manifest stays correct but gets no new entries.
            if !around.has_file_records {
                len = len.min(self.manifest.listed(*name));
            }
            Some((*name, len?))
        };
        let wanted = self.files.iter().filter_map(entry).collect();
        self.manifest.follow(wanted, around);
    }

    /// Starts to rewrite one file without its covered records, if any file needs that. Otherwise
    /// one failing or closed partition would keep a whole file, with its space and with messages
    /// that were deleted long ago.
    fn rewrite_one(&mut self, around: &mut Surroundings<'_>) {
        let options = around.options;
        let now = around.now;
        let is_large = self.bytes() >= usual_bytes(options);
        let age_max = options.hold_ticks.saturating_add(options.hold_ticks / 2);
        let is_worth = |file: &File| {
            file.has_failed()
                || is_large && file.covered_bytes() >= file.bytes() / 2
                || file.covered_bytes() > 0
                    && file.age(now) >= age_max.max(options.sync_delay_ticks)
        };
        let mut files = self.files.values_mut();
        if let Some(file) = files.find(|file| is_worth(file) && file.may_rewrite(now)) {
            file.begin_rewrite();
        }
    }

    pub(super) fn complete(&mut self, done: &DiskCompletion, around: &mut Surroundings<'_>) {
        self.files.retain(|_, file| {
            file.complete(done, around);
            !file.is_removed()
        });
        self.manifest.complete(done, around);
        self.quarantine.complete(done, around);
        self.pin_inherited();
        self.update_manifest(around);
    }

    /// Updates the plane's write backlog and `status`. Returns whether the status has changed.
    pub(super) fn report(
        &mut self,
        status: &mut Status,
        around: &Surroundings<'_>,
        debts: &mut Debts,
    ) -> bool {
        let mut has_changed = false;
        while let Some(owed) = self
            .owed
            .front()
            .filter(|owed| self.is(File::has_synced, owed))
        {
            status.synced.insert(owed.plane, owed.serial);
            self.owed.pop_front();
            has_changed = true;
        }
        // A group that still needs a sync will ask for it again.
        self.wants_sync &= !has_changed && !self.owed.is_empty();
        let unwritten = self
            .owed
            .iter()
            .find(|owed| !self.is(File::has_written, owed));
        let debt = Debt {
            unwritten_since: unwritten.map(|owed| owed.applied_at),
            unsynced_since: self.owed.front().map(|owed| owed.applied_at),
            ..Debt::default()
        };
        debts.update(&mut self.debt, debt);
        if self.files.values().any(File::has_failed) {
            self.rests_until = around.now + around.options.sync_delay_ticks.max(1);
        }
        let intake = self.intake(around);
        has_changed | (std::mem::replace(&mut status.intake, intake) != intake)
    }

    /// Applies the check `has_records` to the file of a batch. A removed file passes, because it
    /// had only covered records.
    fn is(&self, has_records: fn(&File, u64) -> bool, owed: &Owed) -> bool {
        let file = self.files.get(&owed.file);
        file.is_none_or(|file| has_records(file, owed.records))
    }

    fn intake(&self, around: &Surroundings<'_>) -> Intake {
        let is_crowd = self.crowd.present.max(self.crowd.before) >= around.options.tail_crowd;
        if around.now < self.rests_until {
            Intake::Failed
        } else if is_crowd && self.bytes() < 2 * usual_bytes(around.options) {
            Intake::Open
        } else {
            Intake::Closed
        }
    }
}
