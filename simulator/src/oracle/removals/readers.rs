//! Follows the consumer offsets in a partition's log, to know which messages all its consumers have
//! read at some time. Only strict retention may remove others.

use std::collections::BTreeMap;

use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::offset_request::OffsetRequest;
use biplane_wire::{Checksum, Message, Operation, PrepareHeader};

use crate::oracle::messages::SERVER;

#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The offsets that are certain to be stored. The partition may have more.
    offsets: BTreeMap<ConsumerKey, u64>,
    /// The identity of the last prepare.
    head: Option<Checksum>,
    /// At some time, the messages below this offset existed, and no consumer had them yet to read.
    pub(super) read_below: u64,
}

/// Returns the first offset that one of these consumers has not read.
pub(crate) fn first_unread(offsets: impl IntoIterator<Item = (ConsumerKey, u64)>) -> u64 {
    let unread = offsets
        .into_iter()
        .filter_map(|(key, offset)| key.holds_from(offset));
    unread.min().unwrap_or(u64::MAX)
}

impl Readers {
    /// A prepare commits for the first time. After it, the messages have reached `end`.
    pub(super) fn on_commit(&mut self, prepare: &Message, end: u64) {
        let header: &PrepareHeader = prepare.header();
        // The group has lost ops, or a single node has restarted from its files.
        if self.head.replace(header.frame.checksum()) != Some(header.parent()) {
            self.offsets.clear();
        }
        if header.operation() != Operation::SendMessages
            && let Ok(OffsetRequest { key, offset }) =
                OffsetRequest::decode(header.operation(), prepare.body())
        {
            match offset {
                None => _ = self.offsets.remove(&key),
                // An auto-commit never lowers an offset, so it says nothing of an unknown one.
                Some(offset) if header.client() == SERVER => {
                    self.offsets
                        .entry(key)
                        .and_modify(|known| *known = offset.max(*known));
                }
                Some(offset) => _ = self.offsets.insert(key, offset),
            }
        }
        let unread = first_unread(self.offsets.iter().map(|(key, offset)| (*key, *offset)));
        self.read_below = self.read_below.max(unread.min(end));
    }
}
