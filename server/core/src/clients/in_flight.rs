//! Tracks the in-flight messages of consumer group members: those that this node has served to a
//! member beyond the group's stored offset.
//!
//! When a partition is reassigned, the former owner's in-flight messages delay the move, so that
//! they are not processed twice. The new owner's polls with strategy `Next` (from the stored
//! offset) find nothing, and the former owner may still store its offset. The delay ends with that
//! store, with the membership, or after a timeout. The assertions here and spec chapter 06 section
//! 11.5 call a member's in-flight messages a *hold*.
//!
//! This state is local to the node and is not replicated, so it never makes the assignments in the
//! metadata differ from those of a peer.
//!
//! In this file a *member* is a consumer in a consumer group, and the *owner* is the member to
//! which a partition is assigned. A *move* (`HANDOVER` in the constants) is the reassignment of a
//! partition, a *batch* is the messages of one reply, and an `Incarnation` also changes with a
//! purge. A member *rereads* if it polls the same messages twice.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::{ConsumerKey, Output, PollQuery, Strategy};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{ClientId, GroupId, v12};

use super::assignment_history::{AssignmentHistory, PollHistory};
use super::delivery::{Incarnation, ServedRange};
use crate::invariants::{Leak, first_leak};
use crate::shard::Cursor;

/// The longest that a 0.12 member delays a move. Its client drops what it has prefetched when it
/// learns of the move, so it may never store all that it was served.
const V12_HANDOVER_TICKS: u64 = ticks_from_secs(3);
/// How long a move is hidden from a 0.12 member with messages in flight. Once its client knows, it
/// discards the offsets that it has yet to store for that partition. The client asks for its
/// assignment every second, which leaves it one more second to store.
const V12_HIDDEN_MOVE_TICKS: u64 = ticks_from_secs(1);
/// How long a member that rereads messages delays a move, counted from its first poll after the
/// reassignment. That poll shows that it has processed its batch, and a periodic store of its
/// offset has this long to follow.
const REREADER_HANDOVER_TICKS: u64 = ticks_from_secs(3);

/// The in-flight messages of one member in one partition.
struct MemberInFlight {
    incarnation: Incarnation,
    /// The last offset that the member was served, until that offset is stored.
    last: Option<u64>,
    /// The tokens of the member's unanswered polls, which may serve it more messages.
    polls: BTreeSet<u64>,
    /// Whether the member's last poll was a 0.11 poll with strategy `Next`. Only those can be
    /// paused, that is, answered with no messages, before a rebalance.
    can_pause: bool,
    /// The first reassignment since the member last polled this partition.
    moved: Option<Move>,
}

/// The reassignment of a partition away from a member.
#[derive(Clone, Copy)]
struct Move {
    tick: u64,
    /// The number of polls that the member had made by that tick.
    polls: u64,
    /// The tick at which the node first saw that the member had polled again. The shorter timeout
    /// for a member that rereads, the "short hold" of an assertion, counts from here.
    polled_at: Option<u64>,
}

impl MemberInFlight {
    fn record_move(&mut self, polling: PollHistory, now: u64) {
        self.moved.get_or_insert(Move {
            tick: now,
            polls: polling.count,
            polled_at: None,
        });
    }
}

struct Poll {
    member: ClientId,
    incarnation: Incarnation,
    query: PollQuery,
}

impl Poll {
    fn batch_in(&self, reply: &Output) -> Option<ServedRange> {
        let Output::PollReply { reply, .. } = reply else {
            return None;
        };
        let last = reply.last_offset?;
        Some(ServedRange {
            incarnation: self.incarnation,
            first: (last + 1).saturating_sub(reply.count.into()),
            last,
            was_polled_by_next: self.query.strategy == Strategy::Next,
        })
    }
}

/// A request whose reply changes which messages are in flight.
enum Awaited {
    Poll(Poll),
    /// A request to store this consumer offset.
    Store(u64),
}

#[derive(Default)]
pub(super) struct InFlightMessages {
    all: BTreeMap<Cursor, BTreeMap<ClientId, MemberInFlight>>,
    /// The unanswered polls and stores, by token.
    awaited: BTreeMap<u64, (Cursor, Awaited)>,
}

/// Returns the partition's incarnation and whether `client` may poll it, or `None` if `client` is
/// not a member of the consumer group.
pub(super) fn membership_status(
    state: &MetadataState,
    cursor: Cursor,
    client: ClientId,
) -> Option<(Incarnation, bool)> {
    let (group, ConsumerKey::Group(id)) = cursor else {
        return None;
    };
    let (topic, partition) = state.streams().partition(group)?;
    let (_, member) = topic.groups().get(&id.into())?.member_of(client)?;
    let incarnation = (partition.created_revision, partition.purge_generation);
    Some((incarnation, member.may_poll(partition.id)))
}

