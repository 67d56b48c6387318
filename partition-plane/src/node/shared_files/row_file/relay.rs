//! Lets the partition planes of a node, one for each shard, share one row file.
//!
//! One plane writes the file for all. The host relays the other planes' changes to it, and relays
//! the durable changes back.

use biplane_wire::GroupId;

use super::{Change, Row, SharedFile};
use crate::node::io::Outputs;

/// What a plane does with the changes to a file.
#[derive(Debug)]
pub(super) enum Role<R> {
    /// The plane is the only one of its node, and writes its own changes.
    Alone,
    /// The plane writes the changes of all planes.
    Writer {
        /// Whether it must still wait until all planes have read their partitions' folders at the
        /// start. The first write replaces a damaged file, so it must include every group whose row
        /// the damage may have destroyed.
        is_paused: bool,
        /// The changes that are durable, and not yet relayed to the other planes.
        written: Vec<Change<R>>,
    },
    /// The plane relays its changes to the writer.
    Follower,
}

impl<R: Row> Role<R> {
    pub(super) fn may_write(&self) -> bool {
        matches!(
            self,
            Self::Alone
                | Self::Writer {
                    is_paused: false,
                    ..
                }
        )
    }

    pub(super) fn on_written(&mut self, changes: &[Change<R>]) {
        if let Self::Writer { written, .. } = self {
            written.extend_from_slice(changes);
        }
    }
}

impl<R: Row> SharedFile<R> {
    /// Makes this plane the writer. It writes nothing before [`Self::allow_writes`].
    pub(crate) fn become_writer(&mut self) {
        self.role = Role::Writer {
            is_paused: true,
            written: Vec::new(),
        };
    }

    pub(crate) fn allow_writes(&mut self, now: u64, out: &mut Outputs) {
        if let Role::Writer { is_paused, .. } = &mut self.role {
            *is_paused = false;
        }
        self.advance_writes(now, out);
    }

    /// Makes this plane a follower. Copies the rows that the writer has read for its groups, and
    /// whether the writer found the file intact or damaged.
    pub(crate) fn become_follower(&mut self, writer: &Self, is_own: impl Fn(GroupId) -> bool) {
        let own = writer.rows.iter().filter(|(group, _)| is_own(**group));
        self.rows = own.map(|(group, row)| (*group, *row)).collect();
        self.damage.clone_from(&writer.damage);
        self.was_found = writer.was_found;
        self.is_loaded = true;
        self.role = Role::Follower;
    }

    /// Returns the changes that the host must relay to other planes.
    #[inline]
    fn relayed(&mut self) -> Option<&mut Vec<Change<R>>> {
        match &mut self.role {
            Role::Alone => None,
            Role::Writer { written, .. } => Some(written),
            Role::Follower => Some(&mut self.waiting),
        }
    }

    #[inline]
    pub(crate) fn has_relayed(&mut self) -> bool {
        self.relayed().is_some_and(|changes| !changes.is_empty())
    }

    pub(crate) fn take_relayed(&mut self) -> Vec<Change<R>> {
        self.relayed().map(std::mem::take).unwrap_or_default()
    }

    /// Queues the changes of a follower for writing.
    pub(crate) fn accept_relayed(&mut self, changes: Vec<Change<R>>) {
        self.requested.extend(changes);
    }
}
