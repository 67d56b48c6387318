//! A replica that may have forgotten what it promised neither votes nor leads until it holds all
//! that it could have acknowledged (Viewstamped Replication Revisited, section 4.3).
//!
//! ```text
//!   Querying ─► Probing ─► Refilling ─► the owner clears its mark ─► member
//!       └─► Vacant (no replica has anything) ──────┘
//! ```
//!
//! 1. The replica asks its peers for their views. Every view it voted in is durable on one of
//!    those it waits for, so the highest answer is a floor for its own promises.
//! 2. It adopts only a StartView that is younger than its loss: an answer to this boot's probe, or
//!    one of a view above the floor. All it acknowledged, and that still matters, is at or below
//!    the head announced there. From here on it acknowledges what it holds.
//! 3. Once it has applied that head and recorded the commit point, its vote denies nothing that it
//!    acknowledged.
//!
//! The owner keeps a durable mark throughout, so that a restart begins again at step 1.

use biplane_wire::{
    Command, Message, Op, RepairRangeReplyHeader, ReplicaId, RequestPreparesHeader,
    RequestStateTransferHeader, StartViewHeader, StateTransferTargetHeader, View,
};

use super::recovery::Probers;
use super::{Context, Replica};
use crate::config::{Boot, Config, OpenError};
use crate::constants::{PIPELINE_MAX, VIEW_LAST};
use crate::io::{Output, RoleChange};
use crate::peer_query::{Membership, PeerQuery, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::status::Status;
use crate::timeout::TimerName;
use crate::unready::Unready;

/// View change timeouts for which a majority of blank replicas waits for one with data.
const FIRST_BOOT_TIMEOUTS: u64 = 2;

/// When replicas without data may conclude that their group is new. They cannot tell that from the
/// loss of their disks; only the answers of all replicas prove that there is nothing to recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FirstBoot {
    /// The group is known to have existed before.
    Never,
    /// When all replicas are without data.
    AllReplicas,
    /// Also when a majority is, and no other replica has answered for a while.
    Majority,
}

/// How far the recovery has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Peers are asked; a majority has been blank since this tick.
    Querying { blank_since: Option<u64> },
    /// No replica has anything that this one could have promised.
    Vacant(Entry),
    /// It follows, or looks for, a primary of the view `floor` or above.
    Following {
        floor: View,
        /// The last view it adopted, and the head announced for it.
        adopted: Option<(View, Op)>,
    },
}

/// How a replica enters a group that has nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// It works in the first view at once.
    FirstView,
    /// The primary of the first view is not there.
    Election,
    /// As after a restart.
    Probe,
}

/// The recovery of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Amnesia {
    stage: Stage,
    query: PeerQuery,
    first_boot: FirstBoot,
    /// The replica was opened without log and state.
    is_empty: bool,
    /// The owner's mark is durable: the replica may write.
    is_marked: bool,
    /// Older peers that hold no prepare. Their answers to a query do not say.
    without_log: ReplicaSet,
}

impl Replica {
    /// As [`Replica::open`] with [`crate::Start::Used`], for a replica that may have lost what it
    /// promised. `extent` is how far the plane's state reaches, 0 without any.
    ///
    /// The owner makes a mark of this durable and calls [`Replica::amnesia_marked`]. It hands
    /// frames to [`Replica::answer_query`] and [`Replica::take_answer`], clears the mark when
    /// [`Replica::is_refilled`], and then calls [`Replica::end_amnesia`].
    ///
    /// # Errors
    ///
    /// As [`Replica::open`].
    ///
    /// # Panics
    ///
    /// When the replica has no peers, or the start is not that of a used replica.
    pub fn open_amnesic(
        config: Config,
        boot: Boot,
        first_boot: FirstBoot,
        extent: u64,
    ) -> Result<Self, OpenError> {
        let mut replica = Self::open(config, boot)?;
        assert!(replica.status == Status::Recovering, "it has peers to ask");
        if replica.config.incarnation == 0 {
            replica.config.incarnation = u128::from(replica.prng.next_u64()) << 1 | 1;
        }
        replica.amnesia = Some(Box::new(Amnesia {
            stage: Stage::Querying { blank_since: None },
            query: PeerQuery::new(replica.prng.next_u64()),
            first_boot,
            is_empty: replica.standing(extent).is_empty,
            is_marked: false,
            without_log: ReplicaSet::EMPTY,
        }));
        replica.timers.start_for(TimerName::Probe, 1);
        Ok(replica)
    }

    /// Whether the replica may have forgotten, and so neither votes nor leads.
    #[must_use]
    pub fn is_amnesic(&self) -> bool {
        self.amnesia.is_some()
    }

