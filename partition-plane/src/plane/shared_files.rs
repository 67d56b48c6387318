//! The files that all partitions share (see [`crate::node::rows`]): what they say about a folder
//! that was read.

use biplane_journal::{DiskError, DiskErrorKind, DiskView};
use biplane_wire::{GroupId, Op, View};

use super::PartitionPlane;
use crate::config::options::{Loss, LossCause};
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::node::context::Context;
use crate::node::rows::{DormantViews, Known};
use crate::node::shared_file::{self, Row as _, SharedFile};
use crate::recovery::scan::is_medium_error;
use crate::recovery::{Recovered, Verdict, Views};

/// The three files as they were read.
pub(super) type SharedFiles = (
    SharedFile<DormantViews>,
    SharedFile<Known>,
    SharedFile<Views>,
);

/// Blocks on the disk.
pub(super) fn read(identity: NodeIdentity, view: &dyn DiskView) -> SharedFiles {
    (
        SharedFile::read(identity, view),
        SharedFile::read(identity, view),
        SharedFile::read(identity, view),
    )
}

/// The partition is gone.
pub(super) fn remove_rows(group: GroupId, revision: u64, cx: &mut Context) {
    cx.registry.remove(group, revision);
    cx.views.remove(group, revision);
    cx.dormant.remove(group, revision);
}

/// What this node may have forgotten.
#[derive(Debug, Default, Clone)]
pub(super) struct Amnesia {
    /// See [`PartitionPlane::set_refilled_revision`].
    pub(super) refilled_revision: u64,
    has_lost_registry: bool,
    has_lost_views: bool,
}

/// Whether a replica remembers what it did.
pub(super) enum Memory {
    /// It does, or the registry says that it may not, or an operator accepted the loss.
    Intact,
    /// It may not. It is opened when that mark is durable.
    Marking,
    /// It has run here, and its files are gone.
    DirectoryMissing,
}

impl Amnesia {
    /// Takes over the files, unless that was done before.
    pub(super) fn adopt(&mut self, (dormant, registry, views): SharedFiles, cx: &mut Context) {
        if cx.dormant.is_loaded() {
            return;
        }
        cx.dormant.adopt(dormant);
        cx.registry.adopt(registry);
        cx.views.adopt(views);
        if let Some(reason) = cx.registry.discard_damage() {
            // Any partition may have been marked in it.
            tracing::error!(%reason, "the registry is damaged; partitions recover from the peers");
            self.has_lost_registry = true;
        }
        if let Some(reason) = cx.views.discard_damage() {
            tracing::error!(%reason, "view state is lost; partitions recover from the peers");
            self.has_lost_views = true;
        }
    }

    /// Compares a folder with the shared files, and adds to `found` what they know.
    pub(super) fn check(
        &self,
        spec: &GroupSpec,
        found: &mut Recovered,
        cx: &mut Context,
    ) -> Memory {
        let (group, revision) = (spec.group, spec.created_revision);
        let has_superblock = found.superblock.record.is_some();
        if let Verdict::Refused { .. } | Verdict::Unavailable { .. } = found.verdict {
            return Memory::Intact;
        }
        // A partition without files may have persisted a view in the file that cannot be read. One
        // that is created right now has not.
        if let Some(reason) = cx
            .dormant
            .damage()
            .filter(|_| !spec.is_new && !has_superblock)
        {
            let reason = reason.to_owned();
            *found = Recovered::empty(Verdict::Refused { reason });
            return Memory::Intact;
        }
        let known = cx.registry.row(group, revision);
        let lacks_state = !has_superblock && cx.dormant.row(group, revision).is_none();
        let is_missing = lacks_state && found.segments.is_empty();
        if cx.is_replicated() {
            if let Some(known) = known.filter(|known| !known.is_amnesic) {
                let is_ordered = cx.options.force_lead.includes(group);
                if is_missing && !is_ordered && !biplane_vsr::mutated!(MissingStartsEmpty) {
                    return Memory::DirectoryMissing;
                }
                if is_missing || known.refills() != 0 && known.refills() != found.refills {
                    cx.registry.put(group, known.replacing_folder());
                    return Memory::Marking;
                }
            }
            let refilled = found.refilled_revision.unwrap_or(self.refilled_revision);
            let may_have_run = !spec.is_new && (self.has_lost_registry || revision <= refilled);
            let has_forgotten = known.map_or(may_have_run, |_| lacks_state)
                || found.has_lost_log()
                || self.has_lost_views && !spec.is_new;
            if has_forgotten && !known.is_some_and(|known| known.is_amnesic) {
                let mut known = known.unwrap_or(Known::member(spec, None, &cx.options));
                known.is_amnesic = true;
                cx.registry.put(group, known);
                return Memory::Marking;
            }
        } else if let Some(known) = known.filter(|_| is_missing) {
            if !cx.options.force_lead.includes(group) {
                return Memory::DirectoryMissing;
            }
            found.offset_floor = known.reserved;
            cx.losses.push(Loss {
                group,
                cause: LossCause::DirectoryLost,
                next_offset: known.reserved,
            });
        } else if found.verdict == Verdict::Usable {
            skip_lost_offsets(spec, known, found, cx);
        }
        add_views(spec, found, cx);
        Memory::Intact
    }
}

