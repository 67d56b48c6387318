//! Claims about a node as operators and applications see it: O18, a ready node has the data; O19,
//! consumer groups end up with live members; O20, requests are served with their user's rights.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::MetadataState;
use biplane_wire::{ClientId, GroupId, Op, Operation, PrepareHeader, ReplyHeader};

use super::committed::Committed;
use super::{GroupKey, Look, Violation, show_group};
use crate::machine::{Answer, Call, Machine, commit_min};

/// The end of every canonical log at one moment.
type Ends = Vec<(GroupKey, Op)>;

/// O18. A node that lost its disk asks its peers, and is never ready without what was committed
/// before it started. Any other node may be hearing old frames, and needs some ticks to notice
/// that it lacks an op: it must not stay ready for longer.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// By node: the ops that it must fetch after it has lost its disk.
    refills: BTreeMap<u8, Ends>,
    /// By ready node: ticks since it became ready, the ops that it must have now, and those that it
    /// must have next.
    nodes: BTreeMap<u8, (u64, Ends, Ends)>,
    pub(crate) checked: u64,
}

fn ends(committed: &Committed) -> Ends {
    committed
        .groups()
        .map(|(key, canon)| (*key, canon.last()))
        .collect()
}

impl Readiness {
    pub(crate) fn started(&mut self, node: u8, has_forgotten: bool, committed: &Committed) {
        let owed = if has_forgotten {
            ends(committed)
        } else {
            Ends::new()
        };
        self.refills.insert(node, owed);
        self.nodes.remove(&node);
    }

    /// A group has lost its ops above `prefix`.
    pub(crate) fn rewind(&mut self, key: GroupKey, prefix: Op) {
        let owed = self
            .nodes
            .values_mut()
            .flat_map(|(_, owed, next)| [owed, next]);
        let ends = owed.chain(self.refills.values_mut()).flatten();
        ends.filter(|it| it.0 == key)
            .for_each(|it| it.1 = it.1.min(prefix));
    }

    /// `grace` is in ticks of the node.
    pub(crate) fn tick(
        &mut self,
        look: Look<'_>,
        grace: u64,
        committed: &Committed,
    ) -> Result<(), Violation> {
        let Some(machine) = look.machine.filter(|machine| machine.is_ready()) else {
            self.nodes.remove(&look.node);
            return Ok(());
        };
        let (ticks, owed, next) = self.nodes.entry(look.node).or_default();
        if ticks.is_multiple_of(grace) {
            *owed = std::mem::replace(next, ends(committed));
        }
        *ticks += 1;
        let refill = self.refills.get(&look.node).into_iter().flatten();
        for (key, op) in refill.chain(&*owed) {
            let exists = machine
                .facts(key.group)
                .is_some_and(|it| it.incarnation == key.incarnation);
            let held = machine
                .replica(key.group)
                .map_or(Op::ZERO, |it| it.op_head());
            self.checked += 1;
            if exists && held < *op {
                let text = format!(
                    "n{} is ready with op {held}; op {op} is long committed",
                    look.node
                );
                return Err(Violation::new("O18 ready has the data", key.group, text));
            }
        }
        Ok(())
    }
}

/// O19. A partition of a consumer group with members that no live member owns, if there is one.
pub(crate) fn orphaned_partition(
    state: &MetadataState,
    is_live: impl Fn(ClientId) -> bool,
) -> Option<String> {
    for stream in state.streams().by_id().values() {
        for topic in stream.topics().values() {
            for group in topic
                .groups()
                .values()
                .filter(|it| !it.members().is_empty())
            {
                let live = || {
                    group
                        .members()
                        .values()
                        .filter(|member| is_live(member.client))
                };
                let mut partitions = topic.partitions.iter().map(|partition| partition.id);
                if let Some(id) = partitions.find(|id| !live().any(|member| member.may_poll(*id))) {
                    let name = GroupId::partition(stream.id, topic.id, id).map(show_group)?;
                    return Some(format!(
                        "O19 live members: none of group {} polls {name}",
                        group.id
                    ));
                }
            }
        }
    }
    None
}

