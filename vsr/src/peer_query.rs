//! The peer query: how a replica asks the others for their view, commit point and membership.
//! Recovery after data loss, elections by position, handovers and reads on a backup need it.
//!
//! Apache Iggy's protocol has no frame for this, but every replica answers `RequestStateTransfer`
//! in any status, with its view and commit point. A query is such a request with a marked nonce. A
//! replica that recognizes the mark prepares no transfer and refuses at once. It puts the rest of
//! its answer into the [`QueryNonce`] of the refusal.
//!
//! The answer to a query for positions has the position's view in its nonce, the position's op in
//! the commit field, and the view of the superblock in the view field. The answer to the query of a
//! read barrier has, in the commit field, the op that the read must wait for. A release that does
//! not know that mark answers with its commit point.
//!
//! An *older* peer (Apache Iggy, or a Biplane release without queries) echoes the nonce unchanged.
//! It does not track whether it has lost data, so it counts as a member.

use biplane_wire::marks::{Mark, QueryNonce};
use biplane_wire::{
    ClusterId, Command, Message, Op, ReplicaId, RequestStateTransferHeader,
    StateTransferTargetHeader, View,
};

use crate::config::Config;
use crate::quorum::ReplicaSet;

// The flags in the nonce of an answer. An Apache Iggy peer sets none of them. `POSITIONS` and
// `REPORTS` say that the sender's release tracks positions and exchanges node reports. `LOST_VIEWS`
// says that it may have forgotten a view in which it voted.
const ANSWER: u8 = 1;
const NOT_MEMBER: u8 = 1 << 1;
const BLANK: u8 = 1 << 2;
const EMPTY: u8 = 1 << 3;
const NORMAL: u8 = 1 << 4;
const POSITIONS: u8 = 1 << 5;
const REPORTS: u8 = 1 << 6;
const LOST_VIEWS: u8 = 1 << 7;

/// How far a log in memory reaches: the last view in which the log reached the head with which that
/// view started, and the op before the first hole. Positions are ordered by view, then by op.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) view: View,
    pub(crate) op: Op,
}

impl Position {
    /// Creates a position. An empty log gets view 0, so that all empty logs compare equal.
    pub(crate) fn new(view: View, op: Op) -> Self {
        let view = if op == Op::ZERO { View(0) } else { view };
        Self { view, op }
    }
}

/// Whether a replica remembers what it acknowledged, and so may vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Membership {
    /// It remembers every op that it acknowledged.
    Member,
    /// It may have lost such ops, and it has data or knows of a peer that has.
    Amnesic,
    /// It has no data and knows of no peer that has. This may be the cluster's first boot.
    Blank,
}

/// The status that a replica reports in its answer to a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// Its view.
    pub view: View,
    /// The highest op it knows to be committed.
    pub commit_max: Op,
    /// Whether it remembers the ops that it acknowledged.
    pub membership: Membership,
    /// Whether it has neither a log nor state.
    pub is_empty: bool,
    /// Whether its status is Normal. This is assumed for an Apache Iggy peer.
    pub is_normal: bool,
    /// How far its state reaches, in the plane's own unit, or another value that the plane chose to
    /// send. It is `None` for an Apache Iggy peer.
    pub extent: Option<u64>,
    /// Whether its release tracks the position of a log in memory. Other releases restart such a
    /// log at op 0.
    pub has_positions: bool,
    /// Whether its release exchanges node reports.
    pub takes_reports: bool,
    /// Whether every view in which it voted is still durable there, which means that it is not
    /// amnesic.
    pub(crate) has_durable_views: bool,
    /// Its position, if the query asked for positions.
    pub(crate) position: Option<Position>,
}

impl Standing {
    /// Builds the answer to `request`. Returns `None` if that is a real request for a transfer.
    pub(crate) fn answer(
        &self,
        config: &Config,
        request: &RequestStateTransferHeader,
    ) -> Option<Message> {
        self.answer_as(config.cluster, config.replica, request)
    }

