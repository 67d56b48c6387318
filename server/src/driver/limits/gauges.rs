//! Every limit of docs/limits.md as figures, for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use biplane_metadata_plane::FRESHNESS_TICKS;
use biplane_partition_plane::REMEMBERED_MAX;
use biplane_wire::GroupId;

use super::{ANONYMOUS_REQUEST_MAX, CONNECTION_BYTES, Limits, descriptors, host, table};
use crate::core::Core;
use crate::driver::connection::ListenerState;
use crate::driver::node::passwords;
use crate::driver::observe;

/// One limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LimitReport {
    pub(crate) name: &'static str,
    pub(crate) max: Option<u64>,
    pub(crate) used: Option<u64>,
    /// How often it refused, delayed or dropped something.
    pub(crate) reached: Option<u64>,
}

impl LimitReport {
    pub(crate) fn new(name: &'static str, max: impl Into<Option<usize>>) -> Self {
        Self {
            name,
            max: max.into().map(|max| max as u64),
            used: None,
            reached: None,
        }
    }

    pub(crate) fn used(mut self, used: impl Into<Option<usize>>) -> Self {
        self.used = used.into().map(|used| used as u64);
        self
    }

    pub(crate) fn reached(mut self, count: u64) -> Self {
        self.reached = Some(count);
        self
    }

    fn counted(self, counter: &AtomicU64) -> Self {
        self.reached(counter.load(Ordering::Relaxed))
    }
}

/// All limits. `to_peers` is the bytes in the fullest queue to a peer, and the frames that all
/// those queues dropped.
pub(crate) fn rows(state: &ListenerState, core: &Core, to_peers: (usize, u64)) -> Vec<LimitReport> {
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
    vec![
        Row::new("memory", shares.total).used(host::resident()),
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
            .used(to_peers.0)
            .reached(to_peers.1),
        Row::new("memory_from_peers", shares.from_peers)
            .used(limits.from_peers.used())
            .reached(limits.from_peers.waits()),
        Row::new("memory_recycled", shares.recycled).used(state.frames.bytes()),
        Row::new("memory_last_batches", None).used(held.last),
        Row::new("descriptors", limits.descriptors.limit)
            .used(host::open_descriptors())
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
        Row::new("stall", table::STALL_CHECKS as usize).counted(&counts.stalled),
        Row::new("request_size", state.message_size_max as usize).counted(&counts.request_size),
        Row::new(
            "connection_requests",
            crate::driver::connection::REQUESTS_MAX,
        )
        .counted(&counts.connection_requests),
        Row::new("poll_reply_size", shares.poll).reached(held.polls_cut),
        Row::new("http_connections", http.max)
            .used(open_http)
            .counted(&http.displaced),
        Row::new("http_requests", http.busy_max())
            .used(http.busy())
            .counted(&counts.http_requests),
        Row::new("http_head_size", crate::driver::http::HEAD_MAX).counted(&counts.http_head_size),
        Row::new("http_body_size", limits.http_body_max).counted(&counts.http_body_size),
        Row::new("log_queue", observe::QUEUE_BYTES_MAX).reached(observe::dropped_lines()),
        Row::new("sessions", limits.sessions_max).used(sessions),
        Row::new("metadata_wait", (FRESHNESS_TICKS / 100) as usize),
        Row::new("remembered_writes", REMEMBERED_MAX),
        Row::new("backup_requests", crate::driver::node::EXPORTS_MAX),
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
