//! Lets a backup follow an *older* primary, which means Apache Iggy.
//!
//! Such a primary restarts its log at op 0 on top of whatever messages it has, and may purge
//! without a marker. So the op number says nothing about its *base*, the messages from which its
//! log begins. When the backup or its primary is at op 0, the backup sends the primary a peer
//! query, and fetches the state if that offers one. The consensus core has corresponding rules for
//! elections.
//!
//! A primary that has committed nothing offers no state, whether or not it has messages. A replica
//! that is being refilled therefore waits until one of these happens:
//!
//! - The primary commits an op. `biplane refill` causes two, by storing and deleting the offset of
//!   [`REFILL_CONSUMER`].
//! - That command reports that the primary has refused the offset, because the partition is empty.
//! - A Biplane peer that knows the base reports that it is empty.

use biplane_vsr::constants::ticks_from_secs;
use biplane_vsr::{Membership, PeerQuery, ReplicaSet, Standing};
use biplane_wire::{Op, StateTransferTargetHeader, xxh32};

use crate::format::consumer_offsets::ConsumerKey;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};

/// The interval between two queries of one group.
const RETRY_TICKS: u64 = ticks_from_secs(1);

/// The name of the consumer whose offset `biplane refill` stores and deletes again.
pub const REFILL_CONSUMER: &str = "biplane-refill";

/// What a replica knows about the base of its primary's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Base {
    /// The replica may lack messages of the base, and asks the primary.
    Unknown,
    /// The replica is amnesic, and the primary's answer has shown nothing.
    Withheld,
    /// The replica is a member, and the primary's answer has shown nothing. It goes on with its own
    /// messages, but does not tell a peer that those are all.
    Assumed,
    /// The replica lacks no message of the base.
    Known,
}

/// A backup's query to a primary that may be an older one.
#[derive(Debug)]
pub(crate) struct OlderPrimaryQuery {
    base: Base,
    /// Whether the log may have ops of an older primary. They can be applied without the base, and
    /// a later primary's repair would not notice that.
    may_have_older_ops: bool,
    /// The query that awaits its answer.
    asked: Option<Box<PeerQuery>>,
    /// The tick at which the next query may be sent.
    due: u64,
}

/// What the group has to do after an answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QueryAction {
    Nothing,
    /// Fetch the primary's state.
    FetchState,
    /// Use the local state as the state at op 0. If the messages differ after all, the first batch
    /// will not continue them, which reveals it.
    UseLocalState,
}

impl OlderPrimaryQuery {
    /// Creates the state of a replica that has just opened. `may_have_run` says that its group is
    /// not new.
    pub(crate) fn new(part: &Partition, may_have_run: bool, is_purged: bool) -> Self {
        let has_ops = part.replica.commit_min() > Op::ZERO;
        // A batch is applied only if it continues the messages, but other ops prove nothing.
        let has_only_other_ops = has_ops && part.state.committed_next == 0 && !is_purged;
        // Apache Iggy's prepare log keeps all messages, but can lose the ops of offsets.
        let may_lack_base = part.replica.is_amnesic()
            || part.state.has_memory_log() && (!has_ops || has_only_other_ops);
        Self {
            base: if may_have_run && may_lack_base {
                Base::Unknown
            } else {
                Base::Known
            },
            may_have_older_ops: has_only_other_ops,
            asked: None,
            due: 0,
        }
    }

    pub(crate) fn may_lack_base_state(&self) -> bool {
        matches!(self.base, Base::Unknown | Base::Withheld)
    }

    /// Whether a refill waits for `biplane refill`. That includes a run which was interrupted, and
    /// has left its offset behind to hold retention.
    pub(crate) fn awaits_command(&self, part: &Partition) -> bool {
        let key = || ConsumerKey::Consumer(xxh32(REFILL_CONSUMER.as_bytes()));
        self.base == Base::Withheld && part.replica.commit_max() == Op::ZERO
            || part.replica.is_amnesic() && part.state.offsets.committed(key()).is_some()
    }

    /// Whether a peer must not take this replica's messages for those of the primary.
    pub(crate) fn is_unsure(&self, part: &Partition, cx: &Context) -> bool {
        let replica = &part.replica;
        self.base != Base::Known
            && replica.is_normal()
            && !cx.peers.current_release().contains(replica.primary())
    }

    /// Records that the replica lacks no base: it is the primary, or has a primary's state.
    pub(crate) fn on_base_known(&mut self) {
        self.base = Base::Known;
    }

    /// Records that the messages of an amnesic replica no longer follow from the primary's log.
    pub(crate) fn on_base_lost(&mut self) {
        self.base = Base::Unknown;
    }

    /// Records that the primary is empty, if the replica waits to learn that.
    pub(crate) fn on_primary_empty(&mut self) {
        if self.base == Base::Withheld {
            self.base = Base::Known;
        }
    }

