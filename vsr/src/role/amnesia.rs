//! A replica that may have lost its durable state neither votes nor leads until it holds all
//! that it could have acknowledged (Viewstamped Replication Revisited, section 4.3).
//!
//! ```text
//!   Querying ─► Probing ─► Refilling ─► the owner clears its mark ─► member
//!       └─► Vacant (no replica has anything) ──────┘
//! ```
//!
//! 1. The replica asks its peers for their views. Every view it voted in is durable on one of
//!    those it waits for, so the highest answer is a floor for its own view.
//! 2. It adopts only a StartView that is younger than its loss: an answer to this boot's probe, or
//!    one of a view above the floor. All it acknowledged, and that still matters, is at or below
//!    the head named there. From here on it acknowledges what it holds.
//! 3. Once it has applied that head and recorded the commit point, it nacks nothing that it
//!    acknowledged.
//!
//! The owner keeps a durable mark throughout, so that a restart begins again at step 1.

use std::collections::BTreeMap;

use biplane_wire::{
    Op, RepairRangeReplyHeader, ReplicaId, StartViewHeader, StateTransferTargetHeader, View,
};

use crate::config::Config;
use crate::peer_query::{Membership, PeerQuery, Standing};
use crate::quorum::{Quorums, ReplicaSet};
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
    /// The replica was restored from a backup, in view 0: when all replicas are still in that view.
    /// Such a group commits nothing before its first election.
    Restored,
}

/// How far the recovery has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Peers are asked; a majority has been blank since this tick.
    Querying { blank_since: Option<u64> },
    /// No replica has anything that this one could have acknowledged.
    Vacant(Entry),
    /// It follows, or looks for, a primary of the view `floor` or above.
    Following {
        floor: View,
        /// The last view it adopted.
        adopted: Option<Adopted>,
    },
}

/// A view, and the head that its `StartView` message named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Adopted {
    view: View,
    head: Op,
}

/// How a replica enters a group that has nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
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
    /// See [`crate::Replica::recall_cofounders`].
    recalled: ReplicaSet,
    /// See [`crate::Replica::trust`].
    trusted: ReplicaSet,
    may_conclude: bool,
    /// The first answer of each peer that is not trusted yet.
    set_aside: BTreeMap<ReplicaId, Standing>,
}

impl Amnesia {
    pub(crate) fn new(first_boot: FirstBoot, is_empty: bool, random: u64) -> Self {
        Self {
            stage: Stage::Querying { blank_since: None },
            query: PeerQuery::new(random),
            first_boot,
            is_empty,
            is_marked: false,
            without_log: ReplicaSet::EMPTY,
            recalled: ReplicaSet::EMPTY,
            trusted: ReplicaSet::all(u32::BITS as u8),
            may_conclude: true,
            set_aside: BTreeMap::new(),
        }
    }

    pub(crate) fn query(&self) -> &PeerQuery {
        &self.query
    }

    pub(crate) fn trust(&mut self, peers: ReplicaSet, may_conclude: bool) {
        (self.trusted, self.may_conclude) = (peers, may_conclude);
        for from in peers.iter() {
            if let Some(standing) = self.set_aside.remove(&from) {
                self.query.note(from, standing);
            }
        }
    }

    pub(crate) fn note_marked(&mut self) {
        self.is_marked = true;
    }

    pub(crate) fn may_be_first_boot(&self) -> bool {
        self.first_boot != FirstBoot::Never
    }

    pub(crate) fn is_querying(&self) -> bool {
        matches!(self.stage, Stage::Querying { .. })
    }

    pub(crate) fn is_following(&self) -> bool {
        matches!(self.stage, Stage::Following { .. })
    }

    /// How to enter the group, if it was found to have nothing.
    pub(crate) fn vacancy(&self) -> Option<Entry> {
        match self.stage {
            Stage::Vacant(entry) => Some(entry),
            _ => None,
        }
    }

    /// Whether all that is known fits a first boot.
    pub(crate) fn is_blank(&self) -> bool {
        let is_blank = |it: &Standing| it.membership == Membership::Blank;
        self.is_empty && self.may_be_first_boot() && self.query.answers().all(is_blank)
    }

    pub(crate) fn cofounders(&self) -> ReplicaSet {
        match self.stage {
            Stage::Querying {
                blank_since: Some(_),
            } => self.query.answered(),
            _ => ReplicaSet::EMPTY,
        }
    }

    pub(crate) fn recall_cofounders(&mut self, peers: ReplicaSet) {
        self.recalled = peers;
    }

    pub(crate) fn awaits_founder(&self) -> bool {
        self.is_empty
            && matches!(
                self.first_boot,
                FirstBoot::AllReplicas | FirstBoot::Majority
            )
            && matches!(self.stage, Stage::Following { adopted: None, .. })
    }

