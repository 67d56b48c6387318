//! O34: a former owner never undoes the progress of another member.
//!
//! A store is *stale* if its member does not own the partition, or if it repeats the last offset
//! that the node has served to that member by `next`. It must not lower the offset. A member's
//! store at or below the committed offset must not be refused either: clients would repeat it.
//! These rules are those of protocol 0.11; 0.12 fences a former owner by its generation.

use std::collections::BTreeMap;

use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::offset_request::OffsetRequest;
use biplane_wire::{ClientId, Op, Operation, ReplyHeader, v12};

use super::{Asked, Cursor, Kind};
use crate::machine::{Answer, Machine, PollFrom};
use crate::oracle::Violation;
use crate::oracle::committed::Canon;
use crate::oracle::messages::{is_purge, offsets};
use crate::v12::status::NOT_OWNED;

const NAME: &str = "O34 no progress is undone";

/// A store without an answer. The node may judge it at any moment until then.
#[derive(Debug)]
struct Store {
    call: Asked,
    offset: u64,
    was_always_stale: bool,
    /// The range of the node's committed offset since the call.
    lowest: Option<u64>,
    highest: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Each member's latest poll with messages, and the last offset of those.
    served: BTreeMap<(Cursor, ClientId), (Asked, u64)>,
    /// By token.
    stores: BTreeMap<u64, Store>,
}

fn committed(machine: &dyn Machine, (group, id): Cursor) -> Option<u64> {
    let mut stored = machine.consumer_offsets(group).into_iter();
    stored.find_map(|(key, offset)| (key == ConsumerKey::Group(id)).then_some(offset))
}

fn owns(machine: &dyn Machine, call: Asked) -> Option<bool> {
    let (group, id) = call.cursor;
    let (topic, partition) = machine.metadata()?.streams().partition(group)?;
    let (_, member) = topic.groups().get(&id.into())?.member_of(call.member)?;
    Some(member.owns(partition.id))
}

/// The offset that the log has stored for a consumer group just before the op of `reply`.
fn overwritten(log: &Canon, reply: &ReplyHeader, id: u32) -> Option<u64> {
    // The reply to a store that got no op has no timestamp.
    log.header(reply.op())
        .filter(|prepare| prepare.timestamp() == reply.timestamp())?;
    for op in (1..reply.op().0).rev().map(Op) {
        let prepare = log.get(op).filter(|prepare| !is_purge(prepare))?;
        let operation = log.header(op)?.operation();
        if operation != Operation::SendMessages {
            let write = OffsetRequest::decode(operation, prepare.body()).ok()?;
            if write.key == ConsumerKey::Group(id) {
                return write.offset;
            }
        }
    }
    None
}

impl Progress {
    pub(super) fn called(&mut self, machine: &dyn Machine, token: u64, call: Asked) {
        if let Kind::Store(offset) = call.kind
            && !v12::is_key(call.member)
        {
            let committed = committed(machine, call.cursor);
            let store = Store {
                call,
                offset,
                was_always_stale: true,
                lowest: committed,
                highest: committed,
            };
            self.stores.insert(token, store);
        }
    }

    /// The node has made a step; `open` has the calls without an answer.
    pub(super) fn review(&mut self, machine: &dyn Machine, open: &BTreeMap<u64, Asked>) {
        self.served.retain(|_, (poll, _)| poll.counts(machine));
        self.stores.retain(|_, store| store.call.counts(machine));
        for store in self.stores.values_mut() {
            let reader = (store.call.cursor, store.call.member);
            // A poll whose answer was lost may have been served.
            let may_have_more = open.values().any(|other| {
                (other.cursor, other.member) == reader && matches!(other.kind, Kind::Poll(_))
            });
            let last = self.served.get(&reader).and_then(|(poll, last)| {
                matches!(poll.kind, Kind::Poll(query) if query.from == PollFrom::Next)
                    .then_some(*last)
            });
            let repeats = last == Some(store.offset) && !may_have_more;
            store.was_always_stale &= repeats || owns(machine, store.call) == Some(false);
            let committed = committed(machine, store.call.cursor);
            store.lowest = store.lowest.min(committed);
            store.highest = store.highest.max(committed);
        }
    }

    pub(super) fn answered(
        &mut self,
        token: u64,
        call: Asked,
        answer: &Answer,
        log: Option<&Canon>,
    ) -> Result<(), Violation> {
        if let Answer::Polled { status: 0, body } = answer
            && let Some((_, last)) = offsets(body)
        {
            self.served.insert((call.cursor, call.member), (call, last));
        }
        let Some(store) = self.stores.remove(&token) else {
            return Ok(());
        };
        let (group, id) = call.cursor;
        let offset = Some(store.offset);
        let fault = match answer {
            Answer::Refused(NOT_OWNED) if offset <= store.lowest => "is refused",
            Answer::Replied { code: 0, message }
                if store.was_always_stale
                    && offset < store.highest
                    && offset < log.and_then(|log| overwritten(log, message.header(), id)) =>
            {
                "lowers the offset"
            }
            _ => return Ok(()),
        };
        Err(Violation::new(NAME, group, format!("{store:?} {fault}")))
    }
}
