//! O23: a poll for the next messages skips none.
//!
//! It begins at the first message, after an offset that a client stored, or after the last message
//! of an auto-commit poll that was served. A poll that was refused moves no consumer.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::request::StoreConsumerOffset;
use biplane_wire::{Codec as _, ConsumerKind, EvictionReason, GroupId, Identifier, Operation};

use super::Violation;
use super::messages::offsets;
use crate::machine::{Answer, Call, PollCall, PollFrom};

/// A partition, whether the consumer is a group, and its number.
type Cursor = (GroupId, bool, u32);

/// The offsets at which each consumer may be.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    reached: BTreeSet<(Cursor, u64)>,
    /// Polls without an answer, by token.
    open: BTreeMap<u64, (Cursor, PollCall)>,
    pub(crate) checked: u64,
}

/// Whether the HTTP listener's request is neither a seek nor an acknowledgement.
fn is_read(call: &Call) -> bool {
    matches!(call, Call::Http { header, .. } if header.operation() == Operation::NonReplicated)
}

impl Cursors {
    /// A call reaches a node.
    pub(crate) fn called(&mut self, token: u64, call: &Call) {
        match call {
            Call::Poll { group, query, .. }
                if query.auto_commit || query.from == PollFrom::Next =>
            {
                let cursor = (*group, query.as_group, query.consumer);
                self.open.insert(token, (cursor, *query));
            }
            Call::Request {
                group,
                operation: Operation::StoreConsumerOffset,
                body,
                ..
            }
            | Call::Http { group, body, .. }
                if !is_read(call) =>
            {
                if let Ok(store) = StoreConsumerOffset::decode(body)
                    && let Identifier::Numeric(id) = store.consumer.id
                {
                    let cursor = (*group, store.consumer.kind == ConsumerKind::Group, id);
                    self.reached.insert((cursor, store.offset));
                }
            }
            _ => {}
        }
    }

    /// A partition has lost its messages from `end` on. Consumers that had read some of them go on
    /// there.
    pub(crate) fn rewind(&mut self, group: GroupId, end: u64) {
        let beyond = self
            .reached
            .iter()
            .filter(|(cursor, offset)| cursor.0 == group && *offset >= end);
        let clamped: Vec<_> = beyond
            .filter_map(|it| Some((it.0, end.checked_sub(1)?)))
            .collect();
        self.reached.extend(clamped);
    }

    /// A node answers; `is_gone` says whether an offset of a partition may have no message there.
    pub(crate) fn answered(
        &mut self,
        (node, token): (u8, u64),
        answer: &Answer,
        is_gone: impl FnOnce(GroupId, u64) -> bool,
    ) -> Result<(), Violation> {
        // The node has sent these unasked, and the client gives up a poll that may still be served.
        if let Answer::Evicted(EvictionReason::StaleClient | EvictionReason::UserInactive) = answer
        {
            return Ok(());
        }
        let (Some((cursor, query)), Answer::Polled { status: 0, body }) =
            (self.open.remove(&token), answer)
        else {
            return Ok(());
        };
        let Some((first, last)) = offsets(body) else {
            return Ok(());
        };
        if query.auto_commit {
            self.reached.insert((cursor, last));
        }
        let Some(before) = first
            .checked_sub(1)
            .filter(|_| query.from == PollFrom::Next)
        else {
            return Ok(());
        };
        self.checked += 1;
        // A poll whose answer was lost with its connection may have been served.
        let is_unknown = |it: &(Cursor, PollCall)| it.0 == cursor && it.1.auto_commit;
        if self.reached.contains(&(cursor, before))
            || self.open.values().any(is_unknown)
            || is_gone(cursor.0, before)
        {
            return Ok(());
        }
        let text = format!(
            "n{node} serves consumer {} from offset {first}; {before} was never stored or served",
            cursor.2
        );
        Err(Violation::new("O23 no message skipped", cursor.0, text))
    }
}
