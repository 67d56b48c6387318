//! Serves two operator commands: listing the members of consumer groups, and evicting a client. An
//! eviction ends the client's session and with it its memberships, which frees the partitions of a
//! stuck consumer. This file also finds the members that a stop has to log out.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::io::{DISCONNECT_REQUEST, Input, LogoutOutcome};
use biplane_wire::{ClientId, ErrorCode, EvictionReason, Operation, ReplicaId, ReplyHeader, v12};
use serde::Serialize;

use super::pending::Wait;
use super::session::Sessions;
use super::step::{Step, require_metadata};
use super::system::{may_manage_servers, shown_id};
use crate::io::{Account, Evictee, Output};

/// One membership of a client.
#[derive(Debug, Serialize)]
pub struct MemberRow {
    /// `0x` and 32 hexadecimal digits.
    client: String,
    user: Option<String>,
    /// The address of the client's latest connection to this node, if it has one.
    address: Option<String>,
    /// The node that the client is connected to, if its cached replies show it. `None` for protocol
    /// 0.12, where a session can have several connections.
    replica: Option<u8>,
    stream: String,
    topic: String,
    consumer_group: String,
    /// The member's number within the consumer group.
    member: u32,
    partitions: Vec<u32>,
}

/// Returns the node that a client is connected to. Only the primary accepts a write, and only from
/// its own connections, so the `replica` of the latest reply names that node. A reply to a login
/// proves nothing, since any node accepts logins.
pub(super) fn node_of(metadata: &MetadataPlane, client: ClientId) -> Option<ReplicaId> {
    let reply = metadata
        .session(client)?
        .latest_reply()
        .header::<ReplyHeader>();
    (reply.operation_byte() != Operation::Register.as_u8()).then(|| reply.frame.replica())
}

/// Returns a row for every member of every consumer group.
pub(crate) fn members(metadata: &MetadataPlane, sessions: &Sessions) -> Vec<MemberRow> {
    let state = metadata.state();
    let row = |client: ClientId, (stream, topic, group)| {
        let stream = state.streams().by_id().get(&stream)?;
        let topic = stream.topics().get(&topic)?;
        let group = topic.groups().get(&group)?;
        let (key, member) = group.member_of(client)?;
        let user = metadata
            .session(client)
            .and_then(|it| state.users().by_id().get(&it.user_id));
        let connection = sessions
            .connections_of(client)
            .next_back()
            .and_then(|id| sessions.get(id));
        Some(MemberRow {
            client: format!("{:#034x}", client.0),
            user: user.map(|user| user.username.clone()),
            address: connection.map(|session| session.address.to_string()),
            replica: node_of(metadata, client)
                .filter(|_| !v12::is_key(client))
                .map(|node| node.0),
            stream: stream.name.clone(),
            topic: topic.name.clone(),
            consumer_group: group.name.clone(),
            member: key,
            partitions: member.partitions.clone(),
        })
    };
    let of_client = |client| {
        state
            .memberships_of(client)
            .filter_map(move |it| row(client, it))
    };
    state.members().flat_map(of_client).collect()
}

/// Returns the 0.11 members that a draining node must log out itself, with their epochs. Apache
/// Iggy never logs out the members of another node, so under its lead they would keep their
/// partitions for ever. Without a quorum no logout can commit, and none is returned.
pub(crate) fn members_to_log_out(step: &Step<'_>) -> Vec<(ClientId, u64)> {
    let (metadata, sessions) = (step.metadata, &*step.sessions);
    let has_iggy = || !step.agreement.iggy_nodes().is_empty();
    if !(sessions.is_draining() && has_iggy() && metadata.reaches_quorum()) {
        return Vec::new();
    }
    let of_this_node = |client| {
        let epoch = metadata.session(client)?.epoch;
        let connection = sessions.v11_connection_of(client);
        let bound = connection.and_then(|id| sessions.bound(id));
        // A client that has followed the handover has closed its connection, but the logout that
        // follows may have failed in the view change.
        let is_here = bound.is_some_and(|bound| bound.epoch == epoch)
            || metadata.is_ending(client, epoch)
            || node_of(metadata, client) == Some(step.policy.identity.replica);
        is_here.then_some((client, epoch))
    };
    let members = metadata.state().members().filter(|it| !v12::is_key(*it));
    members.filter_map(of_this_node).collect()
}

/// Logs a client out on an operator's request. `number` identifies that request, and the answer
/// (`Output::Evicted`) repeats it.
pub(super) fn evict_for(step: &mut Step<'_>, number: u64, operator: Account, evictee: Evictee) {
    let client = match find_evictee(step, operator, evictee) {
        Ok(client) => client,
        Err(code) => return step.out.push(Output::Evicted(number, Err(code))),
    };
    // A client may have memberships but no session. Epoch 1 is then a placeholder.
    let session = step.metadata.session(client).map_or(1, |it| it.epoch);
    notify_evicted_client(step, client);
    let token = step.pending.add(Wait::Eviction(number));
    let request = DISCONNECT_REQUEST;
    step.send_to_metadata(Input::Logout {
        token,
        client,
        session,
        request,
    });
}

/// Returns the client to evict. Fails while the node is still fetching lost metadata, or if the
/// operator lacks the permission.
fn find_evictee(
    step: &Step<'_>,
    operator: Account,
    evictee: Evictee,
) -> Result<ClientId, ErrorCode> {
    require_metadata(step.metadata)?;
    may_manage_servers(step.metadata, operator)?;
    let is_known = |client: &ClientId| {
        let mut memberships = step.metadata.state().memberships_of(*client);
        step.metadata.session(*client).is_some() || memberships.next().is_some()
    };
    let client = match evictee {
        Evictee::Client(client) => Some(client).filter(is_known),
        Evictee::Connection(shown) => {
            let mut sockets = step.sessions.with_sockets();
            let found = sockets.find(|(id, _)| shown_id(*id) == shown);
            found.and_then(|(_, session)| Some(session.bound?.client))
        }
    };
    client.ok_or(ErrorCode::ResourceNotFound)
}

/// Tells a 0.11 `client` that its session has ended, if it is connected to this node, and logs its
/// connection out. Returns the epoch of the session.
pub(super) fn notify_evicted_client(step: &mut Step<'_>, client: ClientId) -> Option<u64> {
    let id = step.sessions.v11_connection_of(client)?;
    Some(
        step.evict_connection(id, EvictionReason::StaleClient)?
            .epoch,
    )
}

/// Answers the operator's request `number` with the result of its logout.
pub(super) fn on_evicted(step: &mut Step<'_>, number: u64, outcome: LogoutOutcome) {
    let result = match outcome {
        LogoutOutcome::LoggedOut { .. } => Ok(()),
        // The logout has not committed so far. The metadata plane keeps retrying, so it still may.
        LogoutOutcome::Transient(_) => Err(ErrorCode::TransientNotCommitted),
    };
    step.out.push(Output::Evicted(number, result));
}
