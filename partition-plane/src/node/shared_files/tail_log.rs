//! One plane's interface to the tail log, in which all `replicated` partitions of a node store the
//! ops whose flush they defer.
//!
//! One write and one sync then serve many *quiet* partitions: those that write too little to be
//! worth a flush of their own. The module comment of `storage/deferral.rs` has a worked example,
//! the invariants and their tests.
//!
//! A node may run several planes (shards), but only the first has the writer. The host relays the
//! messages between them:
//!
//! ```text
//!   group ── append, cover ──► one batch per tick ──► writer, in the first plane ──► files
//!   group ◄───────────────────── status ◄─────────────┘
//! ```
//!
//! A record is *covered* once the partition's own files have synced its op, or no longer need it.
//! The writer keeps a record until then, and reports it as write backlog until it is synced.

mod file;
mod inherited;
mod manifest;
mod quarantine;
mod relay;
mod writer;

use biplane_journal::{DiskCompletion, DiskView, QueueId};
use biplane_wire::{GroupId, Message};

pub(crate) use self::file::TailContext;
use self::inherited::RecoveredRecords;
pub(crate) use self::relay::{Intake, Relayed};
use self::relay::{Status, TailBatch};
use self::writer::Writer;
use crate::config::options::{Loss, LossCause, RecoveryOptions};
use crate::config::spec::GroupSpec;
use crate::format::checkpoint::OpViews;
use crate::format::tail_log::{Incarnation, Record};
use crate::node::disk::write_backlog::PlaneBacklog;
use crate::node::problems::findings::Findings;
use crate::recovery::{self, Recovered};

/// Collects the requests of a plane's groups for the tail log, and knows the log's last status.
#[derive(Debug, Default)]
pub(crate) struct TailLog {
    /// The index of this plane among those of its node.
    plane: usize,
    /// The serial number of the last record. It starts at the highest one found on disk.
    serial: u64,
    batch: TailBatch,
    status: Status,
    /// Only the first plane has the writer, once it has read the files.
    writer: Option<Writer>,
    /// The messages that the host has yet to relay to other planes. `None` if there are no others.
    relayed: Option<Vec<Relayed>>,
    /// The records that earlier processes have left, until their partitions open.
    pub(crate) recovered_records: RecoveredRecords,
}

