//! The recovery of an *amnesic* replica: one that may have lost its durable state, for example
//! because its disk was replaced. It follows Viewstamped Replication Revisited, section 4.3. This
//! file has the state machine, and `replica/amnesia.rs` has the handlers.
//!
//! # The problem
//!
//! A view change is safe only if each voter remembers what it acknowledged. A replica with an empty
//! disk would nack ops that it helped to commit, and together with a lagging replica it could elect
//! a primary that lacks them. So it must neither vote nor lead until it again has every op that it
//! could have acknowledged; fetching those ops is called the *refill*. It also cannot tell by
//! itself whether it lost its disk or the cluster is new.
//!
//! ```text
//!   Querying ─► Following: probe, then refill ─► the caller removes its marker ─► member
//!       └─────► GroupEmpty: nothing to recover ──────┘
//! ```
//!
//! # Example
//!
//! Replica A is the primary of view 3. A and B have committed op 50, and C has only op 40. Then B
//! restarts with an empty disk.
//!
//! 1. The caller writes a durable *amnesia marker*, so that a restart of B begins again here.
//! 2. B queries its peers, until all have answered or a view-change quorum that is not amnesic.
//!    Quorums intersect, so one of them has stored each view that B helped to start, or a later
//!    one. The highest answer, 3, is therefore the minimum for B's view. If A is down, B keeps
//!    waiting, and C cannot be elected with op 40.
//! 3. B probes with the incarnation of this boot. It adopts only a `StartView` that is newer than
//!    its loss: one that repeats that incarnation, or has a view above that minimum. A answers with
//!    head 52. Every op that B acknowledged, and that survived, is at or below that head.
//! 4. B is a backup now, and acknowledges the ops that it has. It refills its log by repair or
//!    state transfer. If A fails meanwhile, B probes again and does not vote.
//! 5. B has applied op 52 and recorded that commit point, so it will never nack an op that it
//!    acknowledged. The caller removes the marker, and B is a member.
//!
//! # Invariants
//!
//! The tests are in `metadata-plane/tests/recovery.rs`, unless another file is named. In their
//! names, the "holder" is the node that has the committed ops.
//!
//! - An amnesic replica neither votes nor leads, also after a restart:
//!   `empty_node_and_stale_node_serve_nothing_until_the_holder_is_back`, and
//!   `empty_replica_and_stale_replica_elect_nobody` in `partition-plane/tests/recovery.rs`.
//! - The marker decides whether a replica is amnesic, whatever data it has:
//!   `marked_node_recovers_although_it_has_data`.
//! - It becomes a member only with every committed op:
//!   `every_disk_is_replaced_in_turn_and_nothing_is_lost`.
//! - It does not lead again in a view that it led before the loss:
//!   `wiped_primary_does_not_lead_again_beside_older_nodes_that_hold_one_login`.
//! - Without an answer from every peer, only a blank majority forms a new group, and only after a
//!   wait: `majority_forms_a_cluster_after_a_wait_and_a_lone_node_never`.
//! - Replicas that have heard of data form no new group. If too few members remain, only an
//!   operator can choose a primary: `survivor_of_two_lost_disks_leads_only_when_it_is_told_to`.

use std::collections::BTreeMap;

use biplane_wire::{
    Op, RepairRangeReplyHeader, ReplicaId, StartViewHeader, StateTransferTargetHeader, View,
};

use crate::config::Config;
use crate::peer_query::{Membership, PeerQuery, Standing};
use crate::quorum::{Quorums, ReplicaSet};
use crate::unready::Unready;

/// The number of view change timeouts for which a blank majority waits for a replica with data.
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
    /// The replica was restored in view 0 from a copy that `biplane backup` made: when all replicas
    /// are still in that view. Such a group commits nothing before its first election.
    Restored,
}

/// The progress of the recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AmnesiaStage {
    /// The replica queries its peers. `blank_since` is the tick since which a majority has been
    /// blank.
    Querying { blank_since: Option<u64> },
    /// No replica has any op that this one could have acknowledged, so there is nothing to recover.
    GroupEmpty(JoinMode),
    /// The replica follows, or probes for, a primary of the view `min_view` or above.
    Following {
        min_view: View,
        /// The last view it adopted.
        adopted: Option<Adopted>,
    },
}

/// A view, and the head in its `StartView` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Adopted {
    view: View,
    head: Op,
}

/// How a replica joins a group in which there is nothing to recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinMode {
    /// It becomes Normal in the first view at once.
    FirstView,
    /// It starts a view change, because the primary of the first view has not answered.
    Election,
    /// It probes for the current view, as after a restart.
    Probe,
}