impl InFlightMessages {
    fn get(&self, cursor: Cursor, member: ClientId) -> Option<&MemberInFlight> {
        self.all.get(&cursor)?.get(&member)
    }

    fn retain(&mut self, mut stays: impl FnMut(Cursor, ClientId, &mut MemberInFlight) -> bool) {
        self.all.retain(|cursor, entries| {
            entries.retain(|member, entry| stays(*cursor, *member, entry));
            !entries.is_empty()
        });
    }

    pub(super) fn has_in_flight(&self, cursor: Cursor, member: ClientId) -> bool {
        self.get(cursor, member).is_some()
    }

    /// Whether a read must find nothing, because the next messages are in flight at another member.
    pub(super) fn is_in_flight_elsewhere(
        &self,
        cursor: Cursor,
        reader: ClientId,
        strategy: Strategy,
    ) -> bool {
        let mut members = self.all.get(&cursor).into_iter().flat_map(BTreeMap::keys);
        strategy == Strategy::Next && members.any(|member| *member != reader)
    }

    /// Whether a former owner may store `offset`. An offset beyond its in-flight messages would
    /// skip messages.
    pub(super) fn reaches_offset(&self, cursor: Cursor, member: ClientId, offset: u64) -> bool {
        self.get(cursor, member)
            .is_some_and(|entry| entry.last >= Some(offset))
    }

    /// Whether a 0.12 member must not learn yet that it has lost the partition.
    pub(super) fn hides_reassignment(&self, cursor: Cursor, member: ClientId, now: u64) -> bool {
        let moved = self.get(cursor, member).and_then(|entry| entry.moved);
        moved.is_some_and(|moved| now < moved.tick + V12_HIDDEN_MOVE_TICKS)
    }

    /// Records a poll that is forwarded to its partition. Ignores the poll of a consumer without a
    /// group.
    pub(super) fn record_poll(
        &mut self,
        token: u64,
        group: GroupId,
        member: ClientId,
        query: &PollQuery,
        state: &MetadataState,
    ) {
        let cursor = (group, query.key);
        let found = membership_status(state, cursor, member);
        let Some((incarnation, _)) =
            found.filter(|_| !biplane_vsr::mutated!(ServedOffsetsForgotten))
        else {
            return;
        };
        let entries = self.all.entry(cursor).or_default();
        let entry = entries.entry(member).or_insert(MemberInFlight {
            incarnation,
            last: None,
            polls: BTreeSet::new(),
            can_pause: false,
            moved: None,
        });
        entry.polls.insert(token);
        entry.can_pause = query.strategy == Strategy::Next && !v12::is_key(member);
        entry.moved = None;
        let poll = Poll {
            member,
            incarnation,
            query: *query,
        };
        self.awaited.insert(token, (cursor, Awaited::Poll(poll)));
    }

    /// Records an offset store that is forwarded to its partition.
    pub(super) fn record_store(&mut self, token: u64, cursor: Cursor, offset: u64) {
        if matches!(cursor.1, ConsumerKey::Group(_)) {
            self.awaited.insert(token, (cursor, Awaited::Store(offset)));
        }
    }

    /// Records the end of a request. `reply` is `None` if the request did not reach its partition.
    /// Returns the batch that the reply serves to a member, if any.
    #[inline]
    pub(super) fn record_reply(
        &mut self,
        token: u64,
        reply: Option<&Output>,
    ) -> Option<(Cursor, ClientId, ServedRange)> {
        match self.awaited.remove(&token)? {
            (cursor, Awaited::Poll(poll)) => {
                let batch = reply.and_then(|reply| poll.batch_in(reply));
                let served = batch.map(|batch| batch.last);
                let entries = self.all.get_mut(&cursor);
                if let Some(entry) = entries.and_then(|entries| entries.get_mut(&poll.member))
                    && entry.polls.remove(&token)
                {
                    entry.last = entry.last.max(served);
                    self.record_stored_offset(cursor, served.filter(|_| poll.query.auto_commit));
                }
                Some((cursor, poll.member, batch?))
            }
            (cursor, Awaited::Store(offset)) => {
                if matches!(reply, Some(Output::Reply { status: 0, .. })) {
                    self.record_stored_offset(cursor, Some(offset));
                }
                None
            }
        }
    }