    fn answer_as(
        &self,
        cluster: ClusterId,
        replica: ReplicaId,
        request: &RequestStateTransferHeader,
    ) -> Option<Message> {
        if !PeerQuery::is_query(request) {
            return None;
        }
        let mut nonce = QueryNonce::decode(request.nonce());
        let flags = [
            (ANSWER, true),
            (NOT_MEMBER, self.membership != Membership::Member),
            (BLANK, self.membership == Membership::Blank),
            (EMPTY, self.is_empty),
            (NORMAL, self.is_normal),
            (POSITIONS, true),
            (REPORTS, true),
            (LOST_VIEWS, !self.has_durable_views),
        ];
        nonce.flags = flags.iter().map(|(bit, set)| bit * u8::from(*set)).sum();
        nonce.extent = self.extent.unwrap_or(0);
        let mut header = StateTransferTargetHeader::new(Command::StateTransferTarget);
        header.frame.set_cluster(cluster);
        header.frame.set_replica(replica);
        header.frame.set_view(self.view);
        header.set_commit_max(self.commit_max);
        if let Some(position) = self.position {
            nonce.detail = position.view.0;
            header.set_commit_max(position.op);
        }
        header.set_nonce(nonce.encode());
        header.set_group(request.group());
        // The answer refuses the state transfer that the query seems to request.
        header.set_refusal(true);
        Some(Message::sealed(header, &[]))
    }

    /// Decodes the answer of a peer.
    fn of_answer(header: &StateTransferTargetHeader, asked_positions: bool) -> Self {
        let nonce = QueryNonce::decode(header.nonce());
        let flags = nonce.flags;
        let is_older = flags & ANSWER == 0;
        let has_positions = flags & POSITIONS != 0;
        let position = Position::new(View(nonce.detail), header.commit_max());
        Self {
            view: header.frame.view(),
            commit_max: header.commit_max(),
            membership: match flags & (NOT_MEMBER | BLANK) {
                0 => Membership::Member,
                NOT_MEMBER => Membership::Amnesic,
                _ => Membership::Blank,
            },
            is_empty: flags & EMPTY != 0,
            is_normal: is_older || flags & NORMAL != 0,
            extent: (!is_older).then_some(nonce.extent),
            has_positions,
            takes_reports: flags & REPORTS != 0,
            has_durable_views: flags
                & if has_positions {
                    LOST_VIEWS
                } else {
                    NOT_MEMBER
                }
                == 0,
            position: (has_positions && asked_positions).then_some(position),
        }
    }
}

/// One query to all peers, and the first answer of each.
#[derive(Clone, Debug)]
pub struct PeerQuery {
    nonce: QueryNonce,
    answers: Vec<(ReplicaId, Standing)>,
}

