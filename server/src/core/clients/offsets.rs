//! Stored consumer offsets (chapter 06 section 10): writes through the partition's log, reads from
//! local memory behind a read barrier.

use std::borrow::Cow;

use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, Input, OffsetReply, Recency};
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::{
    Codec as _, ConsumerKind, Cursor, DecodeError, ErrorCode, Identifier, Message, Operation, v12,
};

use super::context::{Clients, Gate, routed};
use super::polls::OPEN_TICKS;
use super::reply;
use super::resolve::{Ownership, Target};
use super::seek;
use super::session::{Bound, Origin, Protocol, Request};

/// For so long after its start a node may not have learnt the cluster's level.
const LEVEL_LEARNT_MICROS: u64 = 5_000_000;

/// The body as protocol 0.11 can say it, in which an external group is a group.
fn plain_body(request: &Request) -> (Cow<'_, [u8]>, Meaning) {
    match request.frame.body() {
        [v12::EXTERNAL_GROUP, rest @ ..] if request.origin.protocol != Protocol::V11 => {
            let body = [&[ConsumerKind::Group as u8], rest].concat();
            (body.into(), Meaning::External)
        }
        body => (body.into(), Meaning::LastRead),
    }
}

fn key_of(target: Target, meaning: Meaning) -> Result<ConsumerKey, ErrorCode> {
    match target.key {
        ConsumerKey::Group(id) => {
            ConsumerKey::of_group(id, meaning).ok_or(ErrorCode::FeatureUnavailable)
        }
        ConsumerKey::Consumer(_) => Ok(target.key),
    }
}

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
        let (body, mut meaning) = plain_body(request);
        let (mut named, rest) = read_named(&body).map_err(|_| ErrorCode::InvalidCommand)?;
        let mut rest = Cow::from(rest);
        // Whoever manages an external group knows its members.
        let member = (meaning != Meaning::External).then_some(member);
        let target = self.resolve(&named, bound.user.id, member, None)?;
        self.follow_assignments();
        let is_store = request.origin.header.operation() == Operation::StoreConsumerOffset;
        let offset = rest
            .first_chunk()
            .copied()
            .map(u64::from_le_bytes)
            .filter(|_| is_store);
        let may_finish = |(member, offset)| self.may_finish(target.cursor(), member, offset);
        let is_owner = (target.ownership != Ownership::None
            || member.zip(offset).is_some_and(may_finish))
            && target.has_generation(request.origin.context(), bound);
        if member.is_some() && seek::is_seek(&request.origin, &named) {
            self.may_seek(&named, bound.user.id)?;
            if rest.starts_with(&seek::BEFORE_START.to_le_bytes()) {
                meaning = Meaning::NothingRead;
                rest.to_mut()[..size_of::<u64>()].fill(0);
            }
        } else if member.is_some() && !is_owner {
            return Err(ErrorCode::ConsumerGroupPartitionNotOwned);
        }
        if is_store {
            self.may_store(meaning)?;
        }
        let header = routed(&request.origin, bound, target.group);
        let key = key_of(target, meaning)?;
        let frame = match key {
            ConsumerKey::Consumer(_) => Message::from_parts(header, &body),
            // Replicas know a consumer group by its number only.
            ConsumerKey::Group(id) => {
                named.consumer.id = Identifier::Numeric(id);
                let mut body = named.encode();
                body.extend_from_slice(&rest);
                Message::from_parts(header, &body)
            }
        };
        let token =
            self.submit_partition(request.origin, target.group, frame.into_unique(), |terms| {
                terms.wait_ticks = request.origin.wait_ticks()
            });
        if let Some((token, offset)) = token.zip(offset) {
            self.sessions
                .holds
                .note_store(token, (target.group, key), offset);
        }
        Ok(())
    }

    fn may_store(&self, meaning: Meaning) -> Result<(), ErrorCode> {
        let uptime = self.wall_micros.abs_diff(self.started_micros);
        match (meaning, self.reserved_offsets) {
            (Meaning::LastRead, _) | (_, Gate::Open) => Ok(()),
            (_, Gate::Undecided) if uptime < LEVEL_LEARNT_MICROS => {
                Err(ErrorCode::TransientNotAccepted)
            }
            _ => Err(ErrorCode::FeatureUnavailable),
        }
    }

    /// GetConsumerOffset: any node, any authorised client; an absent partition is 0.
    pub(super) fn get_offset(&mut self, request: &Request, bound: Bound) -> Result<(), ErrorCode> {
        let (body, meaning) = plain_body(request);
        let named = GetConsumerOffset::decode(&body).map_err(|_| ErrorCode::InvalidCommand)?;
        match self.resolve(&named, bound.user.id, None, Some(0)) {
            Ok(target) => {
                let group = target.group;
                let key = key_of(target, meaning)?;
                let input = |token| Input::GetOffset { token, group, key };
                if self.pass_barrier(request, group, Recency::Arrival)? {
                    self.forward(request.origin, group, OPEN_TICKS, input);
                }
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
