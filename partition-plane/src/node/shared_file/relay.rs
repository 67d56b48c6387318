//! A shared file on a node with several planes: one of them writes it for all.

use biplane_wire::GroupId;

use super::{Change, Row, SharedFile};
use crate::node::io::Outputs;

/// What a plane does with the changes of a file.
#[derive(Debug)]
pub(super) enum Role<R> {
    /// It writes its own.
    Alone,
    /// It writes those of all planes.
    Writer {
        /// Not yet.
        is_held: bool,
        /// Durable, and not yet told to the other planes.
        written: Vec<Change<R>>,
    },
    /// It leaves its own to the writer.
    Follower,
}

impl<R: Row> Role<R> {
    pub(super) fn may_write(&self) -> bool {
        matches!(self, Self::Alone | Self::Writer { is_held: false, .. })
    }

    pub(super) fn note_written(&mut self, changes: &[Change<R>]) {
        if let Self::Writer { written, .. } = self {
            written.extend_from_slice(changes);
        }
    }
}

impl<R: Row> SharedFile<R> {
    /// Becomes the writer, from [`Self::release`] on.
    pub(crate) fn lead(&mut self) {
        self.role = Role::Writer {
            is_held: true,
            written: Vec::new(),
        };
    }

    pub(crate) fn release(&mut self, now: u64, out: &mut Outputs) {
        if let Role::Writer { is_held, .. } = &mut self.role {
            *is_held = false;
        }
        self.pump(now, out);
    }

    /// Takes over what the writer has read of this plane's groups.
    pub(crate) fn follow(&mut self, writer: &Self, is_own: impl Fn(GroupId) -> bool) {
        let own = writer.rows.iter().filter(|(group, _)| is_own(**group));
        self.rows = own.map(|(group, row)| (*group, *row)).collect();
        self.damage.clone_from(&writer.damage);
        self.was_found = writer.was_found;
        (self.is_loaded, self.role) = (true, Role::Follower);
    }

    /// The changes that another plane must hear of.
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

    /// Takes the changes of a follower.
    pub(crate) fn stage(&mut self, changes: Vec<Change<R>>) {
        self.staged.extend(changes);
    }
}
