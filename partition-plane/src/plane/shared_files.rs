//! Detects a replica that has lost data, by comparing its folder with the files that all partitions
//! share: the registry, the views of partitions with files, and the views of dormant ones.
//!
//! A missing folder alone looks like a new partition. The shared *registry* lists the partitions
//! that have run on this node, so it shows the difference. A replica that may have lost data is
//! durably marked as amnesic before it opens, and does not vote until its peers have refilled it.
//!
//! A single node has no peer that could refill it. It skips the offsets that it may have lost, and
//! records a `Loss` for the operator. If a folder is missing, that partition waits for the
//! operator's `force_lead` option, which accepts the loss.
//!
//! `shared_files/decision.rs` has the table of all cases.

mod decision;
#[cfg(test)]
mod tests;

use biplane_journal::{DiskError, DiskErrorKind, DiskView};
use biplane_wire::{Op, View};

use self::decision::{Decision, Facts, Folder, Registration, decide};
use super::PartitionPlane;
use crate::config::options::{GroupSelection, Loss, LossCause};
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
        cx.files.take_over(files);
        cx.files.tail_log.report(&cx.options, &mut cx.findings);
        if let Some(reason) = cx.files.registry.discard_damage() {
            // Any partition may have been marked as amnesic in it.
            tracing::error!(%reason, "the registry is damaged; partitions recover from the peers");
            self.may_lack_rows = true;
        }
        if let Some(reason) = cx.files.views.discard_damage() {
            tracing::error!(%reason, "view state is lost; partitions recover from the peers");
            self.may_lack_rows = true;
            if cx.has_peers() {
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
        if (cx.has_peers() || !matches!(cx.options.force_lead, GroupSelection::None))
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
        self.may_lack_rows && (is_from_before_start || biplane_vsr::mutated!(RepairedDamageCounts))
    }

    /// Compares a folder with the shared files, and adds to `recovered` what they know.
    pub(super) fn check(
        &self,
        spec: &GroupSpec,
        recovered: &mut Recovered,
        cx: &mut Context,
    ) -> FolderCheck {
        if let RecoveryOutcome::Refused { .. } | RecoveryOutcome::Unavailable { .. } =
            recovered.outcome
        {
            return FolderCheck::MayOpen;
        }
        if let Some(reason) = unusable_shared_file(spec, recovered, &cx.files) {
            let reason = reason.to_owned();
            *recovered = Recovered::empty(RecoveryOutcome::Refused { reason });
            return FolderCheck::MayOpen;
        }
        let group = spec.group;
        let listed_row = cx.files.registry.row(group, spec.created_revision);
        let facts = self.facts(spec, recovered, listed_row, cx);
        let mut row = listed_row.unwrap_or(RegistryRow::for_member(spec, None, &cx.options));
        match decide(&facts) {
            Decision::Open => {}
            Decision::WaitForFolder => return FolderCheck::DirectoryMissing,
            Decision::ReplaceFolder => {
                cx.files.registry.put(group, row.replacing_folder());
                return FolderCheck::MarkingAmnesic;
            }
            Decision::BecomeAmnesic => {
                // Recovery has already logged the reason for a lost log.
                if listed_row.is_some()
                    && facts.folder == Folder::SegmentsOnly
                    && !facts.has_lost_log
                {
                    tracing::warn!(%group, "superblock.a and superblock.b are missing");
                }
                row.is_amnesic = true;
                cx.files.registry.put(group, row);
                return FolderCheck::MarkingAmnesic;
            }
            Decision::AcceptLostFolder => {
                // A single node reserves offsets in the registry before it assigns them.
                recovered.offset_floor = row.reserved_until;
                cx.findings.record_loss(Loss {
                    group,
                    cause: LossCause::DirectoryLost,
                    next_offset: row.reserved_until,
                    file: None,
                });
            }
            Decision::SkipLostOffsets => skip_lost_offsets(spec, listed_row, recovered, cx),
        }
        add_views(spec, recovered, cx);
        FolderCheck::MayOpen
    }

    fn facts(
        &self,
        spec: &GroupSpec,
        recovered: &Recovered,
        row: Option<RegistryRow>,
        cx: &Context,
    ) -> Facts {
        let revision = spec.created_revision;
        let has_views = recovered.superblock.record.is_some()
            || cx.files.dormant.row(spec.group, revision).is_some();
        let replacements = row.map_or(0, RegistryRow::folder_replacements);
        // The bound counts as it was when the folder's read was queued.
        let may_have_run_through = recovered
            .data_loss_revision
            .unwrap_or(self.may_have_run_through);
        Facts {
            has_peers: cx.has_peers(),
            registration: match row {
                None => Registration::Unlisted,
                Some(row) if row.is_amnesic => Registration::Amnesic,
                Some(_) => Registration::Member,
            },
            folder: match (has_views, recovered.segments.is_empty()) {
                (true, _) => Folder::WithViews,
                (false, false) => Folder::SegmentsOnly,
                (false, true) => Folder::Missing,
            },
            is_loss_accepted: cx.options.force_lead.includes(spec.group),
            is_earlier_folder: replacements != 0 && replacements != recovered.folder_replacements,
            has_lost_log: recovered.has_lost_log(),
            may_have_run: !spec.is_new
                && (self.may_lack_row(revision) || revision <= may_have_run_through),
            has_unsynced_amnesia: self.has_unsynced_amnesia,
            is_usable: recovered.outcome == RecoveryOutcome::Usable,
        }
    }
}

/// Returns what is wrong with a shared file that may have state of this partition.
fn unusable_shared_file<'a>(
    spec: &GroupSpec,
    recovered: &Recovered,
    files: &'a SharedFiles,
) -> Option<&'a str> {
    if recovered.superblock.record.is_some() {
        // Only a partition with files can have ops in the tail log.
        files.tail_log.recovered_records.unavailable()
    } else if spec.is_new {
        None
    } else {
        // A partition without files may have persisted a view in this file.
        files.dormant.damage()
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
    if is_uncertain || recovered.lost_messages_end.is_some() {
        // The node skips to the end of its lease if the registry has it, or else by the configured
        // length of a lease.
        let leased = registry_row.and_then(|registry_row| registry_row.lease_end());
        let leased = leased.unwrap_or(end.saturating_add(cx.options.offset_lease));
        recovered.offset_floor = leased.max(recovered.lost_messages_end.unwrap_or(0));
    }
    if let Some(next_offset) = recovered
        .skipped_from
        .or((recovered.offset_floor > end).then_some(end))
    {
        cx.findings.record_loss(Loss {
            group: spec.group,
            cause: LossCause::WritesLost,
            next_offset,
            // Damage to the end of the last segment looks the same as a lost write.
            file: recovered
                .segments
                .last()
                .map(|it| segments::log_name(it.start)),
        });
    }
}

/// Adds to `recovered` the views from the shared file that are newer than the folder's superblock.
fn add_views(spec: &GroupSpec, recovered: &mut Recovered, cx: &mut Context) {
    let row = cx.files.views.row(spec.group, spec.created_revision);
    let has_lost_log = recovered.has_lost_log() || recovered.has_given_up_memory_log();
    let (Some(mut row), Some(record)) = (row, &mut recovered.superblock.record) else {
        return;
    };
    if has_lost_log {
        // The replica keeps its view, but claims no log view or commit point for a log that it has
        // lost.
        record.view = record.view.max(row.view);
        row.view = record.view;
        row.log_view = View(0);
        row.commit_max = Op::ZERO;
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
