//! Lets a backup follow an *older* primary: Apache Iggy, or a Biplane release without checkpoints.
//!
//! Such a primary restarts its log at op 0 on top of whatever messages it has, and may purge
//! without a marker. So op 0 says nothing about its *base*, the state from which its log begins.
//! When the backup or its primary is at op 0, the backup queries the primary and compares their
//! messages instead. The consensus core has the two corresponding rules for elections.

use biplane_vsr::constants::ticks_from_secs;
use biplane_vsr::{PeerQuery, Standing};
use biplane_wire::{Op, StateTransferTargetHeader};

use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};

/// The interval between two queries of one group.
const RETRY_TICKS: u64 = ticks_from_secs(1);

/// A backup's query to a primary that may be an older one.
#[derive(Debug)]
pub(crate) struct OlderPrimaryProbe {
    /// Whether the replica started at op 0 in a group that ran before, and no primary has since
    /// confirmed that the state at op 0 is empty.
    may_lack_base: bool,
    asked: Option<Box<PeerQuery>>,
    /// The tick at which the next query may be sent.
    due: u64,
}

/// What the group has to do after an answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProbeAction {
    Nothing,
    /// Fetch the primary's state.
    Pull,
    /// Use the local state as the state at op 0. If the messages differ after all, the first batch
    /// will not continue them, which reveals it.
    Attach,
}

impl OlderPrimaryProbe {
    pub(crate) fn new(may_lack_base: bool) -> Self {
        Self {
            may_lack_base,
            asked: None,
            due: 0,
        }
    }

    pub(crate) fn may_lack_base(&self) -> bool {
        self.may_lack_base
    }

    /// Records that the replica lacks no base: it is the primary, or has a primary's state.
    pub(crate) fn on_base_known(&mut self) {
        self.may_lack_base = false;
    }

    /// Forgets the pending query, because the replica has a new primary.
    pub(crate) fn on_role(&mut self) {
        (self.asked, self.due) = (None, 0);
    }

    /// Returns the next tick at which this state machine must run.
    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        let may_ask =
            self.may_lack_base || part.replica.is_detached() || part.state.has_pending_purge;
        if may_ask && part.replica.is_normal() {
            self.due
        } else {
            NEVER
        }
    }

    /// Queries the primary, if something depends on its answer. The caller must not call this
    /// during a state transfer, because a query makes Apache Iggy replace its offer.
    pub(crate) fn tick(&mut self, part: &Partition, cx: &mut Context) {
        let (replica, primary) = (&part.replica, part.replica.primary());
        if !replica.is_normal() || replica.leads() || cx.now < self.due {
            return;
        }
        self.may_lack_base &= !cx.peers.current().contains(primary);
        let is_known = cx.peers.has_shown_release(primary);
        let is_needed = if replica.is_detached() {
            // The query also tells a current primary that even an empty state is worth offering.
            replica.commit_max() == Op::ZERO
        } else {
            self.may_lack_base || part.state.has_pending_purge && !is_known
        };
        self.due = cx.now + RETRY_TICKS;
        if is_needed {
            // The query asks for the primary's position, and `random` becomes part of its nonce.
            let random = (replica.config().seed ^ cx.token()).rotate_right(24);
            // A retry keeps its nonce, since the answer may take longer than the interval.
            let query = self
                .asked
                .get_or_insert_with(|| Box::new(PeerQuery::for_positions(random)));
            cx.send(&part.spec, primary, query.request(replica.config()));
        }
    }

    /// Handles the primary's answer. Returns `None` if the frame does not answer this query.
    pub(crate) fn on_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
    ) -> Option<ProbeAction> {
        let replica = &part.replica;
        let status = self.asked.as_ref()?.read(replica.config(), header)?;
        self.asked = None;
        let is_in_view = status.is_normal && status.view == replica.view();
        Some(match replica.is_detached() {
            _ if !replica.is_normal() => ProbeAction::Nothing,
            // `has_positions`: the primary runs a current release, which keeps checkpoints.
            true if status.has_positions => ProbeAction::Pull,
            false if status.has_positions || !self.may_lack_base => {
                self.may_lack_base = false;
                ProbeAction::Nothing
            }
            _ if !is_in_view => ProbeAction::Nothing,
            _ => self.compare(&status, header.available(), part),
        })
    }

    /// Compares the messages of an older primary with the local ones.
    fn compare(&mut self, older: &Standing, has_offered: bool, part: &Partition) -> ProbeAction {
        let has_log = older.commit_max > Op::ZERO;
        let own = if has_log {
            0
        } else {
            part.state.committed_next
        };
        // Apache Iggy does not report its last offset, and offers no messages without a log.
        let has_more = older.extent.map_or(has_offered, |extent| extent > own);
        let is_detached = part.replica.is_detached();
        // The local messages are incomplete after an interrupted install.
        if has_more || is_detached && (has_log || part.state.message_status.is_incomplete()) {
            return ProbeAction::Pull;
        }
        self.may_lack_base &= has_log && older.extent.is_none();
        if is_detached {
            ProbeAction::Attach
        } else {
            ProbeAction::Nothing
        }
    }
}
