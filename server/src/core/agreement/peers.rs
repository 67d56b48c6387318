//! The exchange of reports, and the last one of each peer.
//!
//! A new link begins with a peer query. Only a peer whose answer shows that it takes reports gets
//! any: at once, on every change, and once a beat.

use biplane_partition_plane::PeerRecord;
use biplane_vsr::{Config, PeerQuery, Quorums, ReplicaSet};
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaFrame, ReplicaId};

use super::report::{Condition, FreezeStatus, HistoryStatus, Origin, Report, Settings, Version};
use crate::core::Output;
use crate::core::counters::Counters;
use crate::core::level::{Level, Record};
use crate::core::network::{Moment, Outlets, Reported, RoundTrips};
use crate::core::used_keys::UsedKeys;

/// Ticks for which a 0.12 login is put off for the first report on a new link.
const FIRST_REPORT_TICKS: u64 = 200;

/// Beats for which a report says how its peer is.
pub(super) const FRESH_INTERVALS: u64 = 3;

/// What the present link to a peer has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerKind {
    Unknown,
    Older { has_data: bool },
    Reporting,
}

/// Whether the process at the other end of a link has a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    Unknown,
    Lacking,
    Present,
}

/// How a peer's [history](super::history) relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Same,
    /// It has no data, and has yet to take this node's history.
    Empty,
    /// This node is empty, and has yet to take the peer's history.
    Joinable,
    Foreign,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: ReplicaId,
    is_linked: bool,
    kind: PeerKind,
    /// The tick at which the link began, until it has brought a report.
    unreported_since: Option<u64>,
    /// The tick of the next query or report.
    due: u64,
    /// The peer's last report. It outlives the link, so settings and clock stay known.
    pub(super) report: Option<Report>,
    relation: Relation,
    /// Holds the last report in place of `report` while the peer has another history.
    foreign_report: Option<Report>,
    pub(super) record: PeerRecord,
    /// The report is of the present link, and recent.
    is_fresh: bool,
    /// The round trips measured on the present link.
    pub(super) round_trips: RoundTrips,
}

impl Peer {
    /// How the peer is now, if that is known.
    pub(super) fn condition(&self) -> Option<Condition> {
        let report = self.report.as_ref().filter(|_| self.is_fresh);
        report.map(|it| it.condition)
    }

    /// Its last report, if that is recent and from the process that it runs now.
    pub(super) fn current_report(&self) -> Option<&Report> {
        let is_current = self.is_fresh && self.unreported_since.is_none();
        self.report.as_ref().filter(|_| is_current)
    }

    pub(super) fn is_linked(&self) -> bool {
        self.is_linked
    }

    pub(super) fn is_first_report_pending(&self, now: u64) -> bool {
        let is_recent = |since| now - since < FIRST_REPORT_TICKS;
        self.is_linked && self.unreported_since.is_some_and(is_recent)
    }

    pub(super) fn reported(&self) -> Option<Reported<'_>> {
        let report = self
            .report
            .as_ref()
            .filter(|_| self.unreported_since.is_none())?;
        Some(Reported {
            waits: report.condition.waits,
            outlets: report.outlets.as_ref(),
            round_trip_micros: self.round_trips.micros(),
            least_round_trip_micros: self.round_trips.least_micros(),
        })
    }

    /// The record for the peer's clock and links, which is blank while no report of it counts.
    pub(super) fn status(&self) -> PeerRecord {
        let record = self.report.is_some().then_some(self.record);
        record.unwrap_or_default()
    }

    pub(super) fn support(&self, has_feature: impl Fn(&Report) -> bool) -> Support {
        let report = self
            .report
            .as_ref()
            .filter(|_| self.unreported_since.is_none());
        match report.map(has_feature) {
            _ if self.is_older() => Support::Lacking,
            None => Support::Unknown,
            Some(false) => Support::Lacking,
            Some(true) => Support::Present,
        }
    }

    /// Whether it is connected, and sends no reports.
    pub(super) fn is_older(&self) -> bool {
        self.is_linked && !self.is_foreign() && self.sends_no_reports()
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.relation == Relation::Foreign
    }

    pub(super) fn relation(&self) -> Relation {
        self.relation
    }

    /// Its current report, if the levels and counters in that are of this node's history.
    pub(super) fn same_history_report(&self) -> Option<&Report> {
        self.current_report()
            .filter(|_| self.relation == Relation::Same)
    }

    /// Its last report, also if it is a stranger.
    pub(super) fn any_report(&self) -> Option<&Report> {
        self.report.as_ref().or(self.foreign_report.as_ref())
    }

    pub(super) fn sends_no_reports(&self) -> bool {
        matches!(self.kind, PeerKind::Older { .. })
    }

    /// Of a peer that sends no reports: whether it had committed something when its link began.
    pub(super) fn has_data(&self) -> bool {
        self.kind == PeerKind::Older { has_data: true }
            || self
                .any_report()
                .is_some_and(|report| report.condition.has_data)
    }

    /// Whether the present link has yet to show which data is behind it.
    pub(super) fn is_unidentified(&self) -> bool {
        !self.sends_no_reports() && (self.unreported_since.is_some() || self.any_report().is_none())
    }
}