/// The recovery state of one amnesic replica.
#[derive(Clone, Debug)]
pub(crate) struct Amnesia {
    stage: AmnesiaStage,
    query: PeerQuery,
    first_boot: FirstBoot,
    /// Whether the replica was opened without a log and without state.
    is_empty: bool,
    /// Whether the caller's marker is durable. The replica must not write anything before that.
    is_marker_durable: bool,
    /// The peers that need no further check for a log. An Apache Iggy peer that knows of no commit
    /// is added only when it answers `RangeEvicted`, because its answer to the query does not show
    /// whether it has a log.
    without_log: ReplicaSet,
    /// The peers that were blank before this replica restarted. They still count as blank while
    /// they are empty.
    recalled_blank: ReplicaSet,
    /// The peers whose answers count. Of those that exchange node reports, the caller trusts only
    /// the ones whose settings it has compared.
    trusted: ReplicaSet,
    /// Whether the caller allows the query to end.
    may_conclude: bool,
    /// The first answer of each peer that is not trusted yet.
    untrusted_answers: BTreeMap<ReplicaId, Standing>,
}

impl Amnesia {
    pub(crate) fn new(first_boot: FirstBoot, is_empty: bool, random: u64) -> Self {
        Self {
            stage: AmnesiaStage::Querying { blank_since: None },
            query: PeerQuery::new(random),
            first_boot,
            is_empty,
            is_marker_durable: false,
            without_log: ReplicaSet::EMPTY,
            recalled_blank: ReplicaSet::EMPTY,
            trusted: ReplicaSet::all(u32::BITS as u8),
            may_conclude: true,
            untrusted_answers: BTreeMap::new(),
        }
    }

    pub(crate) fn query(&self) -> &PeerQuery {
        &self.query
    }

    /// Sets the peers whose answers count, and counts those of their answers that already arrived.
    pub(crate) fn trust(&mut self, peers: ReplicaSet, may_conclude: bool) {
        self.trusted = peers;
        self.may_conclude = may_conclude;
        for from in peers.iter() {
            if let Some(standing) = self.untrusted_answers.remove(&from) {
                self.query.note(from, standing);
            }
        }
    }

    pub(crate) fn on_marker_durable(&mut self) {
        self.is_marker_durable = true;
    }

    pub(crate) fn may_be_first_boot(&self) -> bool {
        self.first_boot != FirstBoot::Never
    }

    pub(crate) fn is_querying(&self) -> bool {
        matches!(self.stage, AmnesiaStage::Querying { .. })
    }

    pub(crate) fn is_following(&self) -> bool {
        matches!(self.stage, AmnesiaStage::Following { .. })
    }

    /// Returns how to join the group, if there turned out to be nothing to recover.
    pub(crate) fn join_mode(&self) -> Option<JoinMode> {
        match self.stage {
            AmnesiaStage::GroupEmpty(entry) => Some(entry),
            _ => None,
        }
    }

    /// Whether this replica and all answers so far are consistent with a first boot.
    pub(crate) fn is_blank(&self) -> bool {
        let is_blank = |it: &Standing| it.membership == Membership::Blank;
        self.is_empty && self.may_be_first_boot() && self.query.answers().all(is_blank)
    }

    /// Returns the peers that have answered, while they and this replica are a blank majority.
    pub(crate) fn blank_peers(&self) -> ReplicaSet {
        match self.stage {
            AmnesiaStage::Querying {
                blank_since: Some(_),
            } => self.query.answered(),
            _ => ReplicaSet::EMPTY,
        }
    }

    pub(crate) fn recall_blank_peers(&mut self, peers: ReplicaSet) {
        self.recalled_blank = peers;
    }

    /// Whether the replica is empty in a group that may be new, and has adopted no view yet.
    pub(crate) fn awaits_first_primary(&self) -> bool {
        self.is_empty
            && matches!(
                self.first_boot,
                FirstBoot::AllReplicas | FirstBoot::Majority
            )
            && matches!(self.stage, AmnesiaStage::Following { adopted: None, .. })
    }

    /// Records a peer's answer to the query. Returns whether the frame was such an answer.
    pub(crate) fn on_answer(
        &mut self,
        config: &Config,
        header: &StateTransferTargetHeader,
    ) -> bool {
        let Some(mut standing) = self.query.read(config, header) else {
            return false;
        };
        let from = header.frame.replica();
        // An Apache Iggy peer starts without querying its peers. A client can send nothing else
        // until its login has committed. So while the peer knows of no commit, it has acknowledged
        // a login at most. It then counts as blank, and the first boot continues.
        let is_older = standing.extent.is_none();
        if is_older && self.may_be_first_boot() && standing.commit_max == Op::ZERO {
            standing.membership = Membership::Blank;
            standing.is_empty = true;
            standing.has_durable_views = false;
        } else {
            self.without_log.insert(from);
        }
        // This peer was blank before this replica restarted. Only its first answer would have
        // counted without the restart, so it still counts as blank.
        let is_empty_member = standing.is_empty && standing.membership == Membership::Member;
        if is_empty_member && self.recalled_blank.contains(from) {
            standing.membership = Membership::Blank;
        }
        if standing.takes_reports && !self.trusted.contains(from) {
            self.untrusted_answers.entry(from).or_insert(standing);
        } else {
            self.query.note(from, standing);
        }
        true
    }

    /// Records that a peer has no op 1, if this `RangeEvicted` frame answers this query's
    /// `RequestPrepares`.
    pub(crate) fn on_range_evicted(&mut self, header: &RepairRangeReplyHeader) {
        if header.nonce() == self.query.nonce() && header.op() == Op(1) {
            self.without_log.insert(header.frame.replica());
        }
    }

