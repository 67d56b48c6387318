//! The parts of requests that clients of both protocols build alike.

use biplane_wire::request::{ClientVersion, ConsumerGroupRequest, LoginPassword};
use biplane_wire::{
    ClientId, Codec as _, Command, Identifier, Name, Operation, PartitionKey, Partitioning,
    ProtocolVersion, RequestHeader, RequestNumber, SendMessages, SendMetadata, Text8, Text32,
};

use crate::bare::cluster;
use crate::machine::{GroupAddress, PASSWORD};

pub(crate) fn header(
    operation: Operation,
    client: ClientId,
    session: u64,
    number: u64,
) -> RequestHeader {
    let mut header = RequestHeader::new(Command::Request);
    header.frame.set_cluster(cluster());
    header.set_operation(operation);
    header.set_client(client);
    header.set_session(session);
    header.set_request(RequestNumber(number));
    header
}

pub(crate) fn name(text: &str) -> Name<'_> {
    Name::new(text).expect("a short name")
}

pub(crate) fn version(protocol: ProtocolVersion) -> ClientVersion<'static> {
    ClientVersion {
        protocol,
        sdk_name: name("simulator"),
        sdk_version: name("0"),
    }
}

/// `secret` is empty in protocol 0.11.
pub(crate) fn login(protocol: ProtocolVersion, secret: &[u8], user: &str) -> Vec<u8> {
    let credentials = LoginPassword {
        username: name(user),
        password: Text8::new(PASSWORD).expect("a short text"),
        context: Text32(""),
    };
    [&version(protocol).encode(), secret, &credentials.encode()].concat()
}

pub(crate) fn consumer_group(address: GroupAddress) -> ConsumerGroupRequest<'static> {
    let [stream, topic, group] = <[u32; 3]>::from(address).map(Identifier::Numeric);
    ConsumerGroupRequest {
        stream,
        topic,
        group,
    }
}

pub(crate) fn send(key: PartitionKey, messages_count: u32, batch: &[u8]) -> Vec<u8> {
    let metadata = SendMetadata {
        stream: Identifier::Numeric(key.stream),
        topic: Identifier::Numeric(key.topic),
        partitioning: Partitioning::PartitionId(key.partition),
        messages_count,
    };
    SendMessages::encode(&metadata, batch)
}
