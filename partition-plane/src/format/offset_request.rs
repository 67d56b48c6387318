//! Encodes and decodes the bodies of `StoreConsumerOffset` and `DeleteConsumerOffset` (spec chapter
//! 06 section 10.1), the requests that set and remove a consumer offset.
//!
//! A prepare carries the client's body unchanged, so every replica decodes the same bytes. The
//! decoder skips the stream, topic and partition in the body, because the group in the header
//! already identifies the partition.
//!
//! The body ends in an *acknowledgement level*, by which the client asks for its reply after the
//! commit (1) or does not insist on that (0).

use biplane_wire::{Operation, PartitionKey, xxh32};

use crate::format::consumer_offsets::ConsumerKey;
use crate::format::status;

/// A decoded store or delete of a consumer offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRequest {
    /// The consumer or group.
    pub key: ConsumerKey,
    /// The new offset; `None` for a delete.
    pub offset: Option<u64>,
}

/// The body does not decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the consumer offset body does not decode")]
pub struct OffsetRequestError;

const KIND_CONSUMER: u8 = 1;
const KIND_GROUP: u8 = 2;
const NUMERIC: u8 = 1;
const STRING: u8 = 2;

impl OffsetRequest {
    /// Decodes the body of a partition request. Returns `None` for `SendMessages`, and the status
    /// `INVALID_COMMAND` for a bad body or any other operation.
    pub(crate) fn of(operation: Operation, body: &[u8]) -> Result<Option<Self>, u32> {
        match operation {
            Operation::SendMessages => Ok(None),
            Operation::StoreConsumerOffset | Operation::DeleteConsumerOffset => {
                let decoded = Self::decode(operation, body);
                decoded.map(Some).map_err(|_| status::INVALID_COMMAND)
            }
            _ => Err(status::INVALID_COMMAND),
        }
    }

    /// Decodes the body of `operation`, which must be a store or a delete.
    ///
    /// # Errors
    ///
    /// If a field is truncated or of an unknown kind, or the acknowledgement level is undefined.
    pub fn decode(operation: Operation, body: &[u8]) -> Result<Self, OffsetRequestError> {
        Self::parse(operation, body).ok_or(OffsetRequestError)
    }

    fn parse(operation: Operation, body: &[u8]) -> Option<Self> {
        let (kind, rest) = body.split_first()?;
        let (id, rest) = identifier(rest)?;
        let key = match *kind {
            KIND_CONSUMER => ConsumerKey::Consumer(id),
            KIND_GROUP => ConsumerKey::Group(id),
            _ => return None,
        };
        // Skip the stream, the topic and the optional partition id.
        let (_, rest) = identifier(rest)?;
        let (_, rest) = identifier(rest)?;
        let (_, rest) = rest.split_first_chunk::<5>()?;
        let (offset, rest) = match operation {
            Operation::StoreConsumerOffset => {
                let (offset, rest) = rest.split_first_chunk::<8>()?;
                (Some(u64::from_le_bytes(*offset)), rest)
            }
            _ => (None, rest),
        };
        // The last field is the acknowledgement level.
        match rest.first()? {
            0 | 1 => Some(Self { key, offset }),
            _ => None,
        }
    }
}

/// Decodes the identifier of a consumer, stream or topic: a number, or a name, which is hashed to
/// one. Also returns the remaining bytes.
fn identifier(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let ([kind, len], rest) = bytes.split_first_chunk::<2>()?;
    let (value, rest) = rest.split_at_checked(usize::from(*len))?;
    let id = match *kind {
        NUMERIC => u32::from_le_bytes(value.try_into().ok()?),
        STRING if !value.is_empty() && std::str::from_utf8(value).is_ok() => xxh32(value),
        _ => return None,
    };
    Some((id, rest))
}

/// Encodes the body of a store that the server submits itself or, without an offset, of a delete.
/// `partition` has the ids of the stream, the topic and the partition.
pub fn encode(key: ConsumerKey, partition: PartitionKey, offset: Option<u64>) -> Vec<u8> {
    let mut out = Vec::with_capacity(33);
    let mut numeric = |prefix: Option<u8>, id: u32| {
        out.extend(prefix);
        out.extend([NUMERIC, 4]);
        out.extend(id.to_le_bytes());
    };
    match key {
        ConsumerKey::Consumer(id) => numeric(Some(KIND_CONSUMER), id),
        ConsumerKey::Group(id) => numeric(Some(KIND_GROUP), id),
    }
    numeric(None, partition.stream);
    numeric(None, partition.topic);
    out.push(1);
    out.extend(partition.partition.to_le_bytes());
    out.extend(offset.iter().flat_map(|offset| offset.to_le_bytes()));
    out.push(1);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::testing::PARTITION;

    #[test]
    fn auto_commit_store_matches_the_test_vector() {
        let body = encode(ConsumerKey::Consumer(7), PARTITION, Some(101));
        assert_eq!(
            hex::encode(&body),
            "010104070000000104010000000104020000000103000000650000000000000001"
        );
        let decoded = OffsetRequest::decode(Operation::StoreConsumerOffset, &body).unwrap();
        let want = OffsetRequest {
            key: ConsumerKey::Consumer(7),
            offset: Some(101),
        };
        assert_eq!(decoded, want);
    }

    #[test]
    fn named_consumer_is_stored_under_its_hash() {
        let mut body = vec![KIND_CONSUMER, STRING, 10];
        body.extend(b"consumer-1");
        body.extend(&encode(ConsumerKey::Group(0), PARTITION, None)[7..]);
        let decoded = OffsetRequest::decode(Operation::DeleteConsumerOffset, &body).unwrap();
        assert_eq!(decoded.key, ConsumerKey::Consumer(1_338_303_147));
        assert_eq!(decoded.offset, None);
    }

    #[test]
    fn every_truncation_and_undefined_kind_is_refused() {
        let body = encode(ConsumerKey::Group(7), PARTITION, Some(1));
        for len in 0..body.len() {
            let cut = OffsetRequest::decode(Operation::StoreConsumerOffset, &body[..len]);
            assert_eq!(cut, Err(OffsetRequestError), "length {len}");
        }
        for (at, byte) in [(0, 3), (0, 0), (1, 3), (2, 5), (32, 2), (7, 0)] {
            let mut bytes = body.clone();
            bytes[at] = byte;
            let refused = OffsetRequest::decode(Operation::StoreConsumerOffset, &bytes);
            assert_eq!(refused, Err(OffsetRequestError), "byte {at}");
        }
    }
}
