//! The state of the node's disk as the groups see it: its free space, whether it keeps up, and
//! their write backlog.
//!
//! The plane updates it on each tick. Groups consult it to refuse sends, withhold acknowledgements,
//! or sync early.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

use super::backup_throttle::BackupThrottle;
use super::producer_throttle::DiskGrant;
use super::write_backlog::{DiskPace, PlaneBacklog};

#[derive(Default)]
pub(crate) struct DiskState {
    /// Whether the disk is too full for messages, so that sends are refused.
    pub(crate) is_full: bool,
    /// Whether only the reserve is left, which is too small to flush the messages of all deferred
    /// ops.
    pub(crate) has_only_reserve: bool,
    /// Whether the host compresses segments now: it has the setting, and the feature is on.
    pub(crate) compresses: bool,
    /// Applies only while the host compresses.
    pub(crate) backup_throttle: BackupThrottle,
    /// Whether inodes are so scarce that a consumer's first offset, which creates a file, is
    /// refused.
    pub(crate) lacks_inodes: bool,
    /// Whether the disk keeps up with the write backlog of all planes of the node, is behind, or
    /// has stalled.
    pub(crate) pace: DiskPace,
    /// This plane's part of the node's write backlog.
    pub(crate) backlog: PlaneBacklog,
    /// The host's grant for this tick.
    grant: DiskGrant,
    /// The total bytes that had entered the backlog (`accepted_bytes`) when the current grant
    /// arrived.
    accepted_before: u64,
    preallocating: BTreeSet<GroupId>,
}

impl DiskState {
    /// Whether the disk is behind for a reason other than a lack of space. A full disk blocks only
    /// sends, because consumer offsets and drop markers are what frees it.
    pub(crate) fn is_slow(&self) -> bool {
        self.pace != DiskPace::KeepsUp && !self.is_full
    }

    /// Whether the node has no space for messages, so that its prepare logs should shrink at once.
    /// The throttle of a node that compresses notices that at the next tick, and the host up to a
    /// second later.
    pub(crate) fn must_shrink_logs(&self) -> bool {
        self.is_full || self.compresses && self.backup_throttle.is_active()
    }

    pub(crate) fn renew_grant(&mut self, grant: DiskGrant) {
        self.grant = grant;
        self.accepted_before = self.backlog.totals().accepted_bytes();
    }

    /// Whether acknowledgements of messages are withheld, because the disk is behind or this tick's
    /// grant is used up.
    pub(crate) fn withholds_send_acks(&self) -> bool {
        let accepted = self.backlog.totals().accepted_bytes();
        self.pace != DiskPace::KeepsUp
            || accepted >= self.accepted_before.saturating_add(self.grant.bytes)
    }

    /// Whether the backlog is so large that groups sync after each flush, without waiting for the
    /// sync delay. The node has `planes` partition planes, one for each shard, and each gets an
    /// equal part of the threshold.
    pub(crate) fn has_large_backlog(&self, planes: usize) -> bool {
        self.backlog.totals().backlog() >= self.grant.sync_from / planes as u64
    }

    /// Whether the node withholds acknowledgements until fewer groups have unsynced data.
    pub(crate) fn must_sync_all(&self) -> bool {
        self.grant.must_sync_all
    }

    /// Whether a group reserves the space of a whole segment when the segment begins.
    pub(crate) fn preallocates(&self, group: GroupId) -> bool {
        self.preallocating.contains(&group)
    }

    pub(crate) fn set_preallocating(&mut self, group: GroupId, is_preallocating: bool) {
        if is_preallocating {
            self.preallocating.insert(group)
        } else {
            self.preallocating.remove(&group)
        };
    }
}
