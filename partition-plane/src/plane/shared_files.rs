//! Detects a replica that has lost data, by comparing its folder with the files that all partitions
//! share: the registry, the views of partitions with files, and the views of dormant ones.
//!
//! A missing folder alone looks like a new partition. The shared *registry* lists the partitions
//! that have run on this node, so it shows the difference. A replica that may have lost data is
//! durably marked as amnesic before it opens, and does not vote until its peers have refilled it.
//!
//! `recovered` is what recovery has found in a partition's folder. Its outcome is `Refused` if the
//! folder must not be used, and `Unavailable` if it cannot be read now. A spec `is_new` if its
//! partition is being created right now. A *row* is a partition's entry in a shared file.
//!
//! A single node has no peer that could refill it. It skips the offsets that it may have lost, and
//! records a `Loss` for the operator. If a folder is missing, that partition waits for the
//! operator's `force_lead` option, which accepts the loss.

#[cfg(test)]
mod tests;

use biplane_journal::{DiskError, DiskErrorKind, DiskView};
use biplane_wire::{Op, View};

use super::PartitionPlane;
use crate::config::options::{ForceLead, Loss, LossCause};
use crate::config::spec::GroupSpec;
use crate::format::segments;
use crate::node::context::Context;
use crate::node::shared_files::bundle::SharedFiles;
use crate::node::shared_files::row_file::{self, Change, Row as _};
use crate::node::shared_files::rows::{DormantViews, RegistryRow};
use crate::recovery::scan::is_medium_error;
use crate::recovery::{Recovered, RecoveryOutcome, Views, tail_log};

/// What this node knows about data that it may have lost.
#[derive(Debug, Default, Clone)]
pub(super) struct LossDetector {
    /// Partitions created up to this revision may have run here before the node lost its data.
    pub(super) may_have_run_through: u64,
    /// Whether this start found a shared file damaged. A partition may then have run here although
    /// the registry has no row for it.
    may_lack_rows: bool,
    /// The topology revision that bounds this node's earlier runs: no partition that was created
    /// after it has run here before this start.
    pub(super) past_revision: Option<u64>,
    /// Whether the file of views was damaged, and the registry does not yet durably say that all
    /// partitions are amnesic.
    has_unsynced_amnesia: bool,
}

/// The result of comparing a partition's folder with the shared files.
pub(super) enum FolderCheck {
    /// The group may open: nothing is lost, it is already marked as amnesic, or an operator has
    /// accepted the loss.
    MayOpen,
    /// The replica may have lost data. It opens once the registry durably says that it is amnesic.
    MarkingAmnesic,
    /// The partition has run here, and its files are gone.
    DirectoryMissing,
}

impl LossDetector {
    pub(super) fn record_may_have_run(&mut self, revision: u64) {
        self.may_have_run_through = self.may_have_run_through.max(revision);
    }

    /// Loads the shared files into the context, unless they are loaded, and handles any damage in
    /// them.
    pub(super) fn load_shared_files(&mut self, files: SharedFiles, cx: &mut Context) {
        if cx.files.is_loaded() {
            return;
        }
        // The context stores what was read, and the tail log reports its damaged files.
        cx.files.take_over(files);
        cx.files.tail_log.report(&mut cx.findings);
        if let Some(reason) = cx.files.registry.discard_damage() {
            // Any partition may have been marked as amnesic in it.
            tracing::error!(%reason, "the registry is damaged; partitions recover from the peers");
            self.may_lack_rows = true;
        }
        // `is_replicated`, here and below, says that the node has peers. It is unrelated to the
        // durability policy.
        if let Some(reason) = cx.files.views.discard_damage() {
            tracing::error!(%reason, "view state is lost; partitions recover from the peers");
            self.may_lack_rows = true;
            if cx.is_replicated() {
                // One write marks all partitions as amnesic, even those that the host has not
                // opened yet.
                cx.files
                    .registry
                    .amend_all(|registry_row| registry_row.is_amnesic = true);
                self.has_unsynced_amnesia = true;
            }
        }
        // A single node has no peer that knows the views of dormant partitions, so it discards
        // their damaged file only on an operator's command.
        if (cx.is_replicated() || !matches!(cx.options.force_lead, ForceLead::None))
            && let Some(reason) = cx.files.dormant.discard_damage()
        {
            // The registry still shows which partitions had their views in this file.
            tracing::error!(%reason, "partitions without files have lost their state");
        }
    }