    /// Notes a peer's answer; whether the frame was one.
    pub(crate) fn take_answer(
        &mut self,
        config: &Config,
        header: &StateTransferTargetHeader,
    ) -> bool {
        let Some(mut standing) = self.query.read(config, header) else {
            return false;
        };
        let from = header.frame.replica();
        // An older node starts without asking its peers. While it knows of no commit it has
        // acknowledged a login at most, so a first boot goes on beside it.
        let is_older = standing.extent.is_none();
        if is_older && self.may_be_first_boot() && standing.commit_max == Op::ZERO {
            standing.membership = Membership::Blank;
            standing.is_empty = true;
            standing.keeps_views = false;
        } else {
            self.without_log.insert(from);
        }
        // Without the restart, the answer that it gave before it became a member would count.
        let is_empty_member = standing.is_empty && standing.membership == Membership::Member;
        if is_empty_member && self.recalled.contains(from) {
            standing.membership = Membership::Blank;
        }
        if standing.takes_reports && !self.trusted.contains(from) {
            self.set_aside.entry(from).or_insert(standing);
        } else {
            self.query.note(from, standing);
        }
        true
    }

    pub(crate) fn take_range_evicted(&mut self, header: &RepairRangeReplyHeader) {
        if header.nonce() == self.query.nonce() && header.op() == Op(1) {
            self.without_log.insert(header.frame.replica());
        }
    }

    /// Ends the query if the answers suffice. Returns the view from which the replica, now in
    /// `view`, continues.
    pub(crate) fn conclude(
        &mut self,
        config: &Config,
        quorums: Quorums,
        view: View,
        is_detached: bool,
        now: u64,
    ) -> Option<View> {
        let is_blank = self.is_blank();
        let is_free = self.is_marked && self.may_conclude;
        let (true, Stage::Querying { blank_since }) = (is_free, &mut self.stage) else {
            return None;
        };
        let (answered, quorum) = (self.query.answered(), quorums.view_change);
        let is_complete = answered.len() + 1 == config.replica_count;
        let is_majority = self.first_boot == FirstBoot::Majority && answered.len() + 1 >= quorum;
        *blank_since = (is_blank && is_majority).then(|| blank_since.unwrap_or(now));
        let wait = FIRST_BOOT_TIMEOUTS * u64::from(config.timers.view_change_status);
        let has_waited = blank_since.is_some_and(|since| now - since >= wait);
        if !is_complete && !has_waited && self.query.view_keepers() < quorum {
            return None;
        }
        let floor = view.max(self.query.view_max());
        // That an old group is empty, only replicas that have kept their files can say.
        let is_witnessed = self.may_be_first_boot()
            || self.query.view_keepers() >= quorums.nack
            || crate::mutated!(MissingStartsEmpty);
        let is_vacant = self.is_empty
            && !is_detached
            && is_witnessed
            && self.query.answers().all(|peer| peer.is_empty);
        let is_unchanged = self.first_boot == FirstBoot::Restored
            && floor == View(0)
            && self.query.answers().all(|peer| !peer.is_normal);
        self.stage = match has_waited || (is_vacant || is_unchanged) && is_complete {
            true => Stage::Vacant(self.entry(floor, config.replica, config.replica_count)),
            false => Stage::Following {
                floor,
                adopted: None,
            },
        };
        if has_waited && !is_complete {
            let others = ReplicaSet::all(config.replica_count).without(config.replica);
            let silent: Vec<u8> = others.minus(answered).iter().map(|it| it.0).collect();
            tracing::warn!(
                ?silent,
                "forming a new cluster from a majority of empty nodes; the others did not answer"
            );
        }
        Some(floor)
    }

    /// Whether a `StartView` may be older than what this boot, `incarnation`, has forgotten.
    pub(crate) fn may_predate(&self, header: &StartViewHeader, incarnation: u128) -> bool {
        match self.stage {
            Stage::Querying { .. } | Stage::Vacant(_) => true,
            Stage::Following { floor, .. } => {
                header.frame.view() <= floor && header.incarnation() != incarnation
            }
        }
    }

    pub(crate) fn note_adopted(&mut self, view: View, head: Op) {
        if let Stage::Following { adopted, .. } = &mut self.stage {
            *adopted = (*adopted).max(Some(Adopted { view, head }));
        }
    }

    /// The op through which the replica has to hold everything.
    pub(crate) fn refill_head(&self) -> Option<Op> {
        match self.stage {
            Stage::Following { adopted, .. } => adopted.map(|it| it.head),
            _ => None,
        }
    }

    pub(crate) fn unready(&self, is_normal: bool, quorums: Quorums) -> Unready {
        let lacks_voters = self.query.view_keepers() < quorums.view_change;
        match self.stage {
            Stage::Querying { .. } => Unready::AwaitingPeers,
            Stage::Following { .. } if is_normal => Unready::Refilling,
            Stage::Following { .. } if lacks_voters => Unready::QuorumLost,
            Stage::Following { .. } | Stage::Vacant(_) => Unready::NoPrimary,
        }
    }

    /// How to enter a group in which no replica has anything, and none is above `view`.
    fn entry(&self, view: View, own: ReplicaId, replica_count: u8) -> Entry {
        let (primary, answered) = (view.primary(replica_count), self.query.answered());
        if matches!(self.first_boot, FirstBoot::Never | FirstBoot::Restored) || view > View(0) {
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