impl TailLog {
    /// Reads the files of the log. Blocks on the disk.
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let found = recovery::tail_log::read(disk);
        let recovered_records = RecoveredRecords::of(&found);
        Self {
            serial: recovered_records.highest_serial(),
            writer: found.ok().map(Writer::new),
            recovered_records,
            ..Self::default()
        }
    }

    /// Whether the start has found a file of the log damaged or missing.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.recovered_records.damage().is_empty()
    }

    /// Reports the damaged and the quarantined files that were found at the start.
    pub(crate) fn report(&self, options: &RecoveryOptions, findings: &mut Findings) {
        // A clean stop removes the log, unless a partition never opened. The loss counts even so,
        // because the mark of the clean stop may be the file that is left over.
        let cause = if options.stopped_cleanly {
            "the tail log is damaged although a clean stop removes it with its tail.manifest, so \
             this folder was probably copied over an earlier copy, as by rsync without --delete"
        } else {
            "the tail log is damaged"
        };
        for (path, reason) in self.recovered_records.damage() {
            tracing::error!(%reason, "{cause}; peers that have its ops send them");
            findings.scrub.found += 1;
            findings.record_loss(Loss::of_shared_file(path));
        }
        let quarantined = self.recovered_records.quarantined().iter();
        quarantined.for_each(recovery::tail_log::log_quarantined);
    }

    /// Returns the records from before the restart whose ops directly follow a partition's
    /// checkpoint, and so can be replayed. `found` is what recovery has read from the partition's
    /// folder.
    ///
    /// Records that cannot be replayed because of damage are quarantined. A folder that needs the
    /// tail log of another node counts as a possible loss.
    pub(crate) fn continue_partition(
        &mut self,
        spec: &GroupSpec,
        found: &mut Recovered,
        options: &RecoveryOptions,
        findings: &mut Findings,
    ) -> Vec<Record> {
        let records = self
            .recovered_records
            .get((spec.group, spec.created_revision));
        if records.is_empty() {
            // A graceful shutdown clears `uses_tail_log` in all folders of its node, and this node
            // has had one, so this folder must be a copy.
            if let Some(checkpoint) = found.checkpoint.as_ref().filter(|it| it.uses_tail_log)
                && options.stopped_cleanly
            {
                tracing::error!(
                    group = %spec.group,
                    "the partition's directory is a copy from a node that had not stopped cleanly"
                );
                findings.record_loss(Loss {
                    group: spec.group,
                    cause: LossCause::FileDamaged,
                    next_offset: checkpoint.next_offset,
                    file: Some("streams/*.tail of the node that had the directory".to_owned()),
                });
            }
            return Vec::new();
        }
        let chain = found.records_to_replay(records);
        let is_damaged = !self.recovered_records.damage().is_empty();
        let stranded = recovery::tail_log::stranded(spec, found, (records, &chain), is_damaged);
        if !stranded.is_empty() {
            tracing::warn!(
                group = %spec.group, records = stranded.len(),
                "quarantining records of the tail log: the checkpoint or the op before them is lost"
            );
            self.batch.stranded.extend(stranded);
        }
        chain
    }

    /// Returns the interface for another plane of the node, with the recovered records of its
    /// groups.
    pub(crate) fn split_off(&mut self, plane: usize, is_own: impl Fn(GroupId) -> bool) -> Self {
        self.relayed.get_or_insert_default();
        Self {
            plane,
            serial: self.serial,
            relayed: Some(Vec::new()),
            recovered_records: self.recovered_records.split_off(is_own),
            ..Self::default()
        }
    }

    /// Returns whether the log accepts records.
    pub(crate) fn intake(&self) -> Intake {
        self.status.intake
    }

    /// Counts a quiet partition that has applied an op; each calls this at most once per sync
    /// delay. The log accepts records only if enough partitions would share it.
    pub(crate) fn count_quiet_partition(&mut self) {
        self.batch.quiet_partitions += 1;
    }

    /// Queues a record for the next tick's write, and returns its serial number. `revision` is the
    /// one that created the partition, and `views` has the view and the log view to record for the
    /// op.
    pub(crate) fn append(
        &mut self,
        prepare: Message,
        revision: u64,
        views: OpViews,
        now: u64,
    ) -> u64 {
        self.serial += 1;
        self.batch.applied_at.get_or_insert(now);
        self.batch.records.push(Record {
            revision,
            serial: self.serial,
            views,
            prepare,
        });
        self.serial
    }

    /// Lets the log remove the records of a partition up to `serial`.
    pub(crate) fn cover(&mut self, incarnation: Incarnation, serial: u64) {
        self.batch.covers.push((incarnation, serial));
    }

    /// Whether the records of this plane up to `serial` are synced.
    pub(crate) fn has_synced(&self, serial: u64) -> bool {
        self.status.synced.get(&self.plane) >= Some(&serial)
    }

    /// Like [`Self::has_synced`], but also asks the log to sync now if the records are not synced.
    pub(crate) fn sync_through(&mut self, serial: u64) -> bool {
        let is_synced = self.has_synced(serial);
        self.batch.wants_sync |= !is_synced;
        is_synced
    }

    /// Whether the log has removed all files that it can, and has no disk request in flight.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.batch.covers.is_empty()
            && self.batch.stranded.is_empty()
            && self.writer.as_ref().is_none_or(Writer::is_quiescent)
    }

    /// Passes this tick's batch to the writer, directly or through the host.
    pub(crate) fn tick(&mut self, cx: &mut TailContext<'_>, backlog: &mut PlaneBacklog) {
        let batch = std::mem::take(&mut self.batch);
        if let Some(writer) = &mut self.writer {
            writer.accept(self.plane, batch, cx);
            writer.tick(cx);
            self.publish(cx, backlog);
        } else if let Some(relayed) = self.relayed.as_mut().filter(|_| self.plane > 0)
            && !batch.is_empty()
        {
            relayed.push(Relayed::Batch(self.plane, batch));
        }
    }

    pub(crate) fn owns(queue: QueueId) -> bool {
        file::QUEUES.contains(&queue)
    }

    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        cx: &mut TailContext<'_>,
        backlog: &mut PlaneBacklog,
    ) {
        if let Some(writer) = &mut self.writer {
            writer.complete(done, cx);
            self.publish(cx, backlog);
        }
    }

    /// Updates the status from the writer, and relays it to the other planes if it has changed.
    fn publish(&mut self, cx: &TailContext<'_>, backlog: &mut PlaneBacklog) {
        if let Some(writer) = &mut self.writer
            && writer.report(&mut self.status, cx, backlog)
            && let Some(relayed) = &mut self.relayed
        {
            relayed.push(Relayed::Status(self.status.clone()));
        }
    }

    #[inline]
    pub(crate) fn has_relayed(&self) -> bool {
        self.relayed.as_ref().is_some_and(|all| !all.is_empty())
    }

    pub(crate) fn take_relayed(&mut self) -> Vec<Relayed> {
        self.relayed.as_mut().map_or(Vec::new(), std::mem::take)
    }

    /// Handles a message that another plane has relayed.
    pub(crate) fn receive(&mut self, relayed: Relayed, cx: &TailContext<'_>) {
        match (relayed, &mut self.writer) {
            (Relayed::Batch(plane, batch), Some(writer)) => writer.accept(plane, batch, cx),
            (Relayed::Status(status), None) => self.status = status,
            // The log was unreadable at the start, or the host has sent the writer its own status.
            (Relayed::Batch(..), None) | (Relayed::Status(_), Some(_)) => {}
        }
    }
}
