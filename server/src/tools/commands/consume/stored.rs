//! Reads the offsets that a partition stores for consumers.

use biplane_wire::request::GetConsumerOffset;
use biplane_wire::response::ConsumerOffset;
use biplane_wire::{
    ClientCode, Codec as _, Consumer, ConsumerKind, Identifier, OptionalPartition, v12,
};

use crate::tools::connect::{Outcome, Session};

pub(super) fn offset(
    session: &mut Session<'_>,
    consumer: Consumer<'_>,
    partition: u32,
) -> Outcome<Option<u64>> {
    let body = request(session, consumer, partition);
    ask(session, partition, &body)
}

/// It is `None` too if the topic has no such group.
pub(super) fn external_offset(
    session: &mut Session<'_>,
    group: &str,
    partition: u32,
) -> Outcome<Option<u64>> {
    let consumer = Consumer {
        kind: ConsumerKind::Group,
        id: Identifier::named(group).expect("the name of a group"),
    };
    let mut body = request(session, consumer, partition);
    body[0] = v12::EXTERNAL_GROUP;
    ask(session, partition, &body)
}

fn request(session: &Session<'_>, consumer: Consumer<'_>, partition: u32) -> Vec<u8> {
    GetConsumerOffset {
        consumer,
        stream: session.stream,
        topic: session.topic,
        partition: OptionalPartition(Some(partition)),
    }
    .encode()
}

fn ask(session: &mut Session<'_>, partition: u32, body: &[u8]) -> Outcome<Option<u64>> {
    let (primary, context) = session.route(partition)?;
    let reply = session.at(primary, |link| {
        link.read(ClientCode::GetConsumerOffset.as_u32(), context, body)
    })?;
    match reply.body() {
        [] => Ok(None),
        body => Ok(Some(ConsumerOffset::decode(body)?.stored_offset)),
    }
}
