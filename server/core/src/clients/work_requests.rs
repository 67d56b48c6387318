//! The requests that the HTTP listener makes for *workers*, which consume for a consumer group
//! without joining it, and the core's replies. They never leave the process, and no other
//! transport may send them.

use std::time::Duration;

use biplane_wire::request::GetConsumerOffset;
use biplane_wire::response::PolledMessages;
use biplane_wire::{AckLevel, Codec as _, ConsumerKind, Cursor, ErrorCode};
use serde::{Deserialize, Serialize};

/// The command code of a [`WorkRequest`].
pub const CODE: u32 = u32::MAX - 1;
/// The longest wait of a fetch.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest time for which a lease is given or extended.
pub const LEASE_MAX: Duration = Duration::from_mins(10);
/// The most messages of a batch.
pub const COUNT_MAX: u32 = 1000;
/// The status of a request whose receipt matches no lease.
pub const LEASE_ENDED: ErrorCode = ErrorCode::ConsumerGroupPartitionNotOwned;
/// The status of a fetch for a group whose members own the partitions.
pub const GROUP_HAS_MEMBERS: ErrorCode = ErrorCode::ConsumerGroupPartitionNotOwned;

/// What a worker asks. A `secret` is the random part of a receipt. The listener draws it, so that
/// the core stays deterministic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Leases a batch, of the named partition or of any. The reply is a [`Fetched`].
    Fetch {
        secret: u128,
        count: u32,
        wait: Duration,
        lease: Duration,
    },
    /// Lets a lease end after this time. Zero gives its batch back.
    Extend { secret: u128, lease: Duration },
    /// Offers the named partition again, because its primary may have ended a lease.
    Recheck,
    /// Lists this node's leases. The reply is a [`LeaseList`] as JSON.
    List,
}

/// A request that changes no offset.
#[derive(Debug, Clone, Copy)]
pub struct WorkRequest<'a> {
    /// The consumer group, its topic, and maybe a partition.
    pub named: GetConsumerOffset<'a>,
    pub action: Action,
}

fn read_group(body: &[u8]) -> Option<(GetConsumerOffset<'_>, &[u8])> {
    let mut cursor = Cursor::new(body);
    let named = GetConsumerOffset::read(&mut cursor, "worker's request").ok()?;
    (named.consumer.kind == ConsumerKind::Group).then(|| (named, cursor.rest()))
}

impl<'a> WorkRequest<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = self.named.encode();
        serde_json::to_writer(&mut body, &self.action).expect("an action has only numbers");
        body
    }

    pub(super) fn decode(body: &'a [u8]) -> Option<Self> {
        let (named, rest) = read_group(body)?;
        let action = serde_json::from_slice(rest).ok()?;
        Some(Self { named, action })
    }
}

/// The body of a `StoreConsumerOffset` that acknowledges leased messages: the usual body, followed
/// by the receipt's secret.
#[derive(Debug, Clone, Copy)]
pub struct Acknowledgement<'a> {
    pub named: GetConsumerOffset<'a>,
    /// The last handled offset. `None` stands for the end of the batch.
    pub offset: Option<u64>,
    pub secret: u128,
}

impl<'a> Acknowledgement<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = self.named.encode();
        body.extend(self.offset.unwrap_or(u64::MAX).to_le_bytes());
        body.push(AckLevel::Quorum as u8);
        body.extend(self.secret.to_le_bytes());
        body
    }

    pub(super) fn decode(body: &'a [u8]) -> Option<Self> {
        let (named, rest) = read_group(body)?;
        let (offset, rest) = rest.split_first_chunk()?;
        Some(Self {
            named,
            offset: Some(u64::from_le_bytes(*offset)).filter(|offset| *offset != u64::MAX),
            secret: u128::from_le_bytes(rest.get(1..)?.try_into().ok()?),
        })
    }
}

/// The reply to a fetch.
#[derive(Debug)]
pub enum Fetched<'a> {
    /// The wait has ended.
    Nothing,
    /// This partition has unread messages, and another node leads it.
    Elsewhere(u32),
    /// A leased batch. `attempt` counts its deliveries.
    Batch {
        attempt: u32,
        polled: PolledMessages<'a>,
    },
}

impl<'a> Fetched<'a> {
    /// Reads a reply. It is empty, or a partition's number, or the attempt and a poll's reply.
    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let Some((number, rest)) = body.split_first_chunk() else {
            return Some(Self::Nothing);
        };
        let number = u32::from_le_bytes(*number);
        if rest.is_empty() {
            return Some(Self::Elsewhere(number));
        }
        Some(Self::Batch {
            attempt: number,
            polled: PolledMessages::decode(rest).ok()?,
        })
    }
}

/// The workers of one consumer group at one node.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseList {
    /// The number of workers that wait for a batch.
    pub waiting: usize,
    pub leases: Vec<LeaseRow>,
}

/// A live lease. Its receipt is not shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRow {
    pub partition: u32,
    pub user_id: u32,
    /// The offset of the batch's last message.
    pub last_offset: u64,
    pub attempt: u32,
    pub expires_in_ms: u64,
}
