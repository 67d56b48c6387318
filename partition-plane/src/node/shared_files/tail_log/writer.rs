//! The single writer of a node's tail log. Each shard has its own plane, and they all use this
//! writer, so that their deferred ops share one write and one sync.
//!
//! It appends the records of all planes to the newest file, and decides when files are synced,
//! sealed and rewritten. It also tells the planes whether the log accepts records, and which of
//! their records are synced.

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::DiskCompletion;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::{File, TailContext};
use super::manifest::Manifest;
use super::quarantine::Quarantine;
use super::relay::{Intake, Status, TailBatch};
use crate::config::options::RecoveryOptions;
use crate::format::tail_log::Name;
use crate::node::disk::write_backlog::{GroupBacklog, PlaneBacklog};
use crate::node::limits::deferral_budget::MEAN_DEFERRED_BYTES_MAX;
use crate::recovery::tail_log::Found;

/// A file is sealed when its size reaches `usual_bytes` divided by the first number, or its age
/// reaches the longest time that a flush may be deferred, divided by the second.
const FILE_BYTES_SHARE: u64 = 16;
const FILE_TICKS_SHARE: u64 = 4;

/// Returns the size of the log from which a file is rewritten once half of its bytes are covered.
/// At twice this size the log is full.
fn usual_bytes(options: &RecoveryOptions) -> u64 {
    (options.deferring_partitions_max * MEAN_DEFERRED_BYTES_MAX) as u64
}

/// The records of one plane's batch, which are tracked until they are synced.
#[derive(Debug)]
struct UnsyncedBatch {
    plane: usize,
    /// The serial number of the batch's last record.
    serial: u64,
    applied_at: u64,
    file: Name,
    /// The number of records in that file after these were appended.
    records: u64,
}

/// Counts the partitions that had small writes, in this sync delay and in the previous one.
#[derive(Debug, Default)]
struct QuietPartitions {
    /// The number of the current sync delay. `present` is its count, and `before` that of the
    /// previous one.
    period: u64,
    present: usize,
    before: usize,
}

impl QuietPartitions {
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
    unsynced: VecDeque<UnsyncedBatch>,
    wants_sync: bool,
    quiet_partitions: QuietPartitions,
    /// The tick until which the log accepts no records, after a failure.
    paused_until: u64,
    /// The write backlog that the log last reported to the plane.
    reported_backlog: GroupBacklog,
}

impl Writer {
    /// Continues the log from the files and the manifest that startup has found.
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
    pub(super) fn is_quiescent(&self) -> bool {
        // If the disk refuses to remove the manifest, no file that it lists can be removed.
        let is_stuck =
            |name: &Name| self.manifest.is_stuck() && self.manifest.listed(*name).is_some();
        let is_quiescent = |(name, file): (&Name, &File)| file.is_quiescent(is_stuck(name));
        self.files.iter().all(is_quiescent)
            && self.manifest.is_quiescent()
            && self.quarantine.is_quiescent()
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(File::bytes).sum()
    }