/// O20. A node judges rights by the metadata that it has applied, so the oracle does too.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// Id and time of creation of the user that each client logged in as.
    users: BTreeMap<ClientId, (u32, Option<u64>)>,
    /// By token: calls whose user lacked the right on arrival, and the metadata op of that moment.
    forbidden: BTreeMap<u64, (ClientId, Operation, Op)>,
    logins: BTreeMap<u64, (ClientId, u32)>,
    pub(crate) checked: u64,
}

impl Rights {
    /// The rules of chapter 05 for global permissions, the only kind that the workload grants.
    fn allows(&self, state: &MetadataState, client: ClientId, operation: Operation) -> bool {
        use Operation as O;
        let Some(&(id, created_at)) = self.users.get(&client).filter(|(id, _)| *id != 0) else {
            return true;
        };
        let user = state
            .users()
            .by_id()
            .get(&id)
            .filter(|it| Some(it.created_at) == created_at);
        user.is_some_and(|user| {
            let may = user
                .permissions
                .as_ref()
                .map(|it| it.global)
                .unwrap_or_default();
            let manages_topics = may.manage_streams || may.manage_topics;
            match operation {
                O::SendMessages => may.send_messages || manages_topics,
                O::NonReplicated | O::StoreConsumerOffset | O::DeleteConsumerOffset => {
                    may.poll_messages || may.read_topics || may.read_streams || manages_topics
                }
                O::CreateStream | O::DeleteStream => may.manage_streams,
                O::CreateTopic
                | O::DeleteTopic
                | O::PurgeTopic
                | O::CreatePartitions
                | O::DeletePartitions => manages_topics,
                O::CreateUser | O::DeleteUser | O::UpdatePermissions => may.manage_users,
                _ => true,
            }
        })
    }

    /// A call reaches a node.
    pub(crate) fn called(&mut self, machine: &dyn Machine, token: u64, call: &Call) {
        let (client, operation) = match *call {
            Call::Register { client, user_id } => {
                self.logins.insert(token, (client, user_id));
                return;
            }
            Call::Request {
                client, operation, ..
            } => (client, operation),
            Call::Poll { reader, .. } => (reader.client, Operation::NonReplicated),
            _ => return,
        };
        if machine
            .metadata()
            .is_some_and(|state| !self.allows(state, client, operation))
        {
            let applied = commit_min(machine, GroupId::METADATA);
            self.forbidden.insert(token, (client, operation, applied));
        }
    }

    pub(crate) fn answered(
        &mut self,
        machine: &dyn Machine,
        (token, answer): (u64, &Answer),
        committed: &Committed,
    ) -> Result<(), Violation> {
        let Some(state) = machine.metadata() else {
            return Ok(());
        };
        if let (Some((client, id)), Answer::Registered { .. }) =
            (self.logins.remove(&token), answer)
        {
            let created_at = state.users().by_id().get(&id).map(|user| user.created_at);
            self.users.insert(client, (id, created_at));
        }
        let Some((client, operation, since)) = self.forbidden.remove(&token) else {
            return Ok(());
        };
        self.checked += 1;
        let is_served = match answer {
            // The cached reply of a request that was executed earlier proves nothing.
            Answer::Replied { code: 0, message } => {
                !operation.is_metadata() || message.header::<ReplyHeader>().op() > since
            }
            answer => matches!(answer, Answer::Polled { status: 0, .. }),
        };
        // The right may have been granted while the call waited.
        let mut later = committed
            .canon(GroupKey::METADATA)
            .into_iter()
            .flat_map(|it| it.iter().skip(since.0 as usize));
        let grants = |it: &biplane_wire::Message| {
            it.header::<PrepareHeader>().operation() == Operation::UpdatePermissions
        };
        if is_served && !later.any(grants) {
            let text = format!(
                "client {:x} is served {operation:?} without the right",
                client.0
            );
            return Err(Violation::new("O20 rights", GroupId::METADATA, text));
        }
        Ok(())
    }
}