    /// Forgets the pending query and the last answer, because the replica has a new primary.
    pub(crate) fn on_role_change(&mut self) {
        if self.base == Base::Withheld {
            self.base = Base::Unknown;
        }
        self.asked = None;
        self.due = 0;
    }

    /// Whether even a primary of a current release must be asked if it has messages.
    fn must_compare(&self, part: &Partition) -> bool {
        self.may_lack_base_state()
            && self.may_have_older_ops
            && part.state.has_memory_log()
            && part.state.committed_next == 0
    }

    /// Returns the next tick at which this state machine must run, or `NEVER`.
    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        let may_ask = self.may_lack_base_state()
            || part.replica.is_detached()
            || part.state.has_pending_purge;
        if may_ask && part.replica.is_normal() {
            self.due
        } else {
            NEVER
        }
    }

    /// Queries the primary, if something depends on its answer. It must not be called during a
    /// state transfer, because a query makes Apache Iggy replace its offer.
    pub(crate) fn tick(&mut self, part: &Partition, cx: &mut Context) {
        let replica = &part.replica;
        let primary = part.replica.primary();
        if !replica.is_normal() || replica.leads() || cx.now < self.due {
            return;
        }
        let current = cx.peers.current_release();
        self.may_have_older_ops |= cx.peers.older().contains(primary);
        if current.contains(primary) && !self.must_compare(part) {
            self.base = Base::Known;
        }
        let is_known = cx.peers.has_shown_release(primary);
        let is_needed = if replica.is_detached() {
            // The query also tells a primary of a current release to offer even an empty state.
            replica.commit_max() == Op::ZERO
        } else {
            self.may_lack_base_state() || part.state.has_pending_purge && !is_known
        };
        self.due = cx.now + RETRY_TICKS;
        if is_needed {
            let random = (replica.config().seed ^ cx.token()).rotate_right(24);
            // A retry keeps its nonce, since the answer may take longer than the interval.
            let query = self
                .asked
                .get_or_insert_with(|| Box::new(PeerQuery::for_positions(random)));
            let others = match self.base {
                Base::Withheld => current,
                _ => ReplicaSet::EMPTY,
            };
            for to in others.iter().chain([primary]) {
                cx.send(&part.spec, to, query.request(replica.config()));
            }
        }
    }

    /// Handles an answer, which arrives as a `StateTransferTarget` frame. Returns `None` if the
    /// frame does not answer this query.
    pub(crate) fn on_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
    ) -> Option<QueryAction> {
        let replica = &part.replica;
        let status = self.asked.as_ref()?.read(replica.config(), header)?;
        let is_in_view = status.is_normal && status.view == replica.view();
        if header.frame.replica() != replica.primary() {
            if is_in_view && status.is_empty && status.membership == Membership::Member {
                self.on_primary_empty();
            }
            return Some(QueryAction::Nothing);
        }
        let action = match replica.is_detached() {
            _ if !replica.is_normal() => QueryAction::Nothing,
            // `has_positions`: the primary runs a current release, which keeps checkpoints.
            true if status.has_positions => QueryAction::FetchState,
            false if status.has_positions && self.must_compare(part) && status.extent > Some(0) => {
                QueryAction::FetchState
            }
            false if status.has_positions => {
                self.base = Base::Known;
                QueryAction::Nothing
            }
            false if !self.may_lack_base_state() => QueryAction::Nothing,
            _ if !is_in_view => QueryAction::Nothing,
            _ => self.compare(&status, header.available(), part),
        };
        // The other peers' answers may still come.
        self.asked.take_if(|_| self.base != Base::Withheld);
        Some(action)
    }

    /// Decides what follows from the answer of an Apache Iggy primary. `older` is the status in
    /// that answer, and `has_offered` says whether it was an offer of a state transfer, which the
    /// header calls `available`.
    fn compare(&mut self, older: &Standing, has_offered: bool, part: &Partition) -> QueryAction {
        let has_log = older.commit_max > Op::ZERO;
        let is_detached = part.replica.is_detached();
        if self.may_lack_base_state() {
            self.base = match (has_log || has_offered, part.replica.is_amnesic()) {
                // If the primary has refused, it is busy, and makes an offer later.
                (true, _) => Base::Unknown,
                _ if part.replica.status().op_head > Op::ZERO => Base::Unknown,
                _ if part.state.has_prepare_log() => Base::Known,
                (false, true) => Base::Withheld,
                (false, false) => Base::Assumed,
            };
        }
        // The local messages are incomplete after an interrupted install.
        if has_offered || is_detached && (has_log || part.state.stored_messages.is_incomplete()) {
            QueryAction::FetchState
        } else if is_detached && self.base != Base::Withheld {
            QueryAction::UseLocalState
        } else {
            QueryAction::Nothing
        }
    }
}