    /// Ends the query if the answers suffice, and returns the lowest view that the replica may
    /// follow. `view` is its current view.
    pub(crate) fn conclude(
        &mut self,
        config: &Config,
        quorums: Quorums,
        view: View,
        is_detached: bool,
        now: u64,
    ) -> Option<View> {
        let is_blank = self.is_blank();
        let may_decide = self.is_marker_durable && self.may_conclude;
        let (true, AmnesiaStage::Querying { blank_since }) = (may_decide, &mut self.stage) else {
            return None;
        };
        let answered = self.query.answered();
        let quorum = quorums.view_change;
        let is_complete = answered.len() + 1 == config.replica_count;
        let is_majority = self.first_boot == FirstBoot::Majority && answered.len() + 1 >= quorum;
        *blank_since = (is_blank && is_majority).then(|| blank_since.unwrap_or(now));
        let wait = FIRST_BOOT_TIMEOUTS * u64::from(config.timers.view_change_status);
        let has_waited = blank_since.is_some_and(|since| now - since >= wait);
        if !is_complete && !has_waited && self.query.count_with_durable_views() < quorum {
            return None;
        }
        let min_view = view.max(self.query.view_max());
        // If the group is known to have existed, only a nack quorum of replicas that kept their
        // files can confirm that it is empty. The mutation omits that check.
        let is_confirmed = self.may_be_first_boot()
            || self.query.count_with_durable_views() >= quorums.nack
            || crate::mutated!(MissingStartsEmpty);
        let is_group_empty = self.is_empty
            && !is_detached
            && is_confirmed
            && self.query.answers().all(|peer| peer.is_empty);
        // A restored group commits nothing before its first election, so the restored data is still
        // current.
        let is_unchanged = self.first_boot == FirstBoot::Restored
            && min_view == View(0)
            && self.query.answers().all(|peer| !peer.is_normal);
        self.stage = if has_waited || (is_group_empty || is_unchanged) && is_complete {
            AmnesiaStage::GroupEmpty(self.choose_join_mode(
                min_view,
                config.replica,
                config.replica_count,
            ))
        } else {
            AmnesiaStage::Following {
                min_view,
                adopted: None,
            }
        };
        if has_waited && !is_complete {
            let others = ReplicaSet::all(config.replica_count).without(config.replica);
            let silent: Vec<u8> = others.minus(answered).iter().map(|it| it.0).collect();
            tracing::warn!(
                ?silent,
                "forming a new cluster from a majority of empty nodes; the others did not answer"
            );
        }
        Some(min_view)
    }

    /// Whether a `StartView` may be older than the data loss, and so must not be adopted.
    /// `incarnation` identifies this boot.
    pub(crate) fn may_predate_loss(&self, header: &StartViewHeader, incarnation: u128) -> bool {
        match self.stage {
            AmnesiaStage::Querying { .. } | AmnesiaStage::GroupEmpty(_) => true,
            AmnesiaStage::Following { min_view, .. } => {
                header.frame.view() <= min_view && header.incarnation() != incarnation
            }
        }
    }

    pub(crate) fn on_adopted(&mut self, view: View, head: Op) {
        if let AmnesiaStage::Following { adopted, .. } = &mut self.stage {
            *adopted = (*adopted).max(Some(Adopted { view, head }));
        }
    }

    /// Returns the op up to which the replica must refill its log, once it has adopted a view.
    pub(crate) fn refill_head(&self) -> Option<Op> {
        match self.stage {
            AmnesiaStage::Following { adopted, .. } => adopted.map(|it| it.head),
            _ => None,
        }
    }

    /// Returns why the replica is not ready, for the operator.
    pub(crate) fn unready(&self, is_normal: bool, quorums: Quorums) -> Unready {
        let lacks_voters = self.query.count_with_durable_views() < quorums.view_change;
        match self.stage {
            AmnesiaStage::Querying { .. } => Unready::AwaitingPeers,
            AmnesiaStage::Following { .. } if is_normal => Unready::Refilling,
            AmnesiaStage::Following { .. } if lacks_voters => Unready::QuorumLost,
            AmnesiaStage::Following { .. } | AmnesiaStage::GroupEmpty(_) => Unready::NoPrimary,
        }
    }

    /// Chooses how to join a group in which there is nothing to recover, and no replica is above
    /// `view`.
    fn choose_join_mode(&self, view: View, own: ReplicaId, replica_count: u8) -> JoinMode {
        let primary = view.primary(replica_count);
        let answered = self.query.answered();
        if matches!(self.first_boot, FirstBoot::Never | FirstBoot::Restored) || view > View(0) {
            JoinMode::Probe
        } else if primary == own {
            // This replica may have led view 0 before it lost its disk, and a peer may have, or
            // still receive, a prepare from then. So it leads view 0 only if every peer is blank
            // and has no log.
            if self.is_blank() && answered.minus(self.without_log).is_empty() {
                JoinMode::FirstView
            } else {
                JoinMode::Probe
            }
        } else if answered.contains(primary) {
            JoinMode::FirstView
        } else {
            JoinMode::Election
        }
    }
}
