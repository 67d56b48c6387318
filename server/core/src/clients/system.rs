//! Builds the replies that describe the node and its cluster: the roster, the connected clients,
//! statistics and the diagnostic archive (spec chapter 07 sections 8.2 to 8.4). These come from the
//! node's own state and not from the replicated log.

use std::net::Ipv4Addr;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_partition_plane::PartitionStats;
use biplane_wire::request::{GetClient, GetSnapshot, SnapshotType};
use biplane_wire::response::{
    ClientDetails, ClientRecord, ClusterMetadata, ConsumerGroupMembership, NodeRecord, NodeRole,
    NodeStatus, Stats,
};
use biplane_wire::{ClientCode, Codec as _, Counted, ErrorCode, Text32};

use super::credentials::user_of;
use super::session::{RequestInfo, Session};
use super::step::Step;
use crate::config::Member;
use crate::io::{Account, ConnectionId, Job, JobResult};
use crate::monitor::{Totals, metadata_leader};
use crate::setup::{SERVER_VERSION, SERVER_VERSION_NUMBER};

/// Largest archive that is sent, in bytes.
const ARCHIVE_SIZE_MAX: usize = 64 << 20;

/// Checks the permission to see statistics, clients and diagnostic archives.
pub fn may_read_servers(metadata: &MetadataPlane, user: u32) -> Result<(), ErrorCode> {
    metadata.state().authorize(user, Action::ReadServers)
}

/// Checks the global permission `manage_servers`.
pub(super) fn may_manage_servers(metadata: &MetadataPlane, user: Account) -> Result<(), ErrorCode> {
    let permissions = user_of(metadata, user)?.permissions.as_ref();
    let granted = permissions.filter(|it| it.global.manage_servers);
    granted.map(drop).ok_or(ErrorCode::Unauthorized)
}

/// Returns the body of the reply to `GetSnapshot`, which is an archive of diagnostics.
pub(super) fn archive(result: Option<JobResult>) -> Result<Vec<u8>, ErrorCode> {
    match result {
        Some(JobResult::Archive(bytes)) if bytes.len() <= ARCHIVE_SIZE_MAX => Ok(bytes),
        _ => Err(ErrorCode::SnapshotFileCompletionFailed),
    }
}

/// Returns the low 32 bits of a connection's number, which users see as its id.
pub(super) fn shown_id(id: ConnectionId) -> u32 {
    (id & u64::from(u32::MAX)) as u32
}

/// Describes a node, with the address at which this client reaches it. The status is always
/// healthy, because clients ignore a primary with any other status.
pub(super) fn node_record<'a>(
    step: &Step<'a>,
    member: &'a Member,
    info: &RequestInfo,
    role: NodeRole,
) -> NodeRecord<'a> {
    let session = step.sessions.get(info.connection);
    let client = session.map_or(Ipv4Addr::LOCALHOST.into(), |session| session.address.ip());
    // If a load balancer carries this client's transport, the client gets its address for every
    // node.
    let (host, ports) = match (&step.policy.shared_address, session) {
        (Some(front), Some(session)) if front.carries(session.transport) => {
            (front.host.as_str(), front.ports)
        }
        _ => (member.address_for(client), member.ports),
    };
    NodeRecord {
        name: Text32(&member.name),
        ip: Text32(host),
        tcp: ports.tcp,
        quic: ports.quic,
        http: ports.http,
        websocket: ports.websocket,
        role,
        status: NodeStatus::Healthy,
    }
}

/// Returns the body of the reply to `GetClusterMetadata`. It lists every node, and names the
/// metadata primary as the leader.
pub(super) fn cluster_metadata(step: &Step<'_>, info: &RequestInfo) -> Vec<u8> {
    let leader = metadata_leader(step.metadata);
    let role = |member: &Member| {
        if leader == Some(member.replica) {
            NodeRole::Primary
        } else {
            NodeRole::Backup
        }
    };
    let record = |member| node_record(step, member, info, role(member));
    let nodes = Counted(step.policy.identity.roster.iter().map(record).collect());
    let name = Text32(&step.policy.identity.cluster_name);
    ClusterMetadata { name, nodes }.encode()
}

/// Returns the consumer groups that a connection's client has joined.
fn memberships(metadata: &MetadataPlane, session: &Session) -> Vec<ConsumerGroupMembership> {
    let Some(bound) = session.bound else {
        return Vec::new();
    };
    metadata
        .state()
        .memberships_of(bound.client)
        .map(|(stream, topic, group)| ConsumerGroupMembership {
            stream,
            topic,
            group: u32::try_from(group).unwrap_or(u32::MAX),
        })
        .collect()
}

