//! Determines a folder's purge generation at startup, and finishes a purge that a crash has
//! interrupted.
//!
//! Two files record a purge. `purge.floor` has its op and generation, with a checksum, and is
//! written before and after the removals. `purge.gen` has only the generation and no checksum, and
//! is written after them. So a missing or low value in it can mean either an interrupted purge or a
//! damaged file, and other files have to decide. Messages are removed only if those files show that
//! nothing was written after the purge began, or that a log still has what was written.
//!
//! The *proof* of a generation is a write of `purge.floor`. The *committed* generation is the one
//! in metadata.

use biplane_journal::DiskOp;
use biplane_wire::{Op, PrepareHeader};

use super::checkpoint::Checkpoints;
use super::error::Unreadable;
use super::{Folder, RECORD_BYTES_MAX, Recovered, scan};
use crate::format::consumer_offsets;
use crate::format::marker::Marker;
use crate::format::paths::{self, OFFSETS};
use crate::format::purge_record::{self, FILE_NAME, FLOOR_NAME, Floor};
use crate::format::removal::RemovalReason;
use crate::format::segment_manifest;
use crate::format::segments::Segment;

/// Whether the messages and consumer offsets in the folder survive recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    Kept,
    Removed,
}

/// The progress of a purge that `purge.gen` does not record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Finished,
    Interrupted,
    /// An older release has written `purge.floor`, and then crashed at an unknown time.
    Unknown,
}

