//! Carries out `biplane recover root-password`, by which an operator replaces a lost password.
//!
//! That command leaves a file in the folder of a stopped node. After its start, the node asks in
//! its reports to become the metadata primary. As primary it proposes an ordinary change of the
//! password, and then removes the file.

use biplane_journal::{DiskCompletion, DiskRequest, DiskView};
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_metadata_plane::{MetadataPlane, io};

use crate::core::agreement::small_file::{FileQueue, SmallFile};
use crate::core::audit::{Actor, Audit, AuditEvent, AuditResult};
use crate::core::root_password_reset::RootPasswordReset;

pub(super) struct RootReset {
    /// The pending reset, with the hash that it replaces and the new one.
    command: Option<RootPasswordReset>,
    /// Whether the command's file exists. `SmallFile` tracks the durable value, and builds the disk
    /// request that changes it. `FileQueue` names the disk queue for that request.
    file: SmallFile<bool>,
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
        }
    }

    /// Whether this node needs to become the metadata primary.
    pub(super) fn wants_lead(&self) -> bool {
        self.command.is_some()
    }

    /// Continues the reset for one tick. Returns the removal of the file when that is due.
    pub(super) fn advance(
        &mut self,
        metadata: &mut MetadataPlane,
        audit: &mut Audit,
        now: u64,
        out: &mut Vec<io::Output>,
    ) -> Option<DiskRequest> {
        let Some(command) = &self.command else {
            // Encoding the value as `None` removes the file.
            return self.file.store(&false, |_| None, now);
        };
        // Wait until the replica has its data and a quorum (`unready` is `None`), and has applied
        // its whole log. The command took its old hash from the whole log, so perhaps from an op
        // that is not applied yet. An earlier comparison would find another hash, and conclude that
        // the password has changed since the command.
        if metadata.unready().is_some() || metadata.commit_min() < metadata.replica().op_head() {
            return None;
        }
        let root = metadata.state().users().by_id().get(&ROOT_USER_ID)?;
        if root.password_hash == command.old_hash {
            metadata.reset_root_password(&command.old_hash, &command.new_hash, out);
            return None;
        }
        let result = if root.password_hash == command.new_hash {
            AuditResult::Done
        } else {
            AuditResult::Failed("password_changed_since")
        };
        // The audit log records the result, without a user or address as its actor.
        let event = AuditEvent::new("recover_root_password", &root.username);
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
