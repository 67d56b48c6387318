//! Exchanges node reports with the peers, and keeps the last report and the state of each peer.
//!
//! A new link begins with a peer query. Only a peer whose answer shows that it accepts reports gets
//! any: at once, on every important change, and once per report interval. The other subjects of the
//! agreement read the peers' reports here, and write their parts of this node's report through the
//! `set_*` methods.
//!
//! A report is *fresh* for `FRESH_INTERVALS`, and *current* if it also arrived on the present link.

mod peer;

use biplane_vsr::{Config, PeerQuery, Quorums, ReplicaSet};
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaFrame, ReplicaId};

pub(super) use self::peer::{Peer, Relation, Support};
use self::peer::{PeerKind, PeerState};
use super::report::{
    Condition, ConversionStatus, FolderAge, FreezeStatus, HistoryStatus, Origin, Report, Settings,
};
use crate::Output;
use crate::level::{Level, LevelRecord};
use crate::network::{Moment, OutboundLinks, RoundTrips};
use crate::progress_counters::ProgressCounters;
use crate::used_keys::UsedKeys;

/// The report intervals for which a report still describes its sender's current condition.
pub(super) const FRESH_INTERVALS: u64 = 3;

/// The result of [`Peers::update_states`].
pub(super) struct StateChanges {
    /// The peers that have become connected, or have ceased to be.
    pub(super) toggled: ReplicaSet,
    /// The peers that this node has *given up* on: a new link would not make them usable, so no
    /// election should wait for them.
    pub(super) given_up: ReplicaSet,
}

/// All other nodes of the roster, and this node's own report.
#[derive(Debug)]
pub(super) struct Peers {
    all: Vec<Peer>,
    /// Builds the query for a new link, and recognizes its answer.
    query: PeerQuery,
    /// This node's report, as it will be sent next.
    own: Report,
    /// The report interval, in ticks.
    interval: u64,
}