impl Folder<'_> {
    /// Reads `purge.floor`.
    pub(super) fn read_purge_floor(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        let path = self.paths.file(FLOOR_NAME);
        let bytes = scan::read(self.disk, &path, 0, RECORD_BYTES_MAX)?;
        found.purge_floor = Floor::decode(&bytes, self.spec.created_revision);
        found.is_purge_finished = found.purge_floor.is_some() && purge_record::is_finished(&bytes);
        if found.purge_floor.is_none() && self.disk.len(&path)?.is_some() {
            found.redundant_files.push(FLOOR_NAME);
        }
        Ok(())
    }

    /// Finds the generation of the folder, finishes an interrupted purge, and corrects both purge
    /// files. `checkpoints` are given if the partition has any that describe its files.
    pub(super) fn recover_purge(
        &self,
        checkpoints: Option<&Checkpoints>,
        found: &mut Recovered,
    ) -> Result<Data, Unreadable> {
        let checkpoint = checkpoints.and_then(Checkpoints::last);
        let path = self.paths.file(FILE_NAME);
        let revision = self.spec.created_revision;
        let bytes = scan::read(self.disk, &path, 0, RECORD_BYTES_MAX)?;
        let readable = purge_record::generation(&bytes, revision);
        let stored = readable.unwrap_or(0);
        let of_floor = found.purge_floor.map(|floor| floor.generation);
        let proven = of_floor.max(checkpoint.map(|it| it.purge_generation));
        // A state transfer by an older release raises `purge.gen` without updating `purge.floor`.
        // So in a cluster, only a checkpoint can overrule a higher value.
        let is_current = self.node.replica_count == 1 || checkpoint.is_some();
        let mut data = Data::Kept;
        if let Some(generation) = proven.filter(|proven| *proven >= stored || is_current) {
            found.purge_generation = generation;
            if generation > stored {
                let is_of_purge = checkpoint.is_some_and(|it| it.purge_generation == generation);
                let checkpoints = checkpoints.filter(|_| is_of_purge);
                // A purge makes its start the frontier before it changes any other file.
                let frontier = found.superblock.record.map_or(0, |it| it.offset_frontier);
                let start = checkpoints.map_or(frontier, Checkpoints::purge_start);
                data = self.finish_purge(self.progress(checkpoints, found)?, start, found)?;
            }
            if generation != stored && data == Data::Kept {
                found.redundant_files.push(FILE_NAME);
            }
        } else {
            // A single node writes the file only after a purge, so never with generation 0.
            let is_plausible = readable.is_some() && (stored > 0 || self.node.replica_count > 1);
            let is_damaged = !is_plausible && self.disk.len(&path)?.is_some();
            self.accept_unproven(stored, is_damaged, found);
        }
        if found.purge_floor.is_none() {
            self.find_floor_in_log(found)?;
        }
        found.manifest.purge_floor = found.purge_floor.map_or(Op::ZERO, |floor| floor.op);
        if let Some(checkpoint) = checkpoint.filter(|_| data == Data::Removed) {
            // The crash may have come before `purge.floor` was written.
            found.manifest.purge_floor = checkpoint.op;
        }
        let generation = found.purge_generation;
        let op = found.manifest.purge_floor;
        // These are the writes of `purge.gen` and of `purge.floor`.
        let [record, proof] = self.paths.record_purge(generation, op, revision);
        let is_proven = of_floor == Some(generation) && found.is_purge_finished;
        let needs_proof = generation > 0 || found.redundant_files.contains(&FLOOR_NAME);
        found
            .fixups
            .extend((generation != stored).then_some(record));
        if needs_proof && !is_proven && !found.is_generation_unverified {
            found.fixups.push(proof);
        }
        Ok(data)
    }

    /// Handles a generation that only `purge.gen` records: an older release has restored or
    /// installed the folder, or `purge.floor` is lost, or the partition was never purged.
    fn accept_unproven(&self, stored: u64, is_damaged: bool, found: &mut Recovered) {
        let committed = self.spec.purge_generation;
        // The restore tool writes the committed generation, and no purge has reached the folder
        // since. Such a folder still lacks the `owner` file, which names its partition, and its
        // superblock was written once, with a frontier.
        let is_just_restored = found.owner.is_none()
            && found.superblock.sequence == 1
            && found
                .superblock
                .record
                .is_some_and(|record| record.offset_frontier > 0);
        found.purge_generation = stored;
        found.is_generation_unverified = stored > committed;
        if stored < committed && (is_damaged || is_just_restored) {
            // Purging again could remove later messages. But if the last purge was still due, its
            // messages now stay, so the operator has to be told.
            found.purge_generation = committed;
            found.lost_files.push(FILE_NAME);
        }
    }

    /// Determines how far the purge that began `found.purge_generation` has come. `checkpoints`
    /// are given if the last one has that generation.
    fn progress(
        &self,
        checkpoints: Option<&Checkpoints>,
        found: &Recovered,
    ) -> Result<Progress, Unreadable> {
        let generation = found.purge_generation;
        let floor = found
            .purge_floor
            .filter(|floor| floor.generation == generation);
        if floor.is_some() && found.is_purge_finished {
            return Ok(Progress::Finished);
        }
        // A flush writes its checkpoint before its messages, and no flush starts during a purge.
        if let Some(checkpoints) = checkpoints {
            let end = checkpoints.last().map_or(0, |last| last.next_offset);
            return Ok(finished_if(end > checkpoints.purge_start()));
        }
        // Until its checkpoint passes the purge, the prepare log has every later op.
        if let Some(floor) = floor.filter(|_| self.has_prepare_log() && !found.is_amnesic) {
            return Ok(finished_if(found.applied_op() > floor.op));
        }
        // A purge empties `segments.end` before it removes anything.
        Ok(if self.disk.len(&self.paths.end_file())? == Some(0) {
            Progress::Interrupted
        } else if self.options.stopped_cleanly {
            Progress::Finished
        } else {
            Progress::Unknown
        })
    }

    /// Plans the remaining steps of a purge that continues at offset `start`, except for writing
    /// the two purge files.
    fn finish_purge(
        &self,
        progress: Progress,
        start: u64,
        found: &mut Recovered,
    ) -> Result<Data, Unreadable> {
        let entries = self.disk.list(self.paths.dir())?.into_iter();
        let names = entries.map(|entry| entry.name);
        let segments = names.filter(|name| name.ends_with(".log") || name.ends_with(".index"));
        match progress {
            Progress::Finished => return Ok(Data::Kept),
            Progress::Interrupted => {
                found.fixups.extend(segment_manifest::reset(&self.paths));
                let remove =
                    |name: String| RemovalReason::Purged.remove_file(self.paths.file(&name));
                found.fixups.extend(segments.map(remove));
                found.fixups.push(self.paths.sync_dir());
                self.remove_offsets(found)?;
            }
            Progress::Unknown => {
                found.add_quarantine_reason(format!(
                    "{FILE_NAME} does not say if the messages are purged"
                ));
                found.lost_files.push(FILE_NAME);
                // The manifest is cleared last. Once it is empty, the next startup would remove the
                // remaining files instead of quarantining them.
                self.quarantine(
                    RemovalReason::Damaged,
                    segments.chain([OFFSETS.to_owned()]),
                    found,
                )?;
                found.fixups.extend(segment_manifest::reset(&self.paths));
            }
        }
        if let Some(record) = &mut found.superblock.record {
            record.offset_frontier = start;
        }
        // A folder without segments opens at offset 0, and needs no more.
        if let Some((key, offset)) = consumer_offsets::after_purge(start) {
            let folders = self.paths.offset_folders();
            found
                .fixups
                .extend(folders.map(|path| DiskOp::CreateDirs { path }));
            found.fixups.extend(self.paths.continue_after_purge(start));
            found.segments.push(Segment::empty(start));
            found.offsets.push((key, offset));
            found.manifest.synced = Segment::empty(start);
            found.manifest.offset_files.insert(key);
        }
        Ok(Data::Removed)
    }

    /// Removes every file in the offset folders, whatever its name.
    fn remove_offsets(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        for folder in self.paths.offset_folders() {
            let entries = self.disk.list(&folder)?;
            let files = entries.iter().flat_map(|entry| folder.join(&entry.name));
            found
                .fixups
                .extend(files.map(|file| RemovalReason::Purged.remove_file(file)));
            found
                .fixups
                .extend((!entries.is_empty()).then(|| paths::sync_dir(folder)));
        }
        Ok(())
    }

    /// Recovers a lost `purge.floor` from the purge marker in the prepare log, which has the same
    /// op. Without it, the replica would apply the purged ops again.
    fn find_floor_in_log(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        let generation = found.purge_generation;
        let marker = found
            .log
            .prepares_above(found.applied_op())
            .find(|prepare| Marker::purge_generation(prepare) == Some(generation));
        let Some(op) = marker.map(|prepare| prepare.header::<PrepareHeader>().op()) else {
            return Ok(());
        };
        found.purge_floor = Some(Floor::at(generation, op));
        self.read_log(found)
    }
}

fn finished_if(is_finished: bool) -> Progress {
    if is_finished {
        Progress::Finished
    } else {
        Progress::Interrupted
    }
}