    /// The owner's mark is durable.
    pub fn amnesia_marked<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        if let Some(amnesia) = &mut self.amnesia {
            amnesia.is_marked = true;
        }
        let mut cx = Context { plane, out };
        self.conclude_query(&mut cx);
        self.settle(&mut cx);
    }

    /// Whether an amnesic replica holds, durably, every op that it may have acknowledged.
    #[must_use]
    pub fn is_refilled(&self) -> bool {
        if let Some(Stage::Vacant(_)) = self.amnesia.as_ref().map(|it| it.stage) {
            return true;
        }
        let Some(head) = self.refill_head().filter(|head| self.commit_min >= *head) else {
            return false;
        };
        let first = self.log.first().unwrap_or(head);
        let is_written = |op| self.log.held(Op(op)).is_none_or(|held| held.is_durable());
        !self.is_transferring()
            && !self.is_partial
            && !self.is_detached()
            && self.view_is_durable()
            && self.log_view_is_durable()
            && self.pending.durable().commit >= head
            && (first.0..=head.0).rev().all(is_written)
    }

    /// Whether an amnesic replica has found all replicas empty, and too few of them remember to
    /// prove that nothing was ever committed.
    #[must_use]
    pub fn may_have_lost_all(&self) -> bool {
        self.amnesia.as_ref().is_some_and(|amnesia| {
            matches!(amnesia.stage, Stage::Vacant(_))
                && !amnesia.is_blank()
                && amnesia.query.members() < self.quorums.nack
        })
    }

    /// How far the state of the peers that answered an amnesic replica reached, at most.
    #[must_use]
    pub fn extent_of_peers(&self) -> u64 {
        let answers = self.amnesia.iter().flat_map(|it| it.query.answers());
        answers.filter_map(|it| it.extent).max().unwrap_or(0)
    }

    /// The owner's mark is gone: the replica is a member.
    pub fn end_amnesia<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        let Some(amnesia) = self.amnesia.take() else {
            return;
        };
        let mut cx = Context { plane, out };
        self.probe_attempts = 0;
        match amnesia.stage {
            Stage::Vacant(Entry::FirstView) => {
                self.timers.stop(TimerName::Probe);
                self.ceded = false;
                self.start_normal();
                let view = self.view;
                cx.out.push(Output::Role(match self.leads() {
                    true => RoleChange::Primary { view },
                    false => RoleChange::Backup { view },
                }));
            }
            Stage::Vacant(Entry::Election) => self.enter_view_change(self.view.next(), &mut cx),
            Stage::Vacant(Entry::Probe) => self.timers.start_for(TimerName::Probe, 1),
            Stage::Querying { .. } | Stage::Following { .. } => {}
        }
        self.settle(&mut cx);
    }

    /// The answer to a peer's query; `None` when the frame asks for a transfer. `extent` is how far
    /// the plane's state reaches.
    #[must_use]
    pub fn answer_query(
        &self,
        request: &RequestStateTransferHeader,
        extent: u64,
    ) -> Option<Message> {
        let mut standing = self.standing(extent);
        if PeerQuery::is_for_positions(request) {
            standing.position = Some(self.position());
            standing.view = self.pending.durable().view;
        }
        standing.answer(&self.config, request)
    }

    /// The same for a plane without state outside the log, which tells its peers `note` instead.
    #[must_use]
    pub fn answer_query_with(
        &self,
        request: &RequestStateTransferHeader,
        note: u64,
    ) -> Option<Message> {
        let standing = Standing {
            extent: Some(note),
            ..self.standing(0)
        };
        standing.answer(&self.config, request)
    }

    fn standing(&self, extent: u64) -> Standing {
        Standing {
            view: self.view,
            commit_max: self.commit_max,
            membership: match &self.amnesia {
                None if self.is_member() => Membership::Member,
                Some(amnesia) if amnesia.is_blank() => Membership::Blank,
                _ => Membership::Amnesic,
            },
            is_empty: self.op_head.max(self.commit_max) == Op::ZERO
                && extent == 0
                && !self.is_detached(),
            is_normal: self.is_normal(),
            extent: Some(extent),
            has_positions: true,
            keeps_views: !self.is_amnesic(),
            position: None,
        }
    }

    /// Whether a frame answers a query of this replica, and so is for [`Replica::take_answer`].
    #[must_use]
    pub fn is_answer(&self, header: &StateTransferTargetHeader) -> bool {
        let amnesic = self.amnesia.iter().map(|amnesia| &amnesia.query);
        let forced = self.forced.iter().map(|forced| &forced.query);
        let census = self.votes.census.iter().map(|census| &census.query);
        let mut queries = amnesic.chain(forced).chain(census);
        queries.any(|query| query.read(&self.config, header).is_some())
    }

    /// A peer's answer to a query of this replica.
    pub fn take_answer<P: Plane>(
        &mut self,
        header: &StateTransferTargetHeader,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        let from = header.frame.replica();
        if self.halted.is_some() || header.frame.view() > VIEW_LAST {
            return;
        }
        let mut cx = Context { plane, out };
        if let Some(amnesia) = &mut self.amnesia
            && let Some(standing) = amnesia.query.read(&self.config, header)
        {
            amnesia.note(from, standing);
            self.conclude_query(&mut cx);
        }
        if let Some(forced) = &mut self.forced
            && let Some(standing) = forced.query.read(&self.config, header)
        {
            forced.query.note(from, standing);
        }
        self.take_position(header, &mut cx);
        self.settle(&mut cx);
    }

    /// A RangeEvicted frame, which may say that an older peer has no log.
    pub fn take_range_evicted(&mut self, header: &RepairRangeReplyHeader) {
        if let Some(amnesia) = &mut self.amnesia
            && header.nonce() == amnesia.query.nonce()
            && header.op() == Op(1)
        {
            amnesia.without_log.insert(header.frame.replica());
        }
    }

    /// The probe timer of an amnesic replica. It never runs out.
    pub(crate) fn on_amnesic_timer<P>(&mut self, cx: &mut Context<'_, P>) {
        self.probe_attempts = 1;
        self.timers.start(TimerName::Probe);
        match self.amnesia.as_ref().map(|amnesia| amnesia.stage) {
            Some(Stage::Querying { .. }) => {
                self.ask_peers(self.connected, cx);
                self.conclude_query(cx);
            }
            Some(Stage::Following { .. }) => self.broadcast_request_start_view(cx.out),
            Some(Stage::Vacant(_)) | None => {}
        }
    }

    /// A peer was connected. A group that may be new asks at once, which is before it answers:
    /// replicas that start together then see each other blank.
    pub(crate) fn ask_new_peer<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        let amnesia = self.amnesia.as_ref();
        if amnesia.is_some_and(|amnesia| amnesia.first_boot != FirstBoot::Never) {
            let mut peers = ReplicaSet::EMPTY;
            peers.insert(peer);
            self.ask_peers(peers, cx);
        }
    }

    fn ask_peers<P>(&self, peers: ReplicaSet, cx: &mut Context<'_, P>) {
        let querying = |it: &&Amnesia| matches!(it.stage, Stage::Querying { .. });
        let Some(amnesia) = self.amnesia.as_deref().filter(querying) else {
            return;
        };
        let silent = peers.minus(amnesia.query.answered());
        let may_lead = amnesia.is_blank() && self.is_primary_by_index();
        for to in silent.without(self.config.replica).iter() {
            // First, so that the answer is here when the query's is.
            if may_lead {
                let mut header = RequestPreparesHeader::new(Command::RequestPrepares);
                header.frame.set_cluster(self.config.cluster);
                header.frame.set_replica(self.config.replica);
                header.set_group(self.config.group);
                header.set_nonce(amnesia.query.nonce());
                header.set_from_op(Op(1));
                header.set_to_op(Op(PIPELINE_MAX));
                self.send(to, Message::sealed(header, &[]), cx.out);
            }
            self.send(to, amnesia.query.request(&self.config), cx.out);
        }
    }

    /// Ends the query when the answers suffice.
    fn conclude_query<P>(&mut self, cx: &mut Context<'_, P>) {
        let (now, count) = (self.timers.now(), self.config.replica_count);
        let (quorum, own) = (self.quorums.view_change, self.config.replica);
        let wait = FIRST_BOOT_TIMEOUTS * u64::from(self.config.timers.view_change_status);
        let is_detached = self.is_detached();
        let Some(amnesia) = self.amnesia.as_mut().filter(|it| it.is_marked) else {
            return;
        };
        let is_blank = amnesia.is_blank();
        let Stage::Querying { blank_since } = &mut amnesia.stage else {
            return;
        };
        let answered = amnesia.query.answered();
        let is_complete = answered.len() + 1 == count;
        let is_majority = amnesia.first_boot == FirstBoot::Majority && answered.len() + 1 >= quorum;
        *blank_since = (is_blank && is_majority).then(|| blank_since.unwrap_or(now));
        let has_waited = blank_since.is_some_and(|since| now - since >= wait);
        if !is_complete && !has_waited && amnesia.query.view_keepers() < quorum {
            return;
        }
        let floor = self.view.max(amnesia.query.view_max());
        let is_vacant =
            amnesia.is_empty && !is_detached && amnesia.query.answers().all(|it| it.is_empty);
        amnesia.stage = match has_waited || is_vacant && is_complete {
            true => Stage::Vacant(amnesia.entry(floor, own, count)),
            false => Stage::Following {
                floor,
                adopted: None,
            },
        };
        let is_following = matches!(amnesia.stage, Stage::Following { .. });
        if has_waited && !is_complete {
            let silent = ReplicaSet::all(count).minus(answered).without(own);
            let silent: Vec<u8> = silent.iter().map(|replica| replica.0).collect();
            tracing::warn!(
                ?silent,
                "forming a new cluster from a majority of empty nodes; the others did not answer"
            );
        }
        self.view = floor;
        self.probers = Probers::new(own, floor, count);
        if is_following {
            // If this replica led that view, its question makes the others elect at once.
            self.timers.start(TimerName::Probe);
            self.broadcast_request_start_view(cx.out);
        }
    }

    /// Whether a StartView may be older than what this replica has forgotten.
    pub(crate) fn may_predate_amnesia(&self, header: &StartViewHeader) -> bool {
        match self.amnesia.as_ref().map(|amnesia| amnesia.stage) {
            None => false,
            Some(Stage::Querying { .. } | Stage::Vacant(_)) => true,
            Some(Stage::Following { floor, .. }) => {
                header.frame.view() <= floor && header.incarnation() != self.config.incarnation
            }
        }
    }

    /// A view was adopted.
    pub(crate) fn note_refill_head(&mut self, view: View, head: Op) {
        if let Some(Stage::Following { adopted, .. }) =
            self.amnesia.as_mut().map(|amnesia| &mut amnesia.stage)
        {
            *adopted = (*adopted).max(Some((view, head)));
        }
    }

    /// The op through which an amnesic backup has to hold everything.
    fn refill_head(&self) -> Option<Op> {
        match self.amnesia.as_ref()?.stage {
            Stage::Following { adopted, .. } if self.is_normal() => adopted.map(|(_, head)| head),
            _ => None,
        }
    }

    /// Has the commit point recorded once the refill has reached its head.
    pub(crate) fn record_refill(&mut self) {
        if let Some(head) = self.refill_head().filter(|head| self.commit_min >= *head) {
            self.holes_to_record = self.holes_to_record.max(head);
        }
    }

    /// Why the consensus core cannot be relied on now. Lag and contact are the owner's to judge.
    #[must_use]
    pub fn unready(&self) -> Option<Unready> {
        let Some(amnesia) = &self.amnesia else {
            return match self.status {
                Status::Normal if self.is_transferring() => Some(Unready::Transferring),
                Status::Normal if !self.is_member() => Some(Unready::Refilling),
                Status::Normal => None,
                Status::ViewChange | Status::Recovering => Some(Unready::NoPrimary),
            };
        };
        let lacks_voters = amnesia.query.view_keepers() < self.quorums.view_change;
        Some(match amnesia.stage {
            Stage::Querying { .. } => Unready::AwaitingPeers,
            Stage::Vacant(_) => Unready::NoPrimary,
            Stage::Following { .. } if self.is_normal() => Unready::Refilling,
            Stage::Following { .. } if lacks_voters => Unready::QuorumLost,
            Stage::Following { .. } => Unready::NoPrimary,
        })
    }
}

