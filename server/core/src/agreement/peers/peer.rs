//! What this node knows about one peer: its link, its last report, and whether the planes may use
//! it.
//!
//! A report stays useful for different times. The settings in it outlive the link, while the
//! condition expires after a few report intervals. The accessors here differ in which reports they
//! accept, so that each subject of the agreement can choose how current its facts must be.

use biplane_partition_plane::PeerRecord;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::ReplicaId;

use crate::agreement::report::{Condition, Report};
use crate::network::{PeerLinkReport, RoundTrips};

/// How long a decision waits for the first report on a new link, for example whether to accept a
/// login with client protocol 0.12.
const FIRST_REPORT_TICKS: u64 = ticks_from_secs(2);

/// Whether the process on the current link exchanges reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerKind {
    /// It has neither answered the peer query nor sent a report yet.
    Unknown,
    /// It is an Apache Iggy peer, which sends no reports. `has_data` says whether it had committed
    /// an op when it answered.
    Older { has_data: bool },
    /// It sends and accepts reports.
    Reporting,
    /// It has reported a release before the previous one. Its reports are dropped, so its history
    /// stays unknown, and it stays blocked.
    Unsupported,
}

/// Whether the process at the other end of a link has a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agreement) enum Support {
    Unknown,
    Lacking,
    Present,
}

/// How a peer's [history](crate::agreement::history) relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agreement) enum Relation {
    /// The peer has this node's history, or nothing shows otherwise.
    Same,
    /// The peer has no data, and has not adopted this node's history yet.
    Empty,
    /// This node is empty, and has not adopted the peer's history yet.
    Joinable,
    /// The peer's data belongs to another history.
    Foreign,
}

/// Which frames pass between this node's planes and a peer. Queries and reports always pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerState {
    /// No link is up, and nothing is filtered. A peer has this state before its first link event.
    /// The end of a link makes it `Blocked`, since the next link may lead to other data.
    Disconnected,
    /// The planes use the link. In every other state they see the peer as disconnected.
    Connected,
    /// The peer's frames are dropped. It is silent or has a roster of another size, or its folder
    /// or this node's is an old copy.
    Ignored,
    /// Frames are dropped in both directions, because the peer may have another history.
    Blocked,
}

#[derive(Debug)]
pub(in crate::agreement) struct Peer {
    pub(in crate::agreement) id: ReplicaId,
    /// Whether the driver has a link to the peer, whatever `state` allows on it.
    pub(super) is_linked: bool,
    pub(super) state: PeerState,
    pub(super) kind: PeerKind,
    /// The tick at which the link last came up or went down, until a report arrives.
    pub(super) unreported_since: Option<u64>,
    /// The tick of the next query or report to this peer.
    pub(super) due: u64,
    /// The peer's last report, unless the peer is foreign. It outlives the link, so that the peer's
    /// settings and clock stay known.
    pub(in crate::agreement) report: Option<Report>,
    pub(super) relation: Relation,
    /// The last report while the peer is foreign. Only [`Peer::any_report`] shows it.
    pub(super) foreign_report: Option<Report>,
    /// The wall clock and the links that the peer has reported, and the barriers exchanged with it,
    /// in the form that the partition plane uses.
    pub(in crate::agreement) clock_and_links: PeerRecord,
    /// Whether the last report is *fresh*: it is recent, and the link has not gone down since.
    pub(super) is_fresh: bool,
    /// The round-trip times measured on the current link.
    pub(in crate::agreement) round_trips: RoundTrips,
}

impl Peer {
    pub(super) fn new(id: ReplicaId) -> Self {
        Self {
            id,
            is_linked: false,
            state: PeerState::Disconnected,
            kind: PeerKind::Unknown,
            unreported_since: None,
            due: 0,
            report: None,
            relation: Relation::Same,
            foreign_report: None,
            clock_and_links: PeerRecord::default(),
            is_fresh: false,
            round_trips: RoundTrips::default(),
        }
    }

    pub(super) fn forget_reports(&mut self) {
        self.report = None;
        self.foreign_report = None;
        self.is_fresh = false;
    }

    /// Returns the peer's condition, if its last report is fresh.
    pub(in crate::agreement) fn condition(&self) -> Option<Condition> {
        let report = self.report.as_ref().filter(|_| self.is_fresh);
        report.map(|it| it.condition)
    }

    /// Returns the last report, if it is fresh and arrived on the current link.
    pub(in crate::agreement) fn current_report(&self) -> Option<&Report> {
        let is_current = self.is_fresh && self.unreported_since.is_none();
        self.report.as_ref().filter(|_| is_current)
    }

