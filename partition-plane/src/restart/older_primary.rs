//! Lets a backup follow an *older* primary: Apache Iggy, or a Biplane release without partition
//! checkpoints.
//!
//! Such a primary restarts its log at op 0 on top of whatever messages it has, and may purge
//! without a marker. So the op number says nothing about its *base*, the messages from which its
//! log begins. When the backup or its primary is at op 0, the backup sends the primary a peer
//! query, and compares how many messages each of them has. The consensus core has corresponding
//! rules for elections.

use biplane_vsr::constants::ticks_from_secs;
use biplane_vsr::{PeerQuery, Standing};
use biplane_wire::{Op, StateTransferTargetHeader};

use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};

/// The interval between two queries of one group.
const RETRY_TICKS: u64 = ticks_from_secs(1);

/// A backup's query to a primary that may be an older one.
#[derive(Debug)]
pub(crate) struct OlderPrimaryQuery {
    /// Whether the replica started at op 0 in a group that ran before, and no primary has since
    /// confirmed that the state at op 0 is empty.
    may_lack_base_state: bool,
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
    pub(crate) fn new(may_lack_base_state: bool) -> Self {
        Self {
            may_lack_base_state,
            asked: None,
            due: 0,
        }
    }

    pub(crate) fn may_lack_base_state(&self) -> bool {
        self.may_lack_base_state
    }

    /// Records that the replica lacks no base: it is the primary, or has a primary's state.
    pub(crate) fn on_base_known(&mut self) {
        self.may_lack_base_state = false;
    }

    /// Forgets the pending query, because the replica has a new primary.
    pub(crate) fn on_role_change(&mut self) {
        self.asked = None;
        self.due = 0;
    }

    /// Returns the next tick at which this state machine must run, or `NEVER`.
    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        let may_ask =
            self.may_lack_base_state || part.replica.is_detached() || part.state.has_pending_purge;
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
        self.may_lack_base_state &= !cx.peers.current_release().contains(primary);
        let is_known = cx.peers.has_shown_release(primary);
        let is_needed = if replica.is_detached() {
            // The query also tells a primary of a current release to offer even an empty state.
            replica.commit_max() == Op::ZERO
        } else {
            self.may_lack_base_state || part.state.has_pending_purge && !is_known
        };
        self.due = cx.now + RETRY_TICKS;
        if is_needed {
            let random = (replica.config().seed ^ cx.token()).rotate_right(24);
            // A retry keeps its nonce, since the answer may take longer than the interval.
            let query = self
                .asked
                .get_or_insert_with(|| Box::new(PeerQuery::for_positions(random)));
            cx.send(&part.spec, primary, query.request(replica.config()));
        }
    }

    /// Handles the primary's answer, which arrives as a `StateTransferTarget` frame. Returns `None`
    /// if the frame does not answer this query.
    pub(crate) fn on_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
    ) -> Option<QueryAction> {
        let replica = &part.replica;
        let status = self.asked.as_ref()?.read(replica.config(), header)?;
        self.asked = None;
        let is_in_view = status.is_normal && status.view == replica.view();
        Some(match replica.is_detached() {
            _ if !replica.is_normal() => QueryAction::Nothing,
            // `has_positions`: the primary runs a current release, which keeps checkpoints.
            true if status.has_positions => QueryAction::FetchState,
            false if status.has_positions || !self.may_lack_base_state => {
                self.may_lack_base_state = false;
                QueryAction::Nothing
            }
            _ if !is_in_view => QueryAction::Nothing,
            _ => self.compare(&status, header.available(), part),
        })
    }

    /// Compares the messages of an Apache Iggy primary with the local ones. `older` is the status
    /// in its answer, and `has_offered` says whether that answer was an offer of a state transfer,
    /// which the header calls `available`.
    fn compare(&mut self, older: &Standing, has_offered: bool, part: &Partition) -> QueryAction {
        let has_log = older.commit_max > Op::ZERO;
        // A primary with a log is compared with an empty base, and any other with the local
        // messages.
        let own = if has_log {
            0
        } else {
            part.state.committed_next
        };
        // Apache Iggy does not report its extent, so its offer counts as a sign of more messages.
        // Without a log it offers none.
        let has_more = older.extent.map_or(has_offered, |extent| extent > own);
        let is_detached = part.replica.is_detached();
        // The local messages are incomplete after an interrupted install.
        if has_more || is_detached && (has_log || part.state.stored_messages.is_incomplete()) {
            return QueryAction::FetchState;
        }
        self.may_lack_base_state &= has_log && older.extent.is_none();
        if is_detached {
            QueryAction::UseLocalState
        } else {
            QueryAction::Nothing
        }
    }
}