impl Amnesia {
    /// Whether all that is known fits a first boot.
    fn is_blank(&self) -> bool {
        let is_blank = |it: &Standing| it.membership == Membership::Blank;
        self.is_empty && self.first_boot != FirstBoot::Never && self.query.answers().all(is_blank)
    }

    fn note(&mut self, from: ReplicaId, mut standing: Standing) {
        // An older node starts without asking anybody. While it knows of no commit it has
        // acknowledged a login at most, so a first boot goes on beside it.
        let is_older = standing.extent.is_none();
        if is_older && self.first_boot != FirstBoot::Never && standing.commit_max == Op::ZERO {
            standing.membership = Membership::Blank;
            standing.is_empty = true;
            standing.keeps_views = false;
        } else {
            self.without_log.insert(from);
        }
        self.query.note(from, standing);
    }

    /// How to enter a group in which no replica has anything, and none is above `view`.
    fn entry(&self, view: View, own: ReplicaId, replica_count: u8) -> Entry {
        let (primary, answered) = (view.primary(replica_count), self.query.answered());
        if self.first_boot == FirstBoot::Never || view > View(0) {
            Entry::Probe
        } else if primary == own {
            // A peer that has followed this replica may yet get a prepare of its earlier life.
            match self.is_blank() && answered.minus(self.without_log).is_empty() {
                true => Entry::FirstView,
                false => Entry::Probe,
            }
        } else if answered.contains(primary) {
            Entry::FirstView
        } else {
            Entry::Election
        }
    }
}
