//! Stored consumer offsets (chapter 06 section 10): writes through the partition's log, reads from
//! local memory.

use biplane_partition_plane::{ConsumerKey, Input, OffsetReply};
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::{Codec as _, ConsumerKind, Cursor, DecodeError, ErrorCode, Identifier, Message};

use super::context::{Clients, routed};
use super::polls::OPEN_TICKS;
use super::reply;
use super::resolve::{Ownership, Target};
use super::seek;
use super::session::{Bound, Origin, Request};

/// The part common to the bodies of all offset requests, and what follows it.
fn read_named(body: &[u8]) -> Result<(GetConsumerOffset<'_>, &[u8]), DecodeError> {
    let mut cursor = Cursor::new(body);
    let named = GetConsumerOffset::read(&mut cursor, "offset request")?;
    Ok((named, cursor.rest()))
}

impl Clients<'_> {
    /// StoreConsumerOffset and DeleteConsumerOffset.
    pub(super) fn write_offset(
        &mut self,
        request: &Request,
        bound: Bound,
    ) -> Result<(), ErrorCode> {
        let member = self.member_of(&request.origin, bound)?;
        let (named, rest) =
            read_named(request.frame.body()).map_err(|_| ErrorCode::InvalidCommand)?;
        let target = self.resolve(&named, bound.user.id, Some(member), None)?;
        if seek::is_seek(&request.origin, &named) {
            self.may_seek(&named, bound.user.id)?;
        } else if target.ownership == Ownership::None
            || !target.has_generation(request.origin.context(), bound)
        {
            return Err(ErrorCode::ConsumerGroupPartitionNotOwned);
        }
        let header = routed(&request.origin, bound, target.group);
        let frame = match named.consumer.kind {
            ConsumerKind::Consumer => Message::from_parts(header, request.frame.body()),
            // Replicas know a consumer group by its number only.
            _ => Message::from_parts(header, &with_group_id(named, target, rest)),
        };
        self.submit_partition(request.origin, target.group, 0, frame.into_unique());
        Ok(())
    }

    /// GetConsumerOffset: any node, any authorised client; an absent partition is 0.
    pub(super) fn get_offset(&mut self, request: &Request, bound: Bound) -> Result<(), ErrorCode> {
        let named = GetConsumerOffset::decode(request.frame.body())
            .map_err(|_| ErrorCode::InvalidCommand)?;
        match self.resolve(&named, bound.user.id, None, Some(0)) {
            Ok(Target { group, key, .. }) => {
                let input = |token| Input::GetOffset { token, group, key };
                self.forward(request.origin, group, OPEN_TICKS, input);
            }
            Err(ErrorCode::ConsumerGroupIdNotFound | ErrorCode::ConsumerGroupNameNotFound) => {
                self.succeed(&request.origin, &[]);
            }
            Err(code) => return Err(code),
        }
        Ok(())
    }

    pub(super) fn on_offset(&mut self, origin: &Origin, answer: &OffsetReply) {
        if answer.status == 0 {
            return self.succeed(origin, answer.body.as_ref().map_or(&[], |body| &body[..]));
        }
        let (header, position) = (&origin.header, self.position(origin));
        self.reply(
            origin,
            reply::status(header, header.client(), position, answer.status),
        );
    }
}

fn with_group_id(mut named: GetConsumerOffset<'_>, target: Target, rest: &[u8]) -> Vec<u8> {
    if let ConsumerKey::Group(id) = target.key {
        named.consumer.id = Identifier::Numeric(id);
    }
    let mut body = named.encode();
    body.extend_from_slice(rest);
    body
}
