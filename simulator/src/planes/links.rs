//! A node's side of the links of 0.12 clients and SDK models. The world carries their frames as
//! they are.

use biplane_journal::DiskView;
use biplane_metadata_plane::MetadataPlane;
use biplane_server_core::{ClientFrame, ClientInput, Input};
use biplane_wire::{Command, GroupId, Header as _, Message, ReplyHeader};

use super::{BATCH_PARTS, PlanesNode};
use crate::machine::{Effect, Machine as _};
use crate::v12::Reply;

impl PlanesNode {
    pub(crate) fn step_link(
        &mut self,
        id: u64,
        input: ClientInput,
        disk: &dyn DiskView,
        out: &mut Vec<Effect>,
    ) {
        self.threads.begin_step();
        if self.stopped_cleanly.is_none() {
            let ends_batch = !self.variation.has_batches || !self.draws.chance(BATCH_PARTS);
            self.run(vec![Input::Client(id, input)], ends_batch, disk, out);
            self.check_invariants();
        }
    }

    /// An eviction ends the link.
    pub(super) fn reply_on_link(&mut self, id: u64, frame: &ClientFrame) -> Option<Input> {
        let (header, body) = frame.to_header_and_body();
        let header = *ReplyHeader::over(&header);
        let is_reply = header.frame.command_byte() == Command::Reply as u8;
        self.link_replies.push((
            id,
            is_reply.then(|| Reply::new(Message::from_parts(header, &body))),
        ));
        (!is_reply).then_some(Input::Client(id, ClientInput::Closed))
    }

    pub(crate) fn take_link_replies(&mut self) -> Vec<(u64, Option<Reply>)> {
        std::mem::take(&mut self.link_replies)
    }

    pub(crate) fn metadata_plane(&self) -> &MetadataPlane {
        self.core.metadata()
    }

    /// The number of messages in a partition; 0 while its shard is at work.
    pub(crate) fn retained_messages(&self, group: GroupId) -> u64 {
        let stats = self
            .core
            .partition_plane(group)
            .and_then(|it| it.stats(group));
        stats.map_or(0, |it| it.messages_count)
    }

    pub(crate) fn watch_count(&self) -> usize {
        self.planes().map(|it| it.watch_count()).sum()
    }

    /// Names something that the node still keeps for clients.
    pub(crate) fn leftover(&self) -> Option<&'static str> {
        let unreleased = self
            .unreleased
            .has_unreleased()
            .then_some("the memory of a request");
        unreleased.or_else(|| self.core.leftover())
    }
}
