//! O27: a write of a 0.12 session is executed at most once, in the incarnation that it names, and
//! its replies tell the truth. O28: only a receipt admits a send that is older than its link.
//! O36: a conditional write is executed only at the end that it expects.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::response::SendConfirmations;
use biplane_wire::v12::Producer;
use biplane_wire::{ClientId, Codec as _, GroupId, Header as _, Op, PrepareHeader, RequestNumber};

use super::incarnation;
use crate::oracle::committed::describe;
use crate::oracle::messages::Partition;
use crate::oracle::{GroupKey, Violation};
use crate::v12::{Reply, Request, status};

const NAME: &str = "O27 one copy";

#[derive(Debug, Default)]
struct Write {
    incarnation: u64,
    expected_end: Option<u64>,
    first_id: Option<u128>,
    /// Attempts that reached a node, less those that it refused for certain.
    unrefused: u32,
    /// Those of them that came over a link which was bound before the write was made.
    unrefused_on_older_link: u32,
    is_executed: bool,
}

/// One arrival of a write at a node.
#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) key: ClientId,
    pub(crate) group: GroupId,
    pub(crate) request: &'a Request,
    pub(crate) first_id: Option<u128>,
    pub(crate) is_link_older: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// By key and number.
    all: BTreeMap<(ClientId, u64), Write>,
    /// The first message of the batch of each user, producer, epoch and sequence.
    sequences: BTreeMap<(GroupKey, u32, Producer), u128>,
    /// The request that stored a batch, by first message and op.
    batches: BTreeMap<(u128, Op), (ClientId, RequestNumber)>,
    /// The keys for which a replica may have a receipt.
    senders: BTreeSet<(GroupKey, ClientId)>,
}

impl Writes {
    fn of(&mut self, attempt: Attempt<'_>) -> &mut Write {
        self.all
            .entry((attempt.key, attempt.request.number()))
            .or_default()
    }

    pub(crate) fn request_of(&self, id: u128, op: Op) -> Option<(ClientId, RequestNumber)> {
        self.batches.get(&(id, op)).copied()
    }

    pub(crate) fn arrived(&mut self, attempt: Attempt<'_>) {
        let write = self.of(attempt);
        (write.incarnation, write.first_id) = (attempt.request.incarnation(), attempt.first_id);
        write.expected_end = attempt.request.expected_end();
        write.unrefused += 1;
        write.unrefused_on_older_link += u32::from(attempt.is_link_older);
    }

    /// A prepare becomes canonical; `partition` does not have its messages yet.
    pub(crate) fn committed(
        &mut self,
        key: GroupKey,
        header: &PrepareHeader,
        partition: Option<&Partition>,
    ) -> Result<(), Violation> {
        let Some(write) = self.all.get_mut(&(header.client(), header.request().0)) else {
            return Ok(());
        };
        let wrong = |oracle, text: &str| {
            Err(Violation::new(
                oracle,
                key.group,
                format!("{} {text}", describe(header)),
            ))
        };
        let generation = partition.map_or(0, Partition::generation);
        write.is_executed = true;
        if write.unrefused == 0 {
            return wrong(NAME, "was refused at every attempt");
        }
        if write.incarnation != incarnation(key.incarnation, generation) {
            return wrong(NAME, "names another incarnation");
        }
        // Only skipped offsets may lie between the expected end and the next offset.
        let next = partition.map_or(0, Partition::next_offset);
        if let Some(end) = write.expected_end
            && (end > next || partition.is_some_and(|it| !it.may_skip(end..next)))
        {
            let text = format!("expects the end {end}, and is executed at {next}");
            return wrong("O36 expected end", &text);
        }
        let Some(id) = write.first_id else {
            return Ok(());
        };
        self.batches
            .insert((id, header.op()), (header.client(), header.request()));
        let is_stored = |id| partition.is_some_and(|it| it.offset_of(generation, id).is_some());
        if is_stored(id) {
            return wrong(NAME, "stores a batch again");
        }
        let producer = Producer::unpack(header.request_checksum());
        if producer
            .and_then(|it| self.sequences.insert((key, header.user_id(), it), id))
            .is_some_and(is_stored)
        {
            return wrong(NAME, "has the epoch and sequence of another batch");
        }
        if self.senders.insert((key, header.client())) && write.unrefused_on_older_link == 0 {
            return wrong(
                "O28 horizon",
                "is older than its link, and its key has no receipt",
            );
        }
        Ok(())
    }

    /// `offsets` says where the answering node may have a message; `None` if it cannot be told.
    pub(crate) fn answered(
        &mut self,
        attempt: Attempt<'_>,
        reply: &Reply,
        offsets: impl FnOnce(u128) -> Option<Vec<u64>>,
    ) -> Result<(), Violation> {
        let (asked, header, write) = (attempt.request.header(), reply.header(), self.of(attempt));
        let wrong = |text: &str| {
            let text = format!(
                "request {} of {:x} gets status {}, {text}",
                asked.request(),
                attempt.key.0,
                reply.status
            );
            Err(Violation::new(NAME, attempt.group, text))
        };
        if !reply.is_committed() {
            if !matches!(
                reply.status,
                0 | status::NOT_COMMITTED | status::REQUEST_TOO_OLD
            ) {
                write.unrefused -= 1;
                write.unrefused_on_older_link -= u32::from(attempt.is_link_older);
            }
            return match reply.status {
                0 => wrong("without the marker"),
                _ if write.is_executed && write.unrefused == 0 => wrong("and was executed"),
                _ => Ok(()),
            };
        }
        // Chapter 11 section 3.2.
        let echoes = (
            header.client(),
            header.request_checksum(),
            header.operation_byte(),
        ) == (
            asked.client(),
            asked.request_checksum(),
            asked.operation_byte(),
        ) && header.bytes()[224..232] == asked.bytes()[200..208];
        if !echoes || header.op().0 == 0 || header.op() != header.commit() {
            return wrong("in a header that the client rejects");
        }
        let Some(stored) = write.first_id.and_then(offsets) else {
            return Ok(());
        };
        let named = SendConfirmations::decode(&reply.payload)
            .ok()
            .map(|it| it.0.first().map(|it| it.base_offset));
        match named {
            Some(named)
                if stored
                    .iter()
                    .any(|it| named.is_none_or(|named| named == *it)) =>
            {
                Ok(())
            }
            _ => wrong(&format!(
                "with offset {named:?}; the batch is at {stored:?}"
            )),
        }
    }
}
