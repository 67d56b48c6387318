//! Keeps the sends of a 0.11 connection in order across refusals and retries.
//!
//! A client with many sends in flight retries a refused one, and sends newer ones meanwhile. Those
//! for the same partition must be stored after the retry. A client may also give up a refused send,
//! so the node waits for the retry only for a limited time.
//!
//! Each transmission of a send is an *attempt*, and a send's `number` is its request number. A
//! connection is *congested* while the node may be too busy with it to read a retry; the wait is
//! then extended.

use std::collections::VecDeque;

use biplane_partition_plane::batch::BatchHeader;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::{GroupId, xxh3};

use super::attempts::{REFUSED_MAX, WriteOutcome};

/// How long a write may wait behind earlier writes, or for space in its partition's queue.
pub(super) const WAIT_TICKS: u64 = ticks_from_secs(20);
/// How long the node waits for a retry. Clients retry after 50 ms.
const RETRY_WAIT_TICKS: u64 = ticks_from_secs(1);
/// How long after its first attempt Apache Iggy's clients retry a send that is not accepted.
const CLIENT_RETRY_TICKS: u64 = ticks_from_secs(2);
/// A send that takes longer than this may keep the node from reading the connection, and so from
/// reading the retry.
const SLOW_TICKS: u64 = ticks_from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The node has the send, and its partition does not.
    Arrived,
    /// The partition has the send under this token.
    Forwarded(u64),
    /// The send was answered with a status that asks for a retry.
    Refused,
}

/// A send that has no final answer yet.
#[derive(Debug)]
struct SendEntry {
    number: u64,
    /// A hash of the send's destination and messages, which recognises a retry under a new number.
    content: Option<u64>,
    /// The send's partition. It is `None` until that is known, and the send then precedes the later
    /// sends to all partitions.
    group: Option<GroupId>,
    stage: Stage,
    /// The tick at which it reached that stage.
    since: u64,
    /// The tick of its first attempt.
    began: u64,
    /// The last refusal came too late for the client to retry under the same number.
    is_overdue: bool,
}

impl SendEntry {
    fn is_slow(&self, tick: u64) -> bool {
        matches!(self.stage, Stage::Forwarded(_)) && tick > self.since + SLOW_TICKS
    }

    fn is_given_up(&self, tick: u64, congested_at: u64) -> bool {
        let end = (self.since.max(congested_at) + RETRY_WAIT_TICKS).min(self.since + WAIT_TICKS);
        self.stage == Stage::Refused && tick >= end
    }
}

/// The state of the previous send to the same partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Predecessor {
    /// No earlier send is outstanding.
    Nothing,
    /// A send that the partition has under this token.
    Forwarded(u64),
    /// A send that has yet to reach the partition.
    Missing,
}

/// The sends of one connection that have no final answer yet.
#[derive(Debug, Default)]
pub(super) struct SendOrder {
    /// The sends, by ascending request number.
    entries: VecDeque<SendEntry>,
    /// The last tick at which a retry may have been unable to arrive.
    congested_at: u64,
}

impl SendOrder {
    fn find(&self, number: u64) -> Result<usize, usize> {
        let len = self.entries.len();
        match self.entries.back() {
            Some(last) if last.number == number => Ok(len - 1),
            Some(last) if last.number > number => self
                .entries
                .binary_search_by_key(&number, |entry| entry.number),
            _ => Err(len),
        }
    }

    /// Adds an entry for a send. Returns false if another attempt of it is still in progress.
    pub(super) fn enter(&mut self, number: u64, content: Option<u64>, tick: u64) -> bool {
        if self.is_renumbered(number, content, tick) {
            self.entries.clear();
        }
        match self.find(number) {
            Ok(at) if self.entries[at].stage != Stage::Refused => return false,
            Ok(at) => self.entries[at].stage = Stage::Arrived,
            Err(at) => {
                let entry = SendEntry {
                    number,
                    content,
                    group: None,
                    stage: Stage::Arrived,
                    since: tick,
                    began: tick,
                    is_overdue: false,
                };
                self.entries.insert(at, entry);
            }
        }
        if self.entries[0].is_given_up(tick, tick) {
            self.entries.pop_front();
        }
        true
    }

    /// Returns the partition that an earlier attempt went to.
    pub(super) fn group_of(&self, number: u64) -> Option<GroupId> {
        self.entries[self.find(number).ok()?].group
    }

    /// Records that the connection's requests are queueing up, so that a retry may be delayed.
    pub(super) fn record_congestion(&mut self, tick: u64) {
        self.congested_at = tick;
    }

    /// Records the partition of a send, and returns what precedes the send there.
    pub(super) fn assign_partition(
        &mut self,
        number: u64,
        group: GroupId,
        tick: u64,
    ) -> Predecessor {
        if let Ok(at) = self.find(number) {
            self.entries[at].group = Some(group);
        }
        match self.previous(number, group) {
            Some(Stage::Refused) => self.forget_given_up(tick),
            stage => return predecessor(stage),
        }
        predecessor(self.previous(number, group))
    }

    fn previous(&self, number: u64, group: GroupId) -> Option<Stage> {
        let (Ok(at) | Err(at)) = self.find(number);
        let is_related = |entry: &&SendEntry| entry.group.is_none_or(|other| other == group);
        Some(self.entries.range(..at).rfind(is_related)?.stage)
    }

    fn forget_given_up(&mut self, tick: u64) {
        if self.entries.iter().any(|entry| entry.is_slow(tick)) {
            self.congested_at = tick;
        }
        self.entries
            .retain(|entry| !entry.is_given_up(tick, self.congested_at));
    }