impl PeerQuery {
    /// Creates a plain query. `random` distinguishes its answers from those to earlier queries.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self::marked(random, Mark::Query)
    }

    /// Creates a query for the peers' positions, for an election among replicas whose logs are in
    /// memory.
    #[must_use]
    pub fn for_positions(random: u64) -> Self {
        Self::marked(random, Mark::Positions)
    }

    /// Creates the query before a handover, which a replica answers only if it could become primary
    /// at once.
    #[must_use]
    pub fn for_handover(random: u64) -> Self {
        Self::marked(random, Mark::Handover)
    }

    /// Creates a backup's query for the op that it must apply before it answers a read. The low 24
    /// bits of `number` distinguish it from earlier queries.
    #[must_use]
    pub fn for_read(number: u64) -> Self {
        Self::marked(number << 40, Mark::Read)
    }

    /// Whether a request is a query of [`PeerQuery::for_read`].
    #[must_use]
    pub fn is_for_read(request: &RequestStateTransferHeader) -> bool {
        Self::is_query(request) && Mark::Read.is_in(request.nonce())
    }

    /// Whether a frame answers any query of [`PeerQuery::for_read`].
    #[must_use]
    pub fn answers_read(answer: &StateTransferTargetHeader) -> bool {
        Mark::Read.is_in(answer.nonce())
    }

    fn marked(random: u64, mark: Mark) -> Self {
        Self {
            nonce: QueryNonce::new(mark, random),
            answers: Vec::new(),
        }
    }

    /// Whether a request is a query for positions. Only a release that tracks positions sends one.
    #[must_use]
    pub fn is_for_positions(request: &RequestStateTransferHeader) -> bool {
        Self::is_query(request) && Mark::Positions.is_in(request.nonce())
    }

    /// Whether a request is a query of [`PeerQuery::for_handover`].
    #[must_use]
    pub fn is_for_handover(request: &RequestStateTransferHeader) -> bool {
        Self::is_query(request) && Mark::Handover.is_in(request.nonce())
    }

    /// Whether a request is a query of any kind, and not one for a transfer.
    #[must_use]
    pub fn is_query(request: &RequestStateTransferHeader) -> bool {
        Mark::Query.is_in(request.nonce())
    }

    /// Builds the answer for a replica that is not open because its files are missing. It answers
    /// as amnesic and not as empty, because it may have had data. Returns `None` if the request
    /// needs no answer.
    #[must_use]
    pub fn answer_as_missing(
        request: &RequestStateTransferHeader,
        replica: ReplicaId,
    ) -> Option<Message> {
        if Self::is_for_handover(request) {
            return None;
        }
        let standing = Standing {
            view: View(0),
            commit_max: Op::ZERO,
            membership: Membership::Amnesic,
            is_empty: false,
            is_normal: false,
            extent: Some(0),
            has_positions: true,
            takes_reports: true,
            has_durable_views: false,
            position: Self::is_for_positions(request).then(Position::default),
        };
        standing.answer_as(request.frame.cluster(), replica, request)
    }

    /// Whether the sender of an answer to any query tracks positions.
    #[must_use]
    pub fn shows_positions(answer: &StateTransferTargetHeader) -> bool {
        Standing::of_answer(answer, false).has_positions
    }

    /// Returns the nonce of the query's request.
    #[must_use]
    pub fn nonce(&self) -> u128 {
        self.nonce.encode()
    }

    /// Builds the request frame, which is the same for every peer.
    #[must_use]
    pub fn request(&self, config: &Config) -> Message {
        let mut header = RequestStateTransferHeader::new(Command::RequestStateTransfer);
        header.frame.set_cluster(config.cluster);
        header.frame.set_replica(config.replica);
        header.set_nonce(self.nonce());
        header.set_group(config.group);
        Message::sealed(header, &[])
    }

    /// Decodes a frame if it is a peer's answer to this query. It does not record the answer.
    #[must_use]
    pub fn read(&self, config: &Config, header: &StateTransferTargetHeader) -> Option<Standing> {
        let from = header.frame.replica();
        let asked_positions = Mark::Positions.is_in(self.nonce());
        let returned = QueryNonce::decode(header.nonce());
        let is_answer = returned.id == self.nonce.id
            && (asked_positions || returned.detail == self.nonce.detail)
            && header.frame.cluster() == config.cluster
            && from != config.replica
            && from.0 < config.replica_count;
        is_answer.then(|| Standing::of_answer(header, asked_positions))
    }

    /// Records the answer of a peer, unless that peer has answered before.
    pub fn note(&mut self, from: ReplicaId, standing: Standing) {
        if !self.answered().contains(from) {
            self.answers.push((from, standing));
        }
    }

    /// Returns the peer that has reported the highest commit point, and that commit point.
    pub(crate) fn latest_commit(&self) -> Option<(ReplicaId, Op)> {
        let commits = self.answers.iter().map(|(peer, it)| (*peer, it.commit_max));
        commits.max_by_key(|(_, commit)| *commit)
    }

    /// Returns the peers that have answered.
    #[must_use]
    pub fn answered(&self) -> ReplicaSet {
        self.answers.iter().map(|(from, _)| *from).collect()
    }

    /// Returns the first answer of each peer.
    pub fn answers(&self) -> impl Iterator<Item = &Standing> + Clone {
        self.answers.iter().map(|(_, standing)| standing)
    }

    /// Returns how many of the peers that answered are members.
    #[must_use]
    pub fn members(&self) -> u8 {
        let members = self.answers();
        let members = members.filter(|it| it.membership == Membership::Member);
        u8::try_from(members.count()).unwrap_or(u8::MAX)
    }

    /// Returns how many of the peers that answered still have every view in which they voted.
    pub(crate) fn count_with_durable_views(&self) -> u8 {
        let peers = self.answers().filter(|it| it.has_durable_views);
        u8::try_from(peers.count()).unwrap_or(u8::MAX)
    }

    /// Returns the highest view among the answers.
    #[must_use]
    pub fn view_max(&self) -> View {
        self.answers().map(|it| it.view).max().unwrap_or_default()
    }
}