    /// Handles a durable change of the registry, which now lists every amnesic partition. Only now
    /// may the damaged file of views be replaced. It must be, or the next start would make every
    /// partition amnesic again.
    pub(super) fn on_registered(&mut self, change: &Change<RegistryRow>, cx: &mut Context) {
        if std::mem::take(&mut self.has_unsynced_amnesia) {
            // A forced removal causes a write of the file, even if the group has no row in it.
            cx.files.views.force_remove(change.group, change.revision);
        }
    }

    /// Whether a partition that was created at `revision` may have run here without having a row in
    /// the registry.
    fn may_lack_row(&self, revision: u64) -> bool {
        let is_from_before_start = self.past_revision.is_none_or(|past| revision <= past);
        // The mutation lets damage that was already repaired ("healed") affect partitions that were
        // created later.
        self.may_lack_rows && (is_from_before_start || biplane_vsr::mutated!(HealedDamageCounts))
    }

    /// Compares a folder with the shared files, and adds to `recovered` what they know.
    pub(super) fn check(
        &self,
        spec: &GroupSpec,
        recovered: &mut Recovered,
        cx: &mut Context,
    ) -> FolderCheck {
        let (group, revision) = (spec.group, spec.created_revision);
        let has_superblock = recovered.superblock.record.is_some();
        if let RecoveryOutcome::Refused { .. } | RecoveryOutcome::Unavailable { .. } =
            recovered.outcome
        {
            return FolderCheck::MayOpen;
        }
        // The tail log from before this start cannot be read, and may have ops of this partition.
        if let Some(reason) = cx
            .files
            .tail_log
            .recovered_records
            .unavailable()
            .filter(|_| has_superblock)
        {
            let reason = reason.to_owned();
            *recovered = Recovered::empty(RecoveryOutcome::Refused { reason });
            return FolderCheck::MayOpen;
        }
        // A partition without files may have persisted a view in the damaged shared file. One that
        // is being created right now has not.
        if let Some(reason) = cx
            .files
            .dormant
            .damage()
            .filter(|_| !spec.is_new && !has_superblock)
        {
            let reason = reason.to_owned();
            *recovered = Recovered::empty(RecoveryOutcome::Refused { reason });
            return FolderCheck::MayOpen;
        }
        let registry_row = cx.files.registry.row(group, revision);
        let lacks_state = !has_superblock && cx.files.dormant.row(group, revision).is_none();
        let is_missing = lacks_state && recovered.segments.is_empty();
        if cx.is_replicated() {
            if let Some(registry_row) = registry_row.filter(|registry_row| !registry_row.is_amnesic)
            {
                let is_forced = cx.options.force_lead.includes(group);
                // The mutation lets a partition whose folder is missing start empty.
                if is_missing && !is_forced && !biplane_vsr::mutated!(MissingStartsEmpty) {
                    return FolderCheck::DirectoryMissing;
                }
                // The registry and the folder both count how often a lost folder was replaced. If
                // they differ, an earlier folder has reappeared.
                if is_missing
                    || registry_row.folder_replacements() != 0
                        && registry_row.folder_replacements() != recovered.folder_replacements
                {
                    cx.files
                        .registry
                        .put(group, registry_row.replacing_folder());
                    return FolderCheck::MarkingAmnesic;
                }
            }
            // `data_loss_revision` is `may_have_run_through` as of when the folder's read was
            // queued.
            let may_have_run_through = recovered
                .data_loss_revision
                .unwrap_or(self.may_have_run_through);
            let may_have_run =
                !spec.is_new && (self.may_lack_row(revision) || revision <= may_have_run_through);
            let has_forgotten =
                registry_row.map_or(may_have_run, |_| lacks_state) || recovered.has_lost_log();
            let must_become_amnesic = match registry_row {
                Some(registry_row) if registry_row.is_amnesic => self.has_unsynced_amnesia,
                _ => has_forgotten,
            };
            if must_become_amnesic {
                if registry_row.is_some() && lacks_state && !is_missing && !recovered.has_lost_log()
                {
                    tracing::warn!(%group, "superblock.a and superblock.b are missing");
                }
                let mut registry_row =
                    registry_row.unwrap_or(RegistryRow::for_member(spec, None, &cx.options));
                registry_row.is_amnesic = true;
                cx.files.registry.put(group, registry_row);
                return FolderCheck::MarkingAmnesic;
            }
        } else if let Some(registry_row) = registry_row.filter(|_| is_missing) {
            if !cx.options.force_lead.includes(group) {
                return FolderCheck::DirectoryMissing;
            }
            // A single node reserves offsets in the registry before it assigns them.
            recovered.offset_floor = registry_row.reserved_until;
            cx.findings.record_loss(Loss {
                group,
                cause: LossCause::DirectoryLost,
                next_offset: registry_row.reserved_until,
                file: None,
            });
        } else if recovered.outcome == RecoveryOutcome::Usable {
            skip_lost_offsets(spec, registry_row, recovered, cx);
        }
        add_views(spec, recovered, cx);
        FolderCheck::MayOpen
    }
}

