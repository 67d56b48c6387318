//! The core's report, with what only the driver knows: links, syncs and refused frames.

use std::sync::atomic::{AtomicU64, Ordering};

use biplane_wire::{ErrorCode, ReplicaId};
use serde::Serialize;

use crate::core::ExpiringToken;
use crate::core::monitor::consumer_stalls::ConsumerStalls;
use crate::core::monitor::traffic::Traffic;
use crate::core::monitor::usage::{ConsumerRow, ROWS_MAX, TopicRow, UsagePage, UsageQuery};
use crate::core::monitor::{ClientCounts, CoreReport, Planes};
use crate::core::network::LinkStats;
use crate::driver::peer::Mesh;
use crate::driver::peer::counters::{FlowReport, LinkCounters};
use crate::driver::storage::file_disk::compressor::CompressionReport;
use crate::driver::storage::file_disk::sync_meter::SyncTimes;

/// Partitions of one consumer that have a series.
const PARTITION_SERIES_MAX: usize = 24;
/// Access tokens that have a series.
const TOKEN_SERIES_MAX: usize = 100;

/// A node at one moment.
#[derive(Debug, Serialize)]
pub(crate) struct NodeReport {
    #[serde(flatten)]
    pub(crate) core: CoreReport,
    /// The version of Biplane. Clients are told the version of Apache Iggy that it matches.
    pub(crate) version: &'static str,
    /// When each listener's certificate expires, in seconds since the epoch, and its lifetime in
    /// seconds.
    pub(crate) certificates: Vec<(&'static str, i64, i64)>,
    /// When a backup was last completed, in microseconds since the epoch; 0 if not since the start.
    #[serde(skip)]
    pub(crate) backed_up_at: u64,
    /// Links to the other nodes.
    pub(crate) links: Vec<LinkReport>,
    /// What the links counted, by name.
    pub(crate) counters: Vec<(&'static str, u64)>,
    /// Checksums that were invalid, by what they protect (chapter 01 section 7).
    pub(crate) seal_failures: Vec<(&'static str, u64)>,
    /// Client frames that were not taken, by the rule they broke.
    pub(crate) refused: Vec<(&'static str, u64)>,
    /// How long syncs of the disk took, by what was synced.
    pub(crate) syncs: Vec<SyncTimes>,
    pub(crate) compression: CompressionReport,
    /// For the metrics alone.
    #[serde(skip)]
    pub(crate) limits: Vec<LimitReport>,
}

/// The topics and consumers of a scrape.
#[derive(Debug)]
pub(crate) struct Usage {
    /// `None` when the node cannot tell.
    pub(crate) lag_max: Option<u64>,
    /// It counts only beside `lag_max`.
    pub(crate) stalled_seconds_max: u64,
    pub(crate) topics: UsagePage<TopicRow>,
    pub(crate) consumers: UsagePage<ConsumerRow>,
    /// The access tokens in use that expire first.
    pub(crate) tokens: Vec<ExpiringToken>,
}

impl Usage {
    /// Any user may scrape, so rows exist only `with_names`.
    pub(crate) fn of(
        planes: Planes<'_>,
        traffic: &Traffic,
        stalls: &ConsumerStalls,
        mut tokens: Vec<ExpiringToken>,
        with_names: bool,
    ) -> Result<Self, ErrorCode> {
        let query = UsageQuery {
            top: true,
            count: if with_names { ROWS_MAX } else { 1 },
            partitions: PARTITION_SERIES_MAX,
            ..UsageQuery::default()
        };
        let mut topics = planes.topic_page(&query, traffic)?;
        let mut consumers = stalls.add_to(planes.consumer_page(&query)?);
        // An outdated figure is omitted, since the other nodes report the right one.
        consumers.rows.retain(|row| !row.is_doubtful);
        let greatest = consumers.rows.first().map(|it| it.lag);
        let lag_max = greatest.or((consumers.matched == 0).then_some(0));
        tokens.truncate(if with_names { TOKEN_SERIES_MAX } else { 1 });
        if !with_names {
            for token in &mut tokens {
                (token.user, token.name) = Default::default();
            }
            topics.rows.clear();
            consumers.rows.clear();
        }
        Ok(Self {
            lag_max,
            stalled_seconds_max: stalls.seconds_max(),
            topics,
            consumers,
            tokens,
        })
    }

    /// For a node that no majority confirms.
    pub(crate) fn withhold_lags(&mut self) {
        self.lag_max = None;
        self.consumers.rows.clear();
    }
}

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

    pub(crate) fn counted(self, counter: &AtomicU64) -> Self {
        self.reached(counter.load(Ordering::Relaxed))
    }
}

/// A link to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct LinkReport {
    /// The other node.
    pub(crate) node: u8,
    /// Its name.
    pub(crate) name: String,
    /// A connection is up.
    pub(crate) up: bool,
    /// Frames that wait to be written to it.
    pub(crate) queued: u64,
    #[serde(flatten)]
    pub(crate) figures: LinkStats,
    /// Frames for it that were dropped, by reason.
    pub(crate) dropped: Vec<(&'static str, u64)>,
    /// Frames of it that were not passed on, by reason.
    pub(crate) refused: Vec<(&'static str, u64)>,
    /// Written to it, by what it was for.
    pub(crate) sent: Vec<FlowReport>,
    /// Received from it, by what it was for.
    pub(crate) received: Vec<FlowReport>,
}

impl LinkReport {
    pub(crate) fn new(peer: ReplicaId, name: &str, up: bool, mesh: Option<&Mesh>) -> Self {
        let counters = mesh.and_then(|mesh| mesh.link_counters(peer));
        Self {
            node: peer.0,
            name: name.to_owned(),
            up,
            queued: mesh.map_or(0, |mesh| mesh.queued(peer) as u64),
            figures: LinkStats::default(),
            dropped: counters.map_or(Vec::new(), LinkCounters::dropped),
            refused: counters.map_or(Vec::new(), LinkCounters::refused),
            sent: counters.map_or(Vec::new(), |counters| counters.sent.report()),
            received: counters.map_or(Vec::new(), |counters| counters.received.report()),
        }
    }
}

/// Failed checksums by kind. A deleted group takes its count of prepares with it, and a counter
/// must not fall: `prepares_max` is the highest count so far.
pub(crate) fn seal_failures(
    clients: ClientCounts,
    corrupt_prepares: u64,
    links: &[LinkReport],
    prepares_max: &mut u64,
) -> Vec<(&'static str, u64)> {
    *prepares_max = corrupt_prepares.max(*prepares_max);
    let refused = links.iter().flat_map(|link| &link.refused);
    let frames = refused.filter(|(reason, _)| *reason == "seal");
    vec![
        ("frame", frames.map(|(_, count)| count).sum()),
        ("prepare", *prepares_max),
        ("request", clients.bad_requests),
        ("message", clients.bad_messages),
        ("batch", clients.bad_batches),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_counted_by_itself_and_never_falls() {
        let mut clients = ClientCounts {
            bad_requests: 3,
            ..ClientCounts::default()
        };
        for status in [0, 4027, 4039, 4039, 57] {
            clients.record_status(status);
        }
        let mut link = LinkReport::new(ReplicaId(1), "peer", true, None);
        link.refused = vec![("seal", 7), ("foreign", 1)];
        let links = [link];
        let mut max = 0;
        // At 2 a group was deleted.
        for (now, shown) in [(5, 5), (2, 5), (6, 6)] {
            let kinds = [
                ("frame", 7),
                ("prepare", shown),
                ("request", 3),
                ("message", 1),
                ("batch", 2),
            ];
            assert_eq!(seal_failures(clients, now, &links, &mut max), kinds);
        }
    }
}