/// Encodes the details of one connection. The result is empty if the connection is gone.
pub(super) fn client_details(step: &Step<'_>, connection: ConnectionId) -> Vec<u8> {
    let Some(session) = step.sessions.get(connection) else {
        return Vec::new();
    };
    let consumer_groups = memberships(step.metadata, session);
    let address = session.address.to_string();
    let client = client_record(connection, session, &address, consumer_groups.len());
    ClientDetails {
        client,
        consumer_groups,
    }
    .encode()
}

pub(super) fn read_client(step: &Step<'_>, body: &[u8], user: u32) -> Result<Vec<u8>, ErrorCode> {
    let wanted = GetClient::decode(body).map_err(|_| ErrorCode::InvalidCommand)?;
    let mut ids = step.sessions.with_sockets().map(|(id, _)| id);
    let Some(id) = ids.find(|id| shown_id(*id) == wanted.client_id) else {
        return Ok(Vec::new());
    };
    may_read_servers(step.metadata, user)?;
    Ok(client_details(step, id))
}

pub(super) fn read_clients(step: &Step<'_>, user: u32) -> Result<Vec<u8>, ErrorCode> {
    may_read_servers(step.metadata, user)?;
    let mut body = Vec::new();
    for (id, session) in step.sessions.with_sockets() {
        let address = session.address.to_string();
        let groups = memberships(step.metadata, session).len();
        client_record(id, session, &address, groups).write(&mut body);
    }
    Ok(body)
}

/// Returns the job that the driver must run for `GetStats` or `GetSnapshot`.
pub(super) fn host_job(
    metadata: &MetadataPlane,
    code: ClientCode,
    body: &[u8],
    user: u32,
) -> Result<Job, ErrorCode> {
    if code == ClientCode::GetStats {
        return may_read_servers(metadata, user).map(|()| Job::HostFacts);
    }
    let wanted = GetSnapshot::decode(body).map_err(|_| ErrorCode::InvalidCommand)?;
    let reports: Vec<SnapshotType> = wanted.types().collect();
    may_read_servers(metadata, user)?;
    if reports.contains(&SnapshotType::All) && reports.len() > 1 {
        return Err(ErrorCode::InvalidCommand);
    }
    Ok(Job::Archive(wanted.compression, reports))
}

/// Returns the body of the reply to `GetStats`.
pub(super) fn stats(
    step: &Step<'_>,
    result: Option<JobResult>,
    partitions: impl Iterator<Item = PartitionStats>,
) -> Result<Vec<u8>, ErrorCode> {
    let Some(JobResult::Host(host)) = result else {
        return Err(ErrorCode::TransientNotAccepted);
    };
    let connections = step.sessions.with_sockets().count() as u64;
    let totals = Totals::of(step.metadata, partitions, connections);
    let stats = Stats {
        process_id: host.process_id,
        cpu_usage: host.cpu_percent,
        total_cpu_usage: host.total_cpu_percent,
        memory_usage: host.memory_bytes,
        total_memory: host.total_memory_bytes,
        available_memory: host.available_memory_bytes,
        run_time: step.wall_micros.saturating_sub(step.started_micros),
        start_time: step.started_micros,
        read_bytes: host.read_bytes,
        written_bytes: host.written_bytes,
        messages_size: totals.bytes,
        streams_count: totals.streams,
        topics_count: totals.topics,
        partitions_count: totals.partitions,
        segments_count: totals.segments,
        messages_count: totals.messages,
        clients_count: count(totals.clients as usize),
        consumer_groups_count: totals.consumer_groups,
        hostname: Text32(&host.hostname),
        os_name: Text32(&host.os_name),
        os_version: Text32(&host.os_version),
        kernel_version: Text32(&host.kernel_version),
        server_version: Text32(SERVER_VERSION),
        server_semver: SERVER_VERSION_NUMBER,
        cache_metrics: Counted(Vec::new()),
        threads_count: count(host.threads),
        free_disk_space: host.free_disk_bytes,
        total_disk_space: host.total_disk_bytes,
    };
    Ok(stats.encode())
}

fn client_record<'a>(
    id: ConnectionId,
    session: &Session,
    address: &'a str,
    groups: usize,
) -> ClientRecord<'a> {
    ClientRecord {
        client_id: shown_id(id),
        user_id: session.bound.map_or(u32::MAX, |bound| bound.user.id),
        transport: session.transport,
        address: Text32(address),
        consumer_groups_count: count(groups),
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