/// Makes a node without peers continue above every offset that it may have assigned and lost.
fn skip_lost_offsets(
    spec: &GroupSpec,
    registry_row: Option<RegistryRow>,
    recovered: &mut Recovered,
    cx: &mut Context,
) {
    // With a `persisted` policy, the files record every message that was acknowledged or polled.
    // The mutation continues at the end of the files although writes may have been lost.
    let is_uncertain = !spec.options.needs_prepare_log()
        && !biplane_vsr::mutated!(LeaseNotSkipped)
        && (recovered.superblock.record.is_some()
            || recovered.segments.iter().any(|it| it.size > 0))
        && registry_row.is_some_and(|registry_row| registry_row.may_have_lost_writes(&cx.options));
    let end = recovered.segments.last().map_or(0, |segment| segment.next);
    // `end` is the offset after the last stored message. `lost_messages_end` is set if the files
    // show that messages up to that offset are gone.
    if is_uncertain || recovered.lost_messages_end.is_some() {
        // The node skips to the end of its lease if the registry has it, or else by the configured
        // length of a lease.
        let leased = registry_row.and_then(|registry_row| registry_row.lease_end());
        let leased = leased.unwrap_or(end.saturating_add(cx.options.offset_lease));
        recovered.offset_floor = leased.max(recovered.lost_messages_end.unwrap_or(0));
    }
    // `skipped_from` is the first offset of messages that recovery has already given up.
    if let Some(next_offset) = recovered
        .skipped_from
        .or((recovered.offset_floor > end).then_some(end))
    {
        cx.findings.record_loss(Loss {
            group: spec.group,
            cause: LossCause::WritesLost,
            next_offset,
            // Damage to the end of the last segment looks the same as a lost write.
            file: (recovered.segments.last()).map(|it| segments::log_name(it.start)),
        });
    }
}

/// Adds to `recovered` the views from the shared file that are newer than the folder's superblock.
fn add_views(spec: &GroupSpec, recovered: &mut Recovered, cx: &mut Context) {
    let row = cx.files.views.row(spec.group, spec.created_revision);
    let has_lost_log = recovered.has_lost_log();
    let (Some(mut row), Some(record)) = (row, &mut recovered.superblock.record) else {
        return;
    };
    if has_lost_log {
        // The replica keeps its view, but claims no log view or commit point for a log that it has
        // lost.
        record.view = record.view.max(row.view);
        (row.view, row.log_view, row.commit_max) = (record.view, View(0), Op::ZERO);
        cx.files.views.put(spec.group, row);
    } else if row > Views::of(row.revision, record) && row.log_view >= record.log_view {
        recovered.views = Some(row);
        recovered.log.set_commit_point(row.commit_max);
    }
}

impl PartitionPlane {
    /// Checks that the files which all partitions share can be read. Call it before a plane opens,
    /// because the plane treats an unreadable one as damaged and replaces it. This function blocks
    /// on the disk, which it reads through `view`.
    ///
    /// # Errors
    ///
    /// A file cannot be read for a cause other than damage, such as a missing permission.
    pub fn check_shared_files(view: &dyn DiskView) -> Result<(), DiskError> {
        let of_rows = [DormantViews::NAME, RegistryRow::NAME, Views::NAME].map(row_file::path);
        for path in of_rows.into_iter().chain(tail_log::paths(view)?) {
            // A medium error means damaged storage, and not a lack of permissions or resources.
            match view.read(&path, 0, &mut [0]) {
                Err(error) if error.kind != DiskErrorKind::NotFound && !is_medium_error(&error) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
