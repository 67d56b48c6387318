//! What identifies a send. Its number does not: clients that share an id use the same ones.

use biplane_wire::batch::BATCH_HEADER_SIZE;
use biplane_wire::{ClientId, Message, PrepareHeader, RequestNumber, SendMessages};

use crate::machine::Call;

/// The client, the request number, and the id of the first message.
pub(crate) type SendKey = (ClientId, RequestNumber, Option<u128>);

pub(crate) fn send_of(prepare: &Message) -> SendKey {
    let header: &PrepareHeader = prepare.header();
    (header.client(), header.request(), first_id(prepare.body()))
}

pub(crate) fn first_id_of(call: &Call) -> Option<u128> {
    let Call::Request { body, .. } = call else {
        return None;
    };
    let (_, start) = SendMessages::decode_metadata(body).ok()?;
    first_id(&body[start..])
}

fn first_id(batch: &[u8]) -> Option<u128> {
    // It follows the checksum. A batch with a producer does not decode as it is.
    let id = batch.get(BATCH_HEADER_SIZE + 8..)?.first_chunk()?;
    Some(u128::from_le_bytes(*id))
}