/// A node without peers goes on above every offset that it may have given out and lost.
fn skip_lost_offsets(
    spec: &GroupSpec,
    known: Option<Known>,
    found: &mut Recovered,
    cx: &mut Context,
) {
    // With a persisted policy the files tell of every message that was acknowledged or polled.
    let is_in_doubt = !spec.options.needs_prepare_log()
        && !biplane_vsr::mutated!(LeaseNotSkipped)
        && found.superblock.record.is_some()
        && known.is_some_and(|known| known.may_have_lost_writes(&cx.options));
    let end = found.segments.last().map_or(0, |segment| segment.next);
    if is_in_doubt || found.lost_through.is_some() {
        let leased = known.and_then(|known| known.leased());
        let leased = leased.unwrap_or(end.saturating_add(cx.options.offset_lease));
        found.offset_floor = leased.max(found.lost_through.unwrap_or(0));
    }
    if let Some(next_offset) = found.skipped.or((found.offset_floor > end).then_some(end)) {
        cx.losses.push(Loss {
            group: spec.group,
            cause: LossCause::WritesLost,
            next_offset,
        });
    }
}

/// Adds to what a folder holds the views that its superblock does not have yet.
fn add_views(spec: &GroupSpec, found: &mut Recovered, cx: &mut Context) {
    let row = cx.views.row(spec.group, spec.created_revision);
    let has_lost_log = found.has_lost_log();
    let (Some(mut row), Some(record)) = (row, &mut found.superblock.record) else {
        return;
    };
    if has_lost_log {
        // The view stays, the log that is given up does not.
        record.view = record.view.max(row.view);
        (row.view, row.log_view, row.commit_max) = (record.view, View(0), Op::ZERO);
        cx.views.put(spec.group, row);
    } else if row > Views::of(row.revision, record) && row.log_view >= record.log_view {
        found.views = Some(row);
        found.log.heed_commit(row.commit_max);
    }
}

impl PartitionPlane {
    /// Checks, before a plane opens, that the files which all partitions share are available. The
    /// plane takes one that it cannot read for damaged, and replaces it. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// A file cannot be read for a cause other than damage, such as a missing permission.
    pub fn check_shared_files(view: &dyn DiskView) -> Result<(), DiskError> {
        for name in [DormantViews::NAME, Known::NAME, Views::NAME] {
            match view.read(&shared_file::path(name), 0, &mut [0]) {
                Err(error) if error.kind != DiskErrorKind::NotFound && !is_medium_error(&error) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Says that partitions created up to this metadata revision may have run here before the node
    /// lost its data. The host calls it before it opens them.
    pub fn set_refilled_revision(&mut self, revision: u64) {
        self.amnesia.refilled_revision = self.amnesia.refilled_revision.max(revision);
    }
}