    /// Accepts one tick's batch from a plane. The records are written on the writer's next tick.
    pub(super) fn accept(&mut self, plane: usize, batch: TailBatch, cx: &TailContext<'_>) {
        let period = cx.now / cx.options.sync_delay_ticks.max(1);
        self.quiet_partitions.add(batch.quiet_partitions, period);
        self.wants_sync |= batch.wants_sync;
        let serial = batch.records.last().map(|record| record.serial);
        if let Some((serial, applied_at)) = serial.zip(batch.applied_at) {
            let name = self.open_name(cx.seed);
            let file = self.files.entry(name).or_insert_with(|| File::new(name));
            for record in batch.records {
                file.append(record);
            }
            self.unsynced.push_back(UnsyncedBatch {
                plane,
                serial,
                applied_at: applied_at.min(cx.now),
                file: name,
                records: file.appended(),
            });
        }
        self.quarantine.add(batch.stranded);
        // Each of these partitions has its records covered up to that serial number.
        for (incarnation, serial) in batch.covers {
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

    pub(super) fn tick(&mut self, cx: &mut TailContext<'_>) {
        let options = cx.options;
        // Start the sync after a quarter of the sync delay, which leaves it three quarters to
        // finish.
        let is_late =
            |unsynced: &UnsyncedBatch| cx.now >= unsynced.applied_at + options.sync_delay_ticks / 4;
        let is_sync_due =
            self.wants_sync || cx.is_closed_to_writes || self.unsynced.front().is_some_and(is_late);
        self.quarantine.tick(cx);
        self.pin_earlier_files();
        for (name, file) in &mut self.files {
            if file.bytes() >= usual_bytes(options) / FILE_BYTES_SHARE
                || file.age(cx.now) >= options.hold_ticks / FILE_TICKS_SHARE
            {
                file.seal();
            }
            file.tick(self.manifest.listed(*name), cx);
            if is_sync_due {
                file.sync(cx);
            }
        }
        // On a full disk, a rewrite would copy messages into the reserve.
        if !cx.is_disk_full && !self.files.values().any(File::is_rewriting) {
            self.rewrite_one(cx);
        }
        self.update_manifest(cx);
    }

    /// Keeps the files of earlier processes until their stranded records are quarantined. A damaged
    /// file also stays until all partitions have opened, because it tells the next start that
    /// records may be stranded.
    fn pin_earlier_files(&mut self) {
        let mut earlier_files = self
            .files
            .values()
            .filter(|file| file.is_from_earlier_run());
        let is_replaying = earlier_files.any(File::has_live_records);
        for file in self
            .files
            .values_mut()
            .filter(|file| file.is_from_earlier_run())
        {
            file.pin(!self.quarantine.is_empty() || file.is_damaged() && is_replaying);
        }
    }

    fn update_manifest(&mut self, cx: &mut TailContext<'_>) {
        let entry = |(name, file): (&Name, &File)| {
            // The length that the file is sure to have after a crash, if it is sure to exist.
            let mut len = file.guaranteed_len();
            // If the feature level does not allow the manifest, an existing one stays correct but
            // gets no new entries.
            if !cx.lists_required_files {
                len = len.min(self.manifest.listed(*name));
            }
            Some((*name, len?))
        };
        let wanted = self.files.iter().filter_map(entry).collect();
        self.manifest.advance(wanted, cx);
    }

    /// Starts to rewrite one file without its covered records, if any file needs that. Otherwise
    /// one failing or closed partition would keep a whole file, with its space and with messages
    /// that were deleted long ago.
    fn rewrite_one(&mut self, cx: &mut TailContext<'_>) {
        let options = cx.options;
        let now = cx.now;
        let is_large = self.bytes() >= usual_bytes(options);
        let age_max = options.hold_ticks.saturating_add(options.hold_ticks / 2);
        let needs_rewrite = |file: &File| {
            file.has_failed()
                || is_large && file.covered_bytes() >= file.bytes() / 2
                || file.covered_bytes() > 0
                    && file.age(now) >= age_max.max(options.sync_delay_ticks)
        };
        let mut files = self.files.values_mut();
        if let Some(file) = files.find(|file| needs_rewrite(file) && file.may_rewrite(now)) {
            file.begin_rewrite();
        }
    }

    pub(super) fn complete(&mut self, done: &DiskCompletion, cx: &mut TailContext<'_>) {
        self.files.retain(|_, file| {
            file.complete(done, cx);
            !file.is_removed()
        });
        self.manifest.complete(done, cx);
        self.quarantine.complete(done, cx);
        self.pin_earlier_files();
        self.update_manifest(cx);
    }

    /// Updates the plane's write backlog, in which the log counts like one group, and the `status`
    /// that all planes are told. Returns whether the status has changed.
    pub(super) fn report(
        &mut self,
        status: &mut Status,
        cx: &TailContext<'_>,
        plane_backlog: &mut PlaneBacklog,
    ) -> bool {
        let mut has_changed = false;
        while let Some(unsynced) = self
            .unsynced
            .front()
            .filter(|unsynced| self.check_file(File::has_synced, unsynced))
        {
            status.synced.insert(unsynced.plane, unsynced.serial);
            self.unsynced.pop_front();
            has_changed = true;
        }
        // A group that still needs a sync will ask for it again.
        self.wants_sync &= !has_changed && !self.unsynced.is_empty();
        let unwritten = self
            .unsynced
            .iter()
            .find(|unsynced| !self.check_file(File::has_written, unsynced));
        let backlog = GroupBacklog {
            unwritten_since: unwritten.map(|unsynced| unsynced.applied_at),
            unsynced_since: self.unsynced.front().map(|unsynced| unsynced.applied_at),
            ..GroupBacklog::default()
        };
        plane_backlog.update(&mut self.reported_backlog, backlog);
        if self.files.values().any(File::has_failed) {
            self.paused_until = cx.now + cx.options.sync_delay_ticks.max(1);
        }
        let intake = self.intake(cx);
        has_changed | (std::mem::replace(&mut status.intake, intake) != intake)
    }

    /// Applies the check `has_records` to the file of a batch. A removed file passes, because it
    /// had only covered records.
    fn check_file(&self, has_records: fn(&File, u64) -> bool, unsynced: &UnsyncedBatch) -> bool {
        let file = self.files.get(&unsynced.file);
        file.is_none_or(|file| has_records(file, unsynced.records))
    }

    /// Returns whether the log accepts records. That needs a minimum number of quiet partitions,
    /// which then share its syncs.
    fn intake(&self, cx: &TailContext<'_>) -> Intake {
        let has_enough_partitions = self
            .quiet_partitions
            .present
            .max(self.quiet_partitions.before)
            >= cx.options.tail_log_partitions_min;
        if cx.now < self.paused_until {
            Intake::Failed
        } else if has_enough_partitions && self.bytes() < 2 * usual_bytes(cx.options) {
            Intake::Open
        } else {
            Intake::Closed
        }
    }
}
