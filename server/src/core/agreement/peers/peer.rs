//! One peer.

use biplane_partition_plane::PeerRecord;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::ReplicaId;

use crate::core::agreement::report::{Condition, Report};
use crate::core::network::{Reported, RoundTrips};

/// Ticks for which a 0.12 login is put off for the first report on a new link.
const FIRST_REPORT_TICKS: u64 = ticks_from_secs(2);

/// What the present link to a peer has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerKind {
    Unknown,
    Older { has_data: bool },
    Reporting,
}

/// Whether the process at the other end of a link has a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core::agreement) enum Support {
    Unknown,
    Lacking,
    Present,
}

/// How a peer's [history](crate::core::agreement::history) relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core::agreement) enum Relation {
    Same,
    /// It has no data, and has yet to take this node's history.
    Empty,
    /// This node is empty, and has yet to take the peer's history.
    Joinable,
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerState {
    Disconnected,
    Connected,
    Ignored,
    Blocked,
}

#[derive(Debug)]
pub(in crate::core::agreement) struct Peer {
    pub(in crate::core::agreement) id: ReplicaId,
    pub(super) is_linked: bool,
    pub(super) state: PeerState,
    pub(super) kind: PeerKind,
    /// The tick at which the link began, until it has brought a report.
    pub(super) unreported_since: Option<u64>,
    /// The tick of the next query or report.
    pub(super) due: u64,
    /// The peer's last report. It outlives the link, so settings and clock stay known.
    pub(in crate::core::agreement) report: Option<Report>,
    pub(super) relation: Relation,
    /// Holds the last report in place of `report` while the peer has another history.
    pub(super) foreign_report: Option<Report>,
    pub(in crate::core::agreement) record: PeerRecord,
    /// The report is of the present link, and recent.
    pub(super) is_fresh: bool,
    /// The round trips measured on the present link.
    pub(in crate::core::agreement) round_trips: RoundTrips,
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
            record: PeerRecord::default(),
            is_fresh: false,
            round_trips: RoundTrips::default(),
        }
    }

    /// How the peer is now, if that is known.
    pub(in crate::core::agreement) fn condition(&self) -> Option<Condition> {
        let report = self.report.as_ref().filter(|_| self.is_fresh);
        report.map(|it| it.condition)
    }

    /// Its last report, if that is recent and from the process that it runs now.
    pub(in crate::core::agreement) fn current_report(&self) -> Option<&Report> {
        let is_current = self.is_fresh && self.unreported_since.is_none();
        self.report.as_ref().filter(|_| is_current)
    }

    pub(in crate::core::agreement) fn is_linked(&self) -> bool {
        self.is_linked
    }

    pub(in crate::core::agreement) fn is_first_report_pending(&self, now: u64) -> bool {
        let is_recent = |since| now - since < FIRST_REPORT_TICKS;
        self.is_linked && self.unreported_since.is_some_and(is_recent)
    }

    pub(in crate::core::agreement) fn reported(&self) -> Option<Reported<'_>> {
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
    pub(in crate::core::agreement) fn status(&self) -> PeerRecord {
        let record = self.report.is_some().then_some(self.record);
        record.unwrap_or_default()
    }

    pub(in crate::core::agreement) fn support(
        &self,
        has_feature: impl Fn(&Report) -> bool,
    ) -> Support {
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
    pub(in crate::core::agreement) fn is_older(&self) -> bool {
        self.is_linked && !self.is_foreign() && self.sends_no_reports()
    }

    pub(in crate::core::agreement) fn is_foreign(&self) -> bool {
        self.relation == Relation::Foreign
    }

    pub(in crate::core::agreement) fn relation(&self) -> Relation {
        self.relation
    }

    /// Its current report, if the levels and counters in that are of this node's history.
    pub(in crate::core::agreement) fn same_history_report(&self) -> Option<&Report> {
        self.current_report()
            .filter(|_| self.relation == Relation::Same)
    }

    /// Its last report, also if it is a stranger.
    pub(in crate::core::agreement) fn any_report(&self) -> Option<&Report> {
        self.report.as_ref().or(self.foreign_report.as_ref())
    }

    pub(in crate::core::agreement) fn sends_no_reports(&self) -> bool {
        matches!(self.kind, PeerKind::Older { .. })
    }

    /// Of a peer that sends no reports: whether it had committed something when its link began.
    pub(in crate::core::agreement) fn has_data(&self) -> bool {
        self.kind == PeerKind::Older { has_data: true }
            || self
                .any_report()
                .is_some_and(|report| report.condition.has_data)
    }

    /// Whether the present link has yet to show which data is behind it.
    pub(in crate::core::agreement) fn is_unidentified(&self) -> bool {
        !self.sends_no_reports() && (self.unreported_since.is_some() || self.any_report().is_none())
    }

    pub(in crate::core::agreement) fn is_connected(&self) -> bool {
        self.state == PeerState::Connected
    }

    pub(in crate::core::agreement) fn may_have_other_history(&self) -> bool {
        matches!(self.relation, Relation::Foreign | Relation::Joinable) || self.is_unidentified()
    }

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