impl Peers {
    pub(super) fn new(config: &Config, settings: Settings) -> Self {
        let others = ReplicaSet::all(config.replica_count).without(config.replica);
        let boot = biplane_wire::xxh3(&config.incarnation.to_le_bytes());
        Self {
            all: others.iter().map(Peer::new).collect(),
            query: PeerQuery::new(boot),
            own: Report {
                boot,
                knows_level: Level::HIGHEST_KNOWN,
                settings,
                ..Report::default()
            },
            interval: config.timers.beat(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.all.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.all.iter_mut()
    }

    pub(super) fn get(&self, id: ReplicaId) -> Option<&Peer> {
        self.all.iter().find(|it| it.id == id)
    }

    /// Returns the peers that satisfy `predicate`.
    pub(super) fn matching(&self, predicate: impl Fn(&Peer) -> bool) -> ReplicaSet {
        let chosen = self.iter().filter(|peer| predicate(peer));
        chosen.map(|peer| peer.id).collect()
    }

    /// Returns the peers whose last report, however old, satisfies `predicate`.
    pub(super) fn with_report(&self, predicate: impl Fn(&Report) -> bool) -> ReplicaSet {
        self.matching(|it| it.report.as_ref().is_some_and(&predicate))
    }

    /// Returns the peers with a fresh report whose condition satisfies `predicate`.
    pub(super) fn with_condition(&self, predicate: impl Fn(Condition) -> bool) -> ReplicaSet {
        self.matching(|it| it.condition().is_some_and(&predicate))
    }

    /// Returns the peers to which a link is up, whether or not the planes may use it.
    pub(super) fn linked(&self) -> ReplicaSet {
        self.matching(|it| it.is_linked)
    }

    /// Whether only peer queries and reports may be sent to this peer.
    #[inline]
    pub(super) fn is_blocked(&self, id: ReplicaId) -> bool {
        self.get(id)
            .is_some_and(|peer| peer.state == PeerState::Blocked)
    }

    /// Whether only peer queries and reports are accepted from this peer.
    #[inline]
    pub(super) fn drops_frames_from(&self, id: ReplicaId) -> bool {
        self.get(id)
            .is_some_and(|peer| matches!(peer.state, PeerState::Ignored | PeerState::Blocked))
    }

    /// Whether this node and the members that it hears form a majority, or it hears all nodes. It
    /// has then heard of anything that a majority has stored. Apache Iggy peers count as members.
    pub(super) fn hears_majority(&self, config: &Config) -> bool {
        let is_heard = |peer: &Peer| peer.current_report().is_some() || peer.is_older();
        let is_member = |peer: &Peer| {
            let report = peer.current_report();
            peer.is_older() || report.is_some_and(|report| report.condition.is_member)
        };
        let majority = Quorums::new(config.replica_count).view_change;
        self.matching(is_member).len() + 1 >= majority || self.iter().all(is_heard)
    }

    /// Returns the lowest pipeline depth that any peer has reported.
    pub(super) fn least_pipeline_depth(&self) -> u16 {
        let depth = |peer: &Peer| {
            let limits = &peer.report.as_ref()?.settings.limits;
            u16::try_from(*limits.get(Settings::PIPELINE_DEPTH)?).ok()
        };
        self.iter().filter_map(depth).min().unwrap_or(u16::MAX)
    }

    /// Sets the counters that detect old copies: each node raises one as it works, and its peers
    /// remember it. Only a change of this node's counter is reported at once.
    pub(super) fn set_counters(&mut self, counters: ProgressCounters) {
        if self.own.counters.own != counters.own {
            self.expedite_reports();
        }
        self.own.counters = counters;
    }

    /// Sets the level record. Only a new feature level or cluster identity is reported at once,
    /// because two nodes may briefly disagree about a third's build, and would keep answering each
    /// other.
    pub(super) fn set_level_record(&mut self, record: &LevelRecord) {
        if self.own.levels.as_ref() == Some(record) {
            return;
        }
        let before = self.own.levels.replace(record.clone());
        if before
            .is_none_or(|before| before.level < record.level || before.identity != record.identity)
        {
            self.expedite_reports();
        }
    }

    /// Sets the record of the encryption keys that the cluster has used. The report omits it if it
    /// has only the configured key.
    pub(super) fn set_used_keys(&mut self, used: &UsedKeys) {
        let is_implied = used.0.keys().eq(&self.own.settings.key);
        let reported = (!is_implied).then_some(used);
        if self.own.used_keys.as_ref() != reported {
            self.own.used_keys = reported.cloned();
            self.expedite_reports();
        }
    }

    pub(super) fn set_freeze(&mut self, status: Option<FreezeStatus>) {
        if std::mem::replace(&mut self.own.freeze, status) != status {
            self.expedite_reports();
        }
    }

    /// Sets this node's part in conversions. Mere progress waits for the next regular report.
    pub(super) fn set_conversion(&mut self, status: Option<ConversionStatus>) {
        let decisive = |it: &ConversionStatus| {
            let finished = it.topics.iter().filter(|it| it.converted == it.partitions);
            let finished = Vec::from_iter(finished.copied());
            (it.is_ready, it.has_room, it.is_due, finished)
        };
        if self.own.conversion.as_ref().map(decisive) != status.as_ref().map(decisive) {
            self.expedite_reports();
        }
        self.own.conversion = status;
    }

    /// Sets the history. The origin, the id and the Paxos ballot, by which the nodes choose the id,
    /// are reported at once. The figures that only operators read wait for the next regular report.
    pub(super) fn set_history(&mut self, origin: &Option<Origin>, status: HistoryStatus) {
        let before = std::mem::replace(&mut self.own.lineage, status);
        if self.own.origin != *origin
            || (before.confirmed, before.ballot) != (status.confirmed, status.ballot)
        {
            self.own.origin.clone_from(origin);
            self.expedite_reports();
        }
    }

    /// Returns the report interval: the ticks between two regular reports.
    pub(super) fn interval(&self) -> u64 {
        self.interval
    }

    pub(super) fn own_report(&self) -> &Report {
        &self.own
    }

    /// Sets how each peer's history relates to this node's, and hides the reports of foreign peers
    /// from all readers of [`Peer::report`].
    pub(super) fn set_relations(&mut self, relation: impl Fn(&Peer) -> Relation) {
        for peer in &mut self.all {
            peer.relation = relation(peer);
            let (from, to) = if peer.is_foreign() {
                (&mut peer.report, &mut peer.foreign_report)
            } else {
                (&mut peer.foreign_report, &mut peer.report)
            };
            if from.is_some() {
                *to = from.take();
            }
        }
    }

    /// Updates each peer's [`PeerState`], and lists the unconnected peers in this node's condition.
    /// `other_node_count` are the peers whose roster has another size.
    pub(super) fn update_states(
        &mut self,
        own: &mut Condition,
        other_node_count: ReplicaSet,
    ) -> StateChanges {
        // A node on an old copy ignores all its peers. A silent node does not: without their
        // heartbeats it would start a view change of its own when its disk recovers.
        let given_up = self
            .with_condition(|peer| peer.is_silent || peer.age == FolderAge::Old)
            .union(self.matching(|_| own.age == FolderAge::Old))
            .union(self.matching(|peer| peer.is_foreign() && peer.is_linked()))
            .union(other_node_count);
        let mut toggled = ReplicaSet::EMPTY;
        for peer in &mut self.all {
            if peer.update_state(given_up.contains(peer.id)) {
                toggled.insert(peer.id);
            }
        }
        let unlinked = self.iter().filter(|peer| !peer.is_connected());
        own.unlinked = unlinked.map(|peer| 1 << peer.id.0).sum();
        StateChanges { toggled, given_up }
    }

    /// Returns this node's settings.
    pub(super) fn settings(&self) -> &Settings {
        &self.own.settings
    }

    /// Returns this node's settings for a change, which the peers then get at once.
    pub(super) fn settings_mut(&mut self) -> &mut Settings {
        self.expedite_reports();
        &mut self.own.settings
    }

    /// Sets the state of this node's outgoing link queues.
    pub(super) fn set_outbound_links(&mut self, outbound_links: OutboundLinks) {
        if self.own.outlets.as_ref() != Some(&outbound_links) {
            self.own.outlets = Some(outbound_links);
            self.expedite_reports();
        }
    }

    /// Lists, by their session epochs, the consumer group members that are connected to this node
    /// although the metadata log does not show it.
    pub(super) fn set_consumer_members(&mut self, epochs: &[u64]) {
        epochs.clone_into(&mut self.own.members);
    }

    /// Makes the next [`Peers::send_due`] send a report to every peer that accepts reports.
    pub(super) fn expedite_reports(&mut self) {
        let reporting = self
            .all
            .iter_mut()
            .filter(|it| it.kind == PeerKind::Reporting);
        reporting.for_each(|it| it.due = 0);
    }

    /// Resets what was known about the previous link to a peer, and blocks the peer. The caller
    /// must tell the planes that it is disconnected.
    pub(super) fn on_link(&mut self, id: ReplicaId, is_linked: bool, now: u64) {
        if let Some(peer) = self.all.iter_mut().find(|it| it.id == id) {
            // The other end may now be another process, of another release and with other data.
            peer.is_linked = is_linked;
            peer.kind = PeerKind::Unknown;
            peer.due = 0;
            peer.state = PeerState::Blocked;
            peer.is_fresh &= is_linked;
            peer.unreported_since = Some(now);
            peer.round_trips = RoundTrips::default();
            peer.clock_and_links.reset_link();
        }
    }

    /// Consumes a barrier, a report, or the answer to the query of a new link. The first two travel
    /// as `StateChunk` frames with a nonce mark, and the answer as a `StateTransferTarget`. Returns
    /// `false` for any other frame.
    pub(super) fn on_frame(
        &mut self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        config: &Config,
        now: Moment,
    ) -> bool {
        if let ReplicaFrame::StateChunk(chunk) = frame
            && Mark::Barrier.is_in(chunk.header().nonce())
        {
            if let Some(peer) = self.iter_mut().find(|peer| peer.id == from) {
                peer.clock_and_links.hear_barrier(chunk.header().offset());
            }
            return true;
        }
        let prefix = &frame.message().generic().frame;
        let is_sender = prefix.replica() == from && prefix.cluster() == config.cluster;
        let Some(peer) = self.all.iter_mut().find(|it| it.id == from && is_sender) else {
            return false;
        };
        let kind = match frame {
            ReplicaFrame::StateChunk(it) if Mark::Report.is_in(it.header().nonce()) => {
                let known = peer.any_report();
                let is_later = |new: &Report| {
                    known.is_none_or(|old| old.boot != new.boot || old.serial < new.serial)
                };
                let Some(report) = Report::of_frame(it).filter(is_later) else {
                    return true;
                };
                if report.knows_level < Level::PREVIOUS_RELEASE {
                    peer.forget_reports();
                    peer.kind = PeerKind::Unsupported;
                    return true;
                }
                let asked = |it: &Report| (it.boot, it.condition.round);
                // Reply at once to the first report on a link: the peer uses the link only once it
                // has a report, and may have dropped an earlier one. A leaving peer raises a
                // counter, its `round`, to find a live successor, and needs that number echoed at
                // once too.
                if peer.unreported_since.is_some() || known.map(asked) != Some(asked(&report)) {
                    peer.due = 0;
                }
                peer.round_trips.on_report(report.serial, report.heard, now);
                let roster = ReplicaSet::all(config.replica_count).iter();
                let is_unlinked = |node: &ReplicaId| report.condition.unlinked >> node.0 & 1 == 1;
                let unlinked = roster.filter(is_unlinked).collect();
                peer.clock_and_links
                    .hear_status(report.clock, unlinked, now.tick);
                peer.report = Some(report);
                peer.is_fresh = true;
                peer.unreported_since = None;
                peer.foreign_report = None;
                PeerKind::Reporting
            }
            ReplicaFrame::StateTransferTarget(it) => match self.query.read(config, it.header()) {
                None => return false,
                Some(answer) if answer.takes_reports => PeerKind::Reporting,
                Some(answer) => {
                    peer.forget_reports();
                    PeerKind::Older {
                        has_data: answer.commit_max.0 > 0,
                    }
                }
            },
            _ => return false,
        };
        if std::mem::replace(&mut peer.kind, kind) != kind {
            peer.due = 0;
        }
        true
    }

    /// Ends the freshness of a report once the next one is two intervals late. `occupied` has the
    /// peers whose link is busy with a long frame. They are exempt, because that frame delays the
    /// next report.
    pub(super) fn tick(&mut self, occupied: ReplicaSet, now: u64) {
        for peer in &mut self.all {
            peer.is_fresh &= now - peer.clock_and_links.heard_at()
                <= FRESH_INTERVALS * self.interval
                || occupied.contains(peer.id);
        }
    }

    /// Sends the queries and reports that are due.
    pub(super) fn send_due(
        &mut self,
        condition: Condition,
        config: &Config,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        if std::mem::replace(&mut self.own.condition, condition) != condition {
            self.expedite_reports();
        }
        self.own.clock = now.micros;
        for peer in self
            .all
            .iter_mut()
            .filter(|it| it.is_linked && it.due <= now.tick)
        {
            peer.due = now.tick + self.interval;
            let frame = match peer.kind {
                PeerKind::Older { .. } | PeerKind::Unsupported => continue,
                PeerKind::Unknown => self.query.request(config),
                PeerKind::Reporting => {
                    self.own.serial += 1;
                    self.own.echo = peer.report.as_ref().map_or(0, |it| it.condition.round);
                    self.own.heard = peer.round_trips.send(self.own.serial, now);
                    self.own.to_frame(config)
                }
            };
            out.push(Output::SendMetadata(peer.id, frame));
        }
    }

    pub(super) fn check_invariants(&self) {
        self.iter().for_each(Peer::check_invariants);
    }
}
