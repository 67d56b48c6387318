//! O34: messages that a live member of a consumer group is processing go to no other member, and
//! its store of their offset succeeds.
//!
//! A node answers for what it has served since it started. A move comes after the poll that brought
//! the work, so the work is protected for at least the limit of a hold, counted from that poll.

mod progress;

use std::collections::BTreeMap;

use biplane_partition_plane::ConsumerKey;
use biplane_wire::request::StoreConsumerOffset;
use biplane_wire::{ClientId, Codec as _, ConsumerKind, GroupId, Identifier, Operation};

use self::progress::Progress;
use super::Violation;
use super::committed::Canon;
use super::messages::offsets;
use crate::machine::{Answer, Call, Machine, PollCall, PollFrom};
use crate::v12::status::NOT_OWNED;

const NAME: &str = "O34 work stays with its member";
/// The rebalancing timeout of simulated nodes, which is also the limit of a 0.12 member.
const HOLD_TICKS: u64 = 300;

/// A partition, and the number of a consumer group.
type Cursor = (GroupId, u32);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Poll(PollCall),
    Store(u64),
}

/// A call of a member.
#[derive(Clone, Copy, Debug)]
struct Asked {
    cursor: Cursor,
    member: ClientId,
    kind: Kind,
    incarnation: (u64, u64),
    tick: u64,
}

/// The incarnation of the partition, while `member` is in the group.
fn incarnation(machine: &dyn Machine, cursor: Cursor, member: ClientId) -> Option<(u64, u64)> {
    let (topic, partition) = machine.metadata()?.streams().partition(cursor.0)?;
    topic.groups().get(&cursor.1.into())?.member_of(member)?;
    Some((partition.created_revision, partition.purge_generation))
}

impl Asked {
    fn counts(&self, machine: &dyn Machine) -> bool {
        incarnation(machine, self.cursor, self.member) == Some(self.incarnation)
    }
}

/// Messages that a member was served, and that are not stored.
#[derive(Debug)]
struct Batch {
    poll: Asked,
    last: u64,
    served_at: u64,
}

/// What one process has served.
#[derive(Debug, Default)]
pub(crate) struct Work {
    tick: u64,
    /// Calls without an answer, by token.
    open: BTreeMap<u64, Asked>,
    batches: Vec<Batch>,
    progress: Progress,
}

impl Work {
    pub(crate) fn tick(&mut self) {
        self.tick += 1;
    }

    pub(crate) fn called(&mut self, machine: &dyn Machine, token: u64, call: &Call) {
        let (cursor, member, kind) = match call {
            Call::Poll {
                group,
                reader,
                query,
            } if query.as_group => ((*group, query.consumer), reader.client, Kind::Poll(*query)),
            Call::Request {
                group,
                client,
                operation: Operation::StoreConsumerOffset,
                body,
                ..
            } => {
                let Ok(store) = StoreConsumerOffset::decode(body) else {
                    return;
                };
                let (ConsumerKind::Group, Identifier::Numeric(id)) =
                    (store.consumer.kind, store.consumer.id)
                else {
                    return;
                };
                ((*group, id), *client, Kind::Store(store.offset))
            }
            _ => return,
        };
        if let Some(incarnation) = incarnation(machine, cursor, member) {
            let tick = self.tick;
            let asked = Asked {
                cursor,
                member,
                kind,
                incarnation,
                tick,
            };
            self.open.insert(token, asked);
            self.progress.called(machine, token, asked);
        }
    }

    /// Forgets the work that is stored, too old, or without its member or its messages.
    pub(crate) fn review(&mut self, machine: &dyn Machine) {
        self.progress.review(machine, &self.open);
        self.batches.retain(|Batch { poll, last, .. }| {
            let (group, id) = poll.cursor;
            let covers = |(key, offset)| key == ConsumerKey::Group(id) && offset >= *last;
            self.tick < poll.tick + HOLD_TICKS
                && poll.counts(machine)
                && !machine.consumer_offsets(group).into_iter().any(covers)
        });
    }

    /// The batches that were in work before a call, and that no unanswered call may have stored.
    fn in_work(&self, call: Asked) -> impl Iterator<Item = &Batch> {
        self.batches.iter().filter(move |batch| {
            let mut others = self.open.values().filter(|open| open.cursor == call.cursor);
            let may_be_stored = others.any(|open| match open.kind {
                Kind::Poll(query) => query.auto_commit,
                Kind::Store(offset) => offset >= batch.last,
            });
            batch.poll.cursor == call.cursor && batch.served_at < call.tick && !may_be_stored
        })
    }

    fn stored(&mut self, cursor: Cursor, offset: u64) {
        self.batches
            .retain(|batch| batch.poll.cursor != cursor || batch.last > offset);
    }

    /// `log` is the canonical log of the call's partition.
    pub(crate) fn answered(
        &mut self,
        machine: &dyn Machine,
        token: u64,
        answer: &Answer,
        log: Option<&Canon>,
    ) -> Result<(), Violation> {
        // The node may send an eviction unasked, and still serve the call.
        if matches!(answer, Answer::Evicted(_)) {
            return Ok(());
        }
        let Some(call) = self.open.remove(&token) else {
            return Ok(());
        };
        self.review(machine);
        self.progress.answered(token, call, answer, log)?;
        let object = |what: &str, batch: &Batch| {
            let text = format!("{call:?} {what} {batch:?}");
            Err(Violation::new(NAME, call.cursor.0, text))
        };
        match (call.kind, answer) {
            (Kind::Store(offset), Answer::Replied { code: 0, .. }) => {
                self.stored(call.cursor, offset)
            }
            (Kind::Store(offset), Answer::Refused(NOT_OWNED)) => {
                let is_own =
                    |batch: &&Batch| batch.poll.member == call.member && offset <= batch.last;
                if let Some(batch) = self.in_work(call).find(is_own) {
                    return object("may not store", batch);
                }
            }
            (Kind::Poll(query), Answer::Polled { status: 0, body }) => {
                let Some((first, last)) = offsets(body).filter(|_| call.counts(machine)) else {
                    return Ok(());
                };
                let is_taken =
                    |batch: &&Batch| batch.poll.member != call.member && first <= batch.last;
                if query.from == PollFrom::Next
                    && let Some(batch) = self.in_work(call).find(is_taken)
                {
                    return object("gets the messages of", batch);
                }
                if query.auto_commit {
                    self.stored(call.cursor, last)
                } else {
                    self.batches.push(Batch {
                        poll: call,
                        last,
                        served_at: self.tick,
                    })
                }
            }
            _ => {}
        }
        Ok(())
    }
}
