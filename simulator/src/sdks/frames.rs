//! What the SDKs put on a connection.

use biplane_server_core::ClientInput;
use biplane_wire::request::{CreateStream, StoreConsumerOffset};
use biplane_wire::response::TransportKind;
use biplane_wire::{
    AckLevel, BatchBuilder, ClientCode, ClientId, Codec as _, Consumer, ConsumerKind, Identifier,
    Message, Operation, OptionalPartition, Options, ProtocolVersion, decode_client,
};

use super::Task;
use crate::planes::ROOT;
use crate::requests;

/// What a login puts into the header of each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The connection of the login, which is also its client id.
    pub(crate) connection: u64,
    pub(crate) session: u64,
}

/// Names a request and its repeats. The request's content carries it, so the oracle does not
/// depend on the number under which a node logs the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestId {
    pub(crate) connection: u64,
    pub(crate) number: u64,
}

impl RequestId {
    pub(crate) fn of_message(id: u128) -> Self {
        Self {
            connection: (id >> 64) as u64,
            number: id as u64,
        }
    }

    fn message_id(self) -> u128 {
        u128::from(self.connection) << 64 | u128::from(self.number)
    }

    pub(crate) fn stream_name(self) -> String {
        format!("s{:x}-{}", self.connection, self.number)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) identity: Identity,
    pub(crate) task: Task,
}

impl Request {
    /// Whether it is a write with the header of an earlier login.
    pub(crate) fn is_stale(&self) -> bool {
        self.identity.connection != self.id.connection && self.task != Task::Ping
    }

    fn frame(&self) -> Message {
        let (operation, body) = self.content();
        let client = ClientId(self.identity.connection.into());
        let mut header = requests::header(operation, client, self.identity.session, self.id.number);
        if self.task == Task::Ping {
            header.set_code(ClientCode::Ping.as_u32());
        }
        Message::from_parts(header, &body)
    }

    fn content(&self) -> (Operation, Vec<u8>) {
        match self.task {
            Task::Send(group) => {
                let key = group.unpack().expect("a partition");
                let mut batch = BatchBuilder::new();
                let pushed = batch.push(self.id.message_id(), 1, &[7; 16], &[]);
                pushed.expect("a small batch");
                let batch = batch.finish().expect("a small batch");
                (Operation::SendMessages, requests::send(key, 1, &batch))
            }
            Task::StoreOffset(group) => {
                let key = group.unpack().expect("a partition");
                let store = StoreConsumerOffset {
                    consumer: Consumer {
                        kind: ConsumerKind::Consumer,
                        id: Identifier::Numeric(1),
                    },
                    stream: Identifier::Numeric(key.stream),
                    topic: Identifier::Numeric(key.topic),
                    partition: OptionalPartition(Some(key.partition)),
                    offset: 0,
                    ack: AckLevel::Quorum,
                };
                (Operation::StoreConsumerOffset, store.encode())
            }
            Task::CreateStream => {
                let name = self.id.stream_name();
                let create = CreateStream {
                    name: requests::name(&name),
                    options: Options::EMPTY,
                };
                (Operation::CreateStream, create.encode())
            }
            Task::Ping => (Operation::NonReplicated, Vec::new()),
        }
    }
}

/// What travels from a client to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Segment {
    Open,
    Login,
    Request(Request),
    Close,
}

impl Segment {
    pub(crate) fn input(self, connection: u64) -> ClientInput {
        let frame = match self {
            Self::Open => {
                return ClientInput::Opened(([127, 0, 0, 1], 1).into(), TransportKind::Tcp);
            }
            Self::Close => return ClientInput::Closed,
            Self::Login => Message::from_parts(
                requests::header(Operation::Register, ClientId(connection.into()), 0, 0),
                &requests::login(ProtocolVersion::CURRENT, &[], ROOT),
            ),
            Self::Request(request) => request.frame(),
        };
        ClientInput::Request(decode_client(frame).expect("a valid request"))
    }
}
