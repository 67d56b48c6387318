//! Identifies a pending revocation: a partition that a member of a consumer group still owns, but
//! must give to another member. The host watches for the owner to finish its messages in flight,
//! and then passes a `RevocationKey` to the metadata primary, which proposes the op that completes
//! the move.

use biplane_wire::request::CompleteConsumerGroupRevocation;
use biplane_wire::{ClientId, Codec, Identifier};

/// Identifies a pending revocation: which member must give up which partition of which consumer
/// group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevocationKey {
    /// Stream id.
    pub stream: u32,
    /// Topic id.
    pub topic: u32,
    /// Consumer group id.
    pub group: u64,
    /// Client id of the member that owns the partition.
    pub client: ClientId,
    /// The partition that the member must give up.
    pub partition: u32,
}

impl RevocationKey {
    /// Returns the body of the operation that completes the revocation.
    pub fn body(&self) -> Vec<u8> {
        CompleteConsumerGroupRevocation {
            stream: Identifier::Numeric(self.stream),
            topic: Identifier::Numeric(self.topic),
            group_id: self.group,
            source_client: self.client,
            partition: self.partition,
        }
        .encode()
    }

    /// Returns the client id under which the primary proposes the completion, since no real client
    /// sends it. The id is derived from the consumer group id and the partition, so each pair has
    /// its own (protocol specification, chapter 05, section 6.6).
    pub fn proposer(&self) -> ClientId {
        let group = u128::from(self.group & 0xFFFF_FFFF) << 32;
        ClientId(u128::from(u64::MAX) << 64 | group | u128::from(self.partition))
    }
}