    /// Removes the entries that have no message beyond `stored` and no unanswered poll.
    pub(super) fn record_stored_offset(&mut self, cursor: Cursor, stored: Option<u64>) {
        let Some(entries) = self.all.get_mut(&cursor) else {
            return;
        };
        entries.retain(|_, entry| {
            entry.last = entry.last.filter(|last| Some(*last) > stored);
            entry.last.is_some() || !entry.polls.is_empty()
        });
        if entries.is_empty() {
            self.all.remove(&cursor);
        }
    }

    /// Records the reassignments in new metadata, and drops entries whose member has left or whose
    /// messages are gone.
    pub(super) fn refresh(
        &mut self,
        state: &MetadataState,
        assignments: &AssignmentHistory,
        now: u64,
    ) {
        self.retain(|cursor, member, entry| {
            let Some((incarnation, may_poll)) = membership_status(state, cursor, member) else {
                return false;
            };
            if !may_poll {
                entry.record_move(assignments.polling(cursor, member), now);
            }
            incarnation == entry.incarnation
        });
    }

    /// Starts a move before the metadata has committed it, for the members whose polls can be
    /// paused. Returns whether any of them has in-flight messages whose offset it can be expected
    /// to store.
    pub(super) fn pause(
        &mut self,
        cursor: Cursor,
        assignments: &AssignmentHistory,
        now: u64,
    ) -> bool {
        let entries = self.all.get_mut(&cursor).into_iter().flatten();
        let mut has_in_flight = false;
        for (member, entry) in entries.filter(|(_, entry)| entry.can_pause) {
            let polling = assignments.polling(cursor, *member);
            entry.record_move(polling, now);
            has_in_flight |= !polling.rereads_messages;
        }
        has_in_flight
    }

    /// Drops the entries that have delayed a move for too long.
    pub(super) fn expire(&mut self, timeout_ticks: u64, assignments: &AssignmentHistory, now: u64) {
        self.retain(|cursor, member, entry| {
            let Some(moved) = &mut entry.moved else {
                return true;
            };
            let polling = assignments.polling(cursor, member);
            if polling.count > moved.polls {
                let polled_at = *moved.polled_at.get_or_insert(now);
                if polling.rereads_messages && now - polled_at >= REREADER_HANDOVER_TICKS {
                    return false;
                }
            }
            let limit = if v12::is_key(member) {
                timeout_ticks.min(V12_HANDOVER_TICKS)
            } else {
                timeout_ticks
            };
            now - moved.tick < limit
        });
    }

    /// Returns the partitions, each with its consumer group, in which in-flight messages delay a
    /// move.
    pub(super) fn moved(&self) -> Vec<Cursor> {
        let has_moved = |entry: &MemberInFlight| entry.moved.is_some();
        let moved = self
            .all
            .iter()
            .filter(|(_, entries)| entries.values().any(has_moved));
        moved.map(|(cursor, _)| *cursor).collect()
    }

    /// `is_pending` says whether a partition has yet to answer a token.
    pub(super) fn check_invariants(&self, is_pending: impl Fn(u64) -> bool) {
        assert!(
            self.awaited.keys().all(|token| is_pending(*token)),
            "holds await only requests that are under way"
        );
        for entries in self.all.values() {
            assert!(!entries.is_empty(), "a cursor goes with its last hold");
            for entry in entries.values() {
                assert!(
                    entry.last.is_some() || !entry.polls.is_empty(),
                    "a hold has work or a poll"
                );
                if let Some(Move {
                    tick,
                    polled_at: Some(polled_at),
                    ..
                }) = entry.moved
                {
                    assert!(tick <= polled_at, "a short hold begins after the move");
                }
                assert!(
                    entry
                        .polls
                        .iter()
                        .all(|token| self.awaited.contains_key(token)),
                    "the polls of a hold are awaited"
                );
            }
        }
    }

    /// `state` must be the state of the last `refresh`.
    pub(super) fn check_members(&self, state: &MetadataState) {
        for (cursor, entries) in &self.all {
            for (member, entry) in entries {
                let (incarnation, may_poll) =
                    membership_status(state, *cursor, *member).expect("only a member has a hold");
                assert_eq!(
                    entry.incarnation, incarnation,
                    "a hold ends with its messages"
                );
                assert!(
                    may_poll || entry.moved.is_some(),
                    "the hold of a former owner has a limit"
                );
            }
        }
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("a hold", self.all.len())])
    }
}
