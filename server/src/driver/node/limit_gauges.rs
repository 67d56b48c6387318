//! Every limit of docs/reference/limits.md as figures, for the metrics.

use biplane_metadata_plane::FRESHNESS_TICKS;
use biplane_partition_plane::REMEMBERED_MAX;
use biplane_wire::GroupId;

use super::exports::EXPORTS_MAX;
use super::passwords;
use crate::core::Core;
use crate::driver::connection::{ListenerState, REQUESTS_MAX};
use crate::driver::http::HEAD_MAX;
use crate::driver::limits::{
    ANONYMOUS_REQUEST_MAX, CONNECTION_BYTES, Limits, STALL_CHECKS, descriptors,
};
use crate::driver::observe;
use crate::driver::os::platform;
use crate::driver::queries::node_report::LimitReport;

/// The queues of frames to the peers.
pub(super) struct PeerQueues {
    pub(super) fullest_bytes: usize,
    /// Frames that a full queue dropped.
    pub(super) dropped: u64,
}

/// All limits.
pub(super) fn rows(state: &ListenerState, core: &Core, to_peers: PeerQueues) -> Vec<LimitReport> {
    use LimitReport as Row;
    let Limits {
        shares,
        counts,
        clients,
        http,
        ..
    } = &*state.limits;
    let (limits, held) = (&state.limits, core.memory());
    let ((open, anonymous), (open_http, _)) = (clients.counts(), http.counts());
    let streams = core.metadata().state().streams().by_id();
    let topics = streams.values().map(|stream| stream.topics().len()).max();
    let all_topics = streams.values().flat_map(|stream| stream.topics().values());
    let partitions = all_topics.map(|topic| topic.partitions.len()).max();
    let sessions = core.metadata().status().sessions;
    let logs = observe::log_space();
    vec![
        Row::new("memory", shares.total).used(platform::resident_memory()),
        Row::new("memory_connections", shares.connections + shares.buffers)
            .used(open * CONNECTION_BYTES + limits.buffers.used()),
        Row::new("memory_requests", shares.requests)
            .used(limits.requests.used())
            .reached(limits.requests.waits() + limits.oversize.waits()),
        Row::new("memory_replies", shares.replies)
            .used(limits.unwritten())
            .reached(held.polls_delayed),
        Row::new("memory_pending", shares.pending)
            .used(held.pending)
            .reached(held.writes_refused),
        Row::new("memory_cache", shares.cache)
            .used(held.cached)
            .reached(held.evictions),
        Row::new("memory_to_peer", shares.to_peer)
            .used(to_peers.fullest_bytes)
            .reached(to_peers.dropped),
        Row::new("memory_from_peers", shares.from_peers)
            .used(limits.from_peers.used())
            .reached(limits.from_peers.waits()),
        Row::new("memory_recycled", shares.recycled).used(state.frames.bytes()),
        Row::new("memory_last_batches", None).used(held.last_batches),
        Row::new("descriptors", limits.descriptors.limit)
            .used(platform::open_descriptors())
            .reached(descriptors::shortages()),
        Row::new("connections", clients.max)
            .used(open)
            .counted(&clients.refused),
        Row::new("anonymous_connections", clients.anonymous_max)
            .used(anonymous)
            .counted(&clients.displaced),
        Row::new("login_timeout", limits.login_timeout.as_secs() as usize)
            .counted(&counts.login_timeout),
        Row::new("anonymous_request_size", ANONYMOUS_REQUEST_MAX)
            .counted(&counts.anonymous_request_size),
        Row::new("login_queue", passwords::QUEUE_CAPACITY).counted(&counts.login_queue),
        Row::new("login_abandoned", None).counted(&counts.logins_abandoned),
        Row::new("stall", STALL_CHECKS as usize).counted(&counts.stalled),
        Row::new("request_size", state.message_size_max as usize).counted(&counts.request_size),
        Row::new("connection_requests", REQUESTS_MAX).counted(&counts.connection_requests),
        Row::new("poll_reply_size", shares.poll).reached(held.polls_truncated),
        Row::new("http_connections", http.max)
            .used(open_http)
            .counted(&http.displaced),
        Row::new("http_requests", http.busy_max())
            .used(http.busy())
            .counted(&counts.http_requests),
        Row::new("http_head_size", HEAD_MAX).counted(&counts.http_head_size),
        Row::new("http_ingest_size", limits.http_ingest_max).counted(&counts.http_ingest_size),
        Row::new("http_body_size", limits.http_body_max).counted(&counts.http_body_size),
        Row::new("log_queue", observe::QUEUE_BYTES_MAX).reached(observe::dropped_lines()),
        Row::new("log_files", logs.bytes_max.map(|max| max as usize))
            .used(logs.bytes as usize)
            .reached(logs.removed),
        Row::new("sessions", limits.sessions_max)
            .used(sessions)
            .reached(core.sessions_evicted()),
        Row::new("metadata_wait", (FRESHNESS_TICKS / 100) as usize),
        Row::new("remembered_writes", REMEMBERED_MAX),
        Row::new("backup_requests", EXPORTS_MAX),
        Row::new("nodes", 32).used(limits.nodes),
        Row::new("streams", GroupId::STREAM_COUNT_MAX as usize).used(streams.len()),
        Row::new("topics_per_stream", GroupId::TOPIC_COUNT_MAX as usize).used(topics.unwrap_or(0)),
        Row::new(
            "partitions_per_topic",
            GroupId::PARTITION_COUNT_MAX as usize,
        )
        .used(partitions.unwrap_or(0)),
    ]
}