    pub(in crate::agreement) fn is_linked(&self) -> bool {
        self.is_linked
    }

    /// Whether the link is new, and its first report is still worth waiting for.
    pub(in crate::agreement) fn is_first_report_pending(&self, now: u64) -> bool {
        let is_recent = |since| now - since < FIRST_REPORT_TICKS;
        self.is_linked && self.unreported_since.is_some_and(is_recent)
    }

    /// Returns what the peer has measured on its links, and the round-trip times to it, once it has
    /// reported on this link.
    pub(in crate::agreement) fn link_report(&self) -> Option<PeerLinkReport<'_>> {
        let report = self
            .report
            .as_ref()
            .filter(|_| self.unreported_since.is_none())?;
        Some(PeerLinkReport {
            outbound_links: report.outlets.as_ref(),
            round_trip_micros: self.round_trips.micros(),
            least_round_trip_micros: self.round_trips.least_micros(),
        })
    }

    /// Returns the record of the peer's clock and links. It is empty for a peer that is foreign or
    /// has no report.
    pub(in crate::agreement) fn known_clock_and_links(&self) -> PeerRecord {
        let record = self.report.is_some().then_some(self.clock_and_links);
        record.unwrap_or_default()
    }

    /// Returns whether the process on the current link has a feature. Apache Iggy has none.
    pub(in crate::agreement) fn support(&self, has_feature: impl Fn(&Report) -> bool) -> Support {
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

    /// Whether the peer is linked, is not foreign, and sends no reports, as Apache Iggy does.
    pub(in crate::agreement) fn is_older(&self) -> bool {
        self.is_linked && !self.is_foreign() && self.sends_no_reports()
    }

    pub(in crate::agreement) fn is_unsupported(&self) -> bool {
        self.kind == PeerKind::Unsupported
    }

    pub(in crate::agreement) fn is_foreign(&self) -> bool {
        self.relation == Relation::Foreign
    }

    pub(in crate::agreement) fn relation(&self) -> Relation {
        self.relation
    }

    /// Returns the current report if the peer has this node's history. Only then may this node
    /// merge the report's level record, and its counters for detecting old copies.
    pub(in crate::agreement) fn same_history_report(&self) -> Option<&Report> {
        self.current_report()
            .filter(|_| self.relation == Relation::Same)
    }

    /// Returns the last report, even if it is old or the peer is foreign.
    pub(in crate::agreement) fn any_report(&self) -> Option<&Report> {
        self.report.as_ref().or(self.foreign_report.as_ref())
    }

    pub(in crate::agreement) fn sends_no_reports(&self) -> bool {
        matches!(self.kind, PeerKind::Older { .. })
    }

    /// Whether the peer has data: by its last report, or for an Apache Iggy peer by whether it had
    /// committed an op when its link began.
    pub(in crate::agreement) fn has_data(&self) -> bool {
        self.kind == PeerKind::Older { has_data: true }
            || self
                .any_report()
                .is_some_and(|report| report.condition.has_data)
    }

    /// Whether the process on the current link has yet to say which data it has.
    pub(in crate::agreement) fn is_history_unknown(&self) -> bool {
        !self.sends_no_reports() && (self.unreported_since.is_some() || self.any_report().is_none())
    }

    /// Whether the planes see the peer as connected.
    pub(in crate::agreement) fn is_connected(&self) -> bool {
        self.state == PeerState::Connected
    }

    /// Whether the peer must be blocked. Any new link may lead to a foreign peer, until the other
    /// end has said which data it has.
    pub(in crate::agreement) fn may_have_other_history(&self) -> bool {
        matches!(self.relation, Relation::Foreign | Relation::Joinable) || self.is_history_unknown()
    }

    /// Derives the state anew, and returns whether the planes must be told of a change.
    /// `is_given_up` says that one of the reasons for `PeerState::Ignored` applies.
    pub(super) fn update_state(&mut self, is_given_up: bool) -> bool {
        let was_connected = self.is_connected();
        self.state = if self.may_have_other_history() {
            PeerState::Blocked
        } else if is_given_up {
            PeerState::Ignored
        } else if self.is_linked {
            PeerState::Connected
        } else {
            PeerState::Disconnected
        };
        self.is_connected() != was_connected
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.is_connected(),
            self.is_linked && !matches!(self.state, PeerState::Ignored | PeerState::Blocked),
            "a linked peer is connected unless it is ignored or blocked"
        );
        if self.is_foreign() {
            assert_eq!(self.state, PeerState::Blocked, "a foreign peer is blocked");
            assert!(self.report.is_none(), "a foreign peer's report is hidden");
        }
    }
}