    /// Whether a client with one send in flight retries its refused send under a new number, either
    /// now or after another send of the same program. The old number will then never come again.
    fn is_renumbered(&self, number: u64, content: Option<u64>, tick: u64) -> bool {
        let mut entries = self.entries.iter().rev();
        let is_replaced = |last: &SendEntry| {
            last.stage == Stage::Refused
                && last.number < number
                && (last.content == content || last.is_overdue && self.congested_at < tick)
        };
        entries.next().is_some_and(is_replaced)
            && entries.all(|entry| entry.is_given_up(tick, self.congested_at))
    }

    /// Records that a send has reached its partition. Returns the number of the next send for that
    /// partition.
    pub(super) fn record_forwarded(&mut self, number: u64, token: u64, tick: u64) -> Option<u64> {
        let at = self.find(number).ok()?;
        let entry = &mut self.entries[at];
        entry.stage = Stage::Forwarded(token);
        entry.since = tick;
        let group = entry.group;
        let next = self
            .entries
            .range(at + 1..)
            .find(|next| next.group == group);
        next.map(|next| next.number)
    }

    /// Records the answer to a send. The client does not retry after a `Final` outcome, and
    /// `NotAccepted` is a refusal without effect. Beyond `REFUSED_MAX` entries, the newest refused
    /// one is forgotten.
    pub(super) fn end(&mut self, number: u64, outcome: WriteOutcome, tick: u64) {
        let Ok(at) = self.find(number) else {
            return;
        };
        if self.entries[at].is_slow(tick) {
            self.congested_at = tick;
        }
        if outcome == WriteOutcome::Final {
            self.entries.remove(at);
            return;
        }
        let entry = &mut self.entries[at];
        entry.stage = Stage::Refused;
        entry.since = tick;
        entry.is_overdue =
            outcome == WriteOutcome::NotAccepted && tick >= entry.began + CLIENT_RETRY_TICKS;
        let is_refused = |entry: &SendEntry| entry.stage == Stage::Refused;
        if self.entries.len() > REFUSED_MAX
            && let Some(last) = self.entries.iter().rposition(is_refused)
        {
            self.entries.remove(last);
        }
    }

    /// Asserts that each send is where its entry says. `is_kept` says whether the send with a
    /// number waits in the node, and `number_of` which send a partition has under a token. The
    /// assertion messages call an entry a place.
    pub(super) fn check_invariants(
        &self,
        is_kept: impl Fn(u64) -> bool,
        number_of: impl Fn(u64) -> Option<u64>,
    ) {
        let mut previous = None;
        for entry in &self.entries {
            assert!(previous < Some(entry.number), "places ascend");
            previous = Some(entry.number);
            let is_there = match entry.stage {
                Stage::Arrived => is_kept(entry.number),
                Stage::Forwarded(token) => number_of(token) == Some(entry.number),
                Stage::Refused => true,
            };
            assert!(is_there, "a send is where its place says: {entry:?}");
        }
    }
}

/// Returns a hash of the destination and the batch in the body of a send. The `metadata` here is
/// the part of the body that names the destination.
pub(super) fn content_hash(body: &[u8]) -> Option<u64> {
    let (metadata_len, rest) = body.split_first_chunk()?;
    let (metadata, batch) = rest.split_at_checked(u32::from_le_bytes(*metadata_len) as usize)?;
    Some(BatchHeader::read(batch)?.checksum ^ xxh3(metadata))
}

fn predecessor(previous: Option<Stage>) -> Predecessor {
    match previous {
        None => Predecessor::Nothing,
        Some(Stage::Forwarded(token)) => Predecessor::Forwarded(token),
        Some(Stage::Arrived | Stage::Refused) => Predecessor::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    /// Send 1, with content 10, was refused at tick 0.
    fn after_a_refusal() -> SendOrder {
        let mut send_order = SendOrder::default();
        send_order.enter(1, Some(10), 0);
        send_order.assign_partition(1, GROUP, 0);
        send_order.end(1, WriteOutcome::NotAccepted, 0);
        send_order
    }

    #[test]
    fn a_send_follows_the_retry_for_its_own_partition() {
        let mut send_order = after_a_refusal();
        send_order.enter(2, Some(20), 1);
        assert_eq!(
            send_order.assign_partition(2, GroupId(2), 1),
            Predecessor::Nothing
        );
        send_order.enter(3, Some(30), 1);
        assert_eq!(
            send_order.assign_partition(3, GROUP, 1),
            Predecessor::Missing
        );
        assert!(send_order.enter(1, Some(10), 5));
        assert_eq!(send_order.record_forwarded(1, 77, 5), Some(3));
        assert_eq!(
            send_order.assign_partition(3, GROUP, 5),
            Predecessor::Forwarded(77)
        );
    }

    #[test]
    fn a_renumbered_send_does_not_wait_for_itself() {
        let mut send_order = after_a_refusal();
        send_order.enter(2, Some(10), 1);
        assert_eq!(
            send_order.assign_partition(2, GROUP, 1),
            Predecessor::Nothing
        );
    }

    #[test]
    fn congestion_extends_the_wait_for_a_retry() {
        let mut send_order = after_a_refusal();
        send_order.enter(2, Some(20), 1);
        send_order.record_congestion(50);
        assert_eq!(
            send_order.assign_partition(2, GROUP, 49 + RETRY_WAIT_TICKS),
            Predecessor::Missing
        );
        assert_eq!(
            send_order.assign_partition(2, GROUP, 50 + RETRY_WAIT_TICKS),
            Predecessor::Nothing
        );
    }
}
