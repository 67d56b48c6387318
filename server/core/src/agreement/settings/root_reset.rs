//! Carries out `biplane recover root-password`, by which an operator replaces a lost password.
//!
//! That command leaves a file in the folder of a stopped node. After its start, the node asks in
//! its reports to become the metadata primary. As primary it proposes an ordinary change of the
//! password. If root is inactive, it then ends root's sessions and tokens, and activates it, unless
//! an Apache Iggy node would go on accepting those tokens. Last, it removes the file.

use biplane_journal::{DiskCompletion, DiskRequest, DiskView};
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_metadata_plane::{MetadataPlane, io};

use crate::agreement::features::Feature;
use crate::agreement::peers::{Peer, Peers};
use crate::agreement::small_file::{FileQueue, SmallFile};
use crate::audit::{Actor, Audit, AuditEvent, AuditResult};
use crate::level::LevelRecord;
use crate::root_password_reset::RootPasswordReset;

pub(super) struct RootReset {
    /// The pending reset, with the hash that it replaces and the new one.
    command: Option<RootPasswordReset>,
    /// Whether the command's file exists.
    file: SmallFile<bool>,
    /// Whether the folder's feature level at the start showed that every node records a change of
    /// root's password.
    are_changes_recorded: bool,
    /// Whether this process has begun to activate root.
    is_reactivating: bool,
}

/// Whether a peer has reported `hash` as that of its first root user.
fn is_first_of(peer: &Peer, hash: &str) -> bool {
    peer.report
        .as_ref()
        .is_some_and(|report| report.settings.root_hash == hash)
}

/// Whether a node may run a build that refuses a user's HTTP tokens only while the user is
/// inactive.
fn has_older_node(peers: &Peers) -> bool {
    let ends_tokens = |level| Feature::RecordedLogins.is_of_level(level);
    let record = peers.own_report().levels.as_ref();
    let is_current = |peer: &Peer| {
        let mut builds = record.into_iter().flat_map(LevelRecord::builds);
        !peer.is_older() && builds.any(|(node, build)| node == peer.id && ends_tokens(build))
    };
    !record.is_some_and(|record| ends_tokens(record.level)) && !peers.iter().all(is_current)
}

impl RootReset {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let command = RootPasswordReset::read(disk);
        Self {
            file: SmallFile::new(
                RootPasswordReset::path(),
                FileQueue::RootPasswordReset,
                command.is_some(),
            ),
            command,
            are_changes_recorded: LevelRecord::read(disk)
                .is_some_and(|record| Feature::RecordedLogins.is_of_level(record.level)),
            is_reactivating: false,
        }
    }

    /// Whether this node needs to become the metadata primary.
    pub(super) fn wants_lead(&self) -> bool {
        self.command.is_some()
    }

    /// Continues the reset for one tick. Returns the removal of the file when that is due.
    pub(super) fn advance(
        &mut self,
        peers: &Peers,
        metadata: &mut MetadataPlane,
        audit: &mut Audit,
        now: u64,
        out: &mut Vec<io::Output>,
    ) -> Option<DiskRequest> {
        let Some(command) = &self.command else {
            return self.file.store(&false, |_| None, now);
        };
        // Wait until the replica has its data and a quorum, and has applied its whole log. The
        // command took its old hash from the whole log, so perhaps from an op that is not applied
        // yet. An earlier comparison would find another hash, and conclude that the password has
        // changed since the command.
        if metadata.unready().is_some() || metadata.commit_min() < metadata.replica().op_head() {
            return None;
        }
        let root = metadata.state().users().by_id().get(&ROOT_USER_ID)?;
        let (name, hash) = (root.username.clone(), root.password_hash.clone());
        let is_done = hash == command.new_hash;
        // Each node hashes the first password with its own salt, and a state transfer brings a
        // peer's hash. So a hash that differs does not prove a change.
        let is_first = !metadata.has_root_password_changed()
            && (self.are_changes_recorded
                || metadata.is_first_root_hash(&hash)
                || peers.iter().any(|peer| is_first_of(peer, &hash)));
        if !is_done && (hash == command.old_hash || is_first) {
            metadata.reset_root_password(&hash, &command.new_hash, out);
            return None;
        }
        // A copy of the command must not undo a deactivation that has followed the reset.
        let is_inactive = is_done && metadata.was_root_inactive_at_password_change();
        if is_inactive && !has_older_node(peers) {
            self.is_reactivating = true;
            metadata.reactivate_root(out);
            return None;
        }
        let result = if is_done {
            AuditResult::Done
        } else {
            AuditResult::Failed("password_changed_since")
        };
        // The audit log records the result, without a user or address as its actor.
        let mut event = AuditEvent::new("recover_root_password", name);
        if is_inactive {
            let detail = "left it deactivated, because older nodes would accept its HTTP tokens; \
                          upgrade them, and repeat the command";
            event = event.with_detail(detail.to_owned());
        } else if self.is_reactivating {
            event = event.with_detail("ended its sessions and tokens, and activated it".to_owned());
        }
        audit.record(&Actor::default(), &event, result, now);
        self.command = None;
        None
    }

    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.on_completion(done, now);
    }

    /// Checks that a pending reset (an "open order") still has its file.
    pub(super) fn check_invariants(&self) {
        assert!(
            self.command.is_none() || *self.file.stored(),
            "an open order keeps its file"
        );
    }
}
