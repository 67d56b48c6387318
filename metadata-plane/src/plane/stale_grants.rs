//! Tracks stale grants: entries of a user's permissions for a stream or topic that does not exist.
//!
//! Ids are reused, and a deletion does not change permissions, so such an entry would apply to the
//! next stream or topic with that id. Every replica therefore marks the entries that a deletion
//! leaves behind. The primary removes them with ordinary `UpdatePermissions` ops before it reuses
//! the id. Clients of protocol 0.11 may also grant an id before it exists, and expect to see that
//! entry. So the primary marks it only when a creation is about to take the id.
//!
//! An entry *dangles* if its stream or topic does not exist. To *mark* it is to add it to the set
//! of stale grants.

use std::collections::BTreeSet;

use biplane_wire::request::UpdatePermissions;
use biplane_wire::{
    ClientId, Codec as _, Identifier, Operation, OptionalPermissions, PermissionsBlock,
    PrepareHeader,
};

use crate::state::MetadataState;
use crate::state::ids::lowest_free;
use crate::state::users::ROOT_USER_ID;

/// An entry of a user's permissions: for a stream, or for a topic in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) user: u32,
    pub(super) stream: u32,
    pub(super) topic: Option<u32>,
}

/// Returns the entries whose stream or topic does not exist.
pub(super) fn dangling(state: &MetadataState) -> BTreeSet<Grant> {
    let mut found = BTreeSet::new();
    // Root is skipped, because its permissions cannot be changed.
    for (&user, record) in state.users().by_id().range(ROOT_USER_ID + 1..) {
        for (&stream, entry) in record.permissions.iter().flat_map(|it| &it.streams) {
            let grant = |topic| Grant {
                user,
                stream,
                topic,
            };
            let Some(topics) = state.streams().by_id().get(&stream).map(|it| it.topics()) else {
                found.insert(grant(None));
                continue;
            };
            let missing = entry.topics.keys().filter(|id| !topics.contains_key(id));
            found.extend(missing.map(|id| grant(Some(*id))));
        }
    }
    found
}

/// Returns the entries that would apply to the stream or topic of this request, if it were created
/// next. Any other request has none.
pub(super) fn inherited(state: &MetadataState, operation: Operation, body: &[u8]) -> Vec<Grant> {
    let streams = state.streams();
    let next = match operation {
        Operation::CreateStream => Some((lowest_free(streams.by_id()), None)),
        Operation::CreateTopic => Identifier::decode(body)
            .ok()
            .and_then(|it| streams.stream(&it))
            .map(|it| (it.id, Some(lowest_free(it.topics())))),
        _ => None,
    };
    let of_id = |id| {
        let all = dangling(state).into_iter();
        all.filter(|it| (it.stream, it.topic) == id).collect()
    };
    next.map_or_else(Vec::new, of_id)
}

/// The permission entries that must be removed.
#[derive(Debug, Default)]
pub(super) struct StaleGrants {
    stale: BTreeSet<Grant>,
    /// The entries that were already dangling before the deletion that is being applied.
    before: BTreeSet<Grant>,
    /// Whether a warning has been logged that the entries cannot be removed.
    pub(super) is_warned: bool,
}

impl StaleGrants {
    /// Marks all dangling entries, because a snapshot does not show whether an entry was granted
    /// before or after a deletion.
    pub(super) fn of_snapshot(state: &MetadataState) -> Self {
        Self {
            stale: dangling(state),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stale.is_empty()
    }

    pub(super) fn mark(&mut self, grants: Vec<Grant>) {
        self.stale.extend(grants);
    }

    /// Before a deletion, records the entries that already dangle, so that `after_apply` does not
    /// mark them.
    pub(super) fn before_apply(&mut self, operation: Operation, state: &MetadataState) {
        if matches!(operation, Operation::DeleteStream | Operation::DeleteTopic) {
            self.before = dangling(state);
        }
    }

    /// Updates the marks after a prepare was applied successfully.
    pub(super) fn after_apply(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        state: &MetadataState,
    ) {
        use Operation as O;
        let operation = header.operation();
        let is_deletion = matches!(operation, O::DeleteStream | O::DeleteTopic);
        // These ops can make a mark obsolete.
        let may_clear = matches!(
            operation,
            O::CreateStream | O::CreateTopicWithAssignments | O::DeleteUser | O::UpdatePermissions
        );
        if !(is_deletion || may_clear && !self.is_empty()) {
            return;
        }
        // Only a client's update grants the entries anew. The primary's own removal may have been
        // built before a later deletion, and so may still contain stale entries.
        // Client id 0 marks an op that the primary has proposed itself.
        let is_granted = operation == O::UpdatePermissions && header.client() != ClientId(0);
        let update = is_granted
            .then(|| UpdatePermissions::decode(body).ok())
            .flatten();
        let regranted = update
            .and_then(|it| state.users().user(&it.user))
            .map(|it| it.id);
        let now = dangling(state);
        self.stale
            .retain(|it| now.contains(it) && Some(it.user) != regranted);
        if is_deletion {
            self.stale.extend(now.difference(&self.before));
        }
        self.is_warned &= !is_deletion;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Grant> + '_ {
        self.stale.iter().copied()
    }

    /// Returns the marked entries of one user, and the body of the operation that removes them.
    pub(super) fn next_removal(&self, state: &MetadataState) -> Option<(Vec<Grant>, Vec<u8>)> {
        let user = self.stale.first()?.user;
        let grants: Vec<Grant> = self.iter().take_while(|it| it.user == user).collect();
        let mut permissions = state.users().permissions(user)?.clone();
        for grant in &grants {
            match (grant.topic, permissions.streams.get_mut(&grant.stream)) {
                (Some(topic), Some(entry)) => _ = entry.topics.remove(&topic),
                _ => _ = permissions.streams.remove(&grant.stream),
            }
        }
        let block = permissions.encode();
        let update = UpdatePermissions {
            user: Identifier::Numeric(user),
            permissions: OptionalPermissions(Some(PermissionsBlock::parse(&block).ok()?)),
        };
        Some((grants, update.encode()))
    }
}