#[derive(Debug)]
pub(super) struct Peers {
    all: Vec<Peer>,
    query: PeerQuery,
    /// This node's last report.
    own: Report,
    interval: u64,
}

impl Peers {
    pub(super) fn new(config: &Config, settings: Settings) -> Self {
        let others = ReplicaSet::all(config.replica_count).without(config.replica);
        let peer = |id| Peer {
            id,
            is_linked: false,
            kind: PeerKind::Unknown,
            unreported_since: None,
            due: 0,
            report: None,
            relation: Relation::Same,
            foreign_report: None,
            record: PeerRecord::default(),
            is_fresh: false,
            round_trips: RoundTrips::default(),
        };
        let boot = biplane_wire::xxh3(&config.incarnation.to_le_bytes());
        Self {
            all: others.iter().map(peer).collect(),
            query: PeerQuery::new(boot),
            own: Report {
                boot,
                serves_v12: true,
                has_barriers: true,
                knows_retention_markers: true,
                knows_jumps: true,
                knows_level: Level::BUILD,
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

    /// The peers of which `predicate` is true.
    pub(super) fn matching(&self, predicate: impl Fn(&Peer) -> bool) -> ReplicaSet {
        let chosen = self.iter().filter(|peer| predicate(peer));
        chosen.map(|peer| peer.id).collect()
    }

    /// The peers whose last report, of whatever age, satisfies `predicate`.
    pub(super) fn with_report(&self, predicate: impl Fn(&Report) -> bool) -> ReplicaSet {
        self.matching(|it| it.report.as_ref().is_some_and(&predicate))
    }

    /// The peers whose present condition is known and satisfies `predicate`.
    pub(super) fn with_condition(&self, predicate: impl Fn(Condition) -> bool) -> ReplicaSet {
        self.matching(|it| it.condition().is_some_and(&predicate))
    }

    pub(super) fn linked(&self) -> ReplicaSet {
        self.matching(|it| it.is_linked)
    }

    pub(super) fn hears_majority(&self, config: &Config) -> bool {
        let is_heard = |peer: &Peer| peer.current_report().is_some() || peer.is_older();
        let is_member = |peer: &Peer| {
            let report = peer.current_report();
            peer.is_older() || report.is_some_and(|report| report.condition.is_member)
        };
        let majority = Quorums::new(config.replica_count).view_change;
        self.matching(is_member).len() + 1 >= majority || self.iter().all(is_heard)
    }

    /// The least pipeline depth that any peer has reported.
    pub(super) fn least_pipeline_depth(&self) -> u16 {
        let depth = |peer: &Peer| {
            let limits = &peer.report.as_ref()?.settings.limits;
            u16::try_from(*limits.get(Settings::PIPELINE_DEPTH)?).ok()
        };
        self.iter().filter_map(depth).min().unwrap_or(u16::MAX)
    }

    /// Only a new own counter is told at once.
    pub(super) fn set_counters(&mut self, counters: Counters) {
        if self.own.counters.own != counters.own {
            self.expedite_reports();
        }
        self.own.counters = counters;
    }

    /// Only a new level is told at once: two nodes may disagree for a moment on a third's build.
    pub(super) fn set_levels(&mut self, record: &Record) {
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

    /// The figures for operators wait for the next beat.
    pub(super) fn set_history(&mut self, origin: &Option<Origin>, lineage: HistoryStatus) {
        let before = self.own.lineage.replace(lineage).unwrap_or_default();
        if self.own.origin != *origin
            || (before.confirmed, before.ballot) != (lineage.confirmed, lineage.ballot)
        {
            self.own.origin.clone_from(origin);
            self.expedite_reports();
        }
    }

    /// Ticks between two regular reports.
    pub(super) fn interval(&self) -> u64 {
        self.interval
    }

    pub(super) fn own_report(&self) -> &Report {
        &self.own
    }

    /// Hides the reports of strangers from all that reads [`Peer::report`].
    pub(super) fn set_relations(&mut self, relation: impl Fn(&Peer) -> Relation) {
        for peer in &mut self.all {
            peer.relation = relation(peer);
            let (from, to) = match peer.is_foreign() {
                true => (&mut peer.report, &mut peer.foreign_report),
                false => (&mut peer.foreign_report, &mut peer.report),
            };
            if from.is_some() {
                *to = from.take();
            }
        }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.own.settings
    }

    pub(super) fn settings_mut(&mut self) -> &mut Settings {
        self.expedite_reports();
        &mut self.own.settings
    }

    pub(super) fn set_outlets(&mut self, outlets: Outlets) {
        if self.own.outlets.as_ref() != Some(&outlets) {
            self.own.outlets = Some(outlets);
            self.expedite_reports();
        }
    }

    /// See [`Report::members`].
    pub(super) fn set_members(&mut self, epochs: &[u64]) {
        epochs.clone_into(&mut self.own.members);
    }

    /// The next [`Peers::send_due`] sends a report to all.
    pub(super) fn expedite_reports(&mut self) {
        let reporting = self
            .all
            .iter_mut()
            .filter(|it| it.kind == PeerKind::Reporting);
        reporting.for_each(|it| it.due = 0);
    }

    pub(super) fn on_link(&mut self, id: ReplicaId, is_linked: bool, now: u64) {
        if let Some(peer) = self.all.iter_mut().find(|it| it.id == id) {
            // It may be another process, of another release.
            (peer.is_linked, peer.kind, peer.due) = (is_linked, PeerKind::Unknown, 0);
            peer.is_fresh &= is_linked;
            peer.unreported_since = Some(now);
            peer.round_trips = RoundTrips::default();
            peer.record.reset_link();
        }
    }

    /// Whether the frame is a barrier or a report, or answers the query of a new link.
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
                peer.record.hear_barrier(chunk.header().offset());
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
                let asked = |it: &Report| (it.boot, it.condition.round);
                // The peer uses the link once it has a report, and may have dropped an earlier one.
                if peer.unreported_since.is_some() || known.map(asked) != Some(asked(&report)) {
                    peer.due = 0;
                }
                peer.round_trips.hear(report.serial, report.heard, now);
                let roster = ReplicaSet::all(config.replica_count).iter();
                let is_unlinked = |node: &ReplicaId| report.condition.unlinked >> node.0 & 1 == 1;
                let unlinked = roster.filter(is_unlinked).collect();
                peer.record.hear_status(report.clock, unlinked, now.tick);
                (peer.report, peer.is_fresh) = (Some(report), true);
                (peer.unreported_since, peer.foreign_report) = (None, None);
                PeerKind::Reporting
            }
            ReplicaFrame::StateTransferTarget(it) => match self.query.read(config, it.header()) {
                None => return false,
                Some(answer) if answer.takes_reports => PeerKind::Reporting,
                Some(answer) => {
                    (peer.report, peer.foreign_report, peer.is_fresh) = (None, None, false);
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

    /// A report that is two beats late says nothing of the present, unless a long frame holds up
    /// the next one.
    pub(super) fn tick(&mut self, occupied: ReplicaSet, now: u64) {
        for peer in &mut self.all {
            peer.is_fresh &= now - peer.record.heard_at() <= FRESH_INTERVALS * self.interval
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
                PeerKind::Older { .. } => continue,
                PeerKind::Unknown => self.query.request(config),
                PeerKind::Reporting => {
                    self.own.serial += 1;
                    self.own.echo = peer.report.as_ref().map_or(0, |it| it.condition.round);
                    self.own.heard = peer.round_trips.send(self.own.serial, now);
                    let is_suspect = peer.is_foreign() || peer.is_unidentified();
                    let identity = self.own.levels.as_ref().and_then(|record| record.identity);
                    let version = match is_suspect && identity.is_some() {
                        true => Version::Guarded,
                        false => Version::Plain,
                    };
                    self.own.to_frame(version, config)
                }
            };
            out.push(Output::SendMetadata(peer.id, frame));
        }
    }
}
