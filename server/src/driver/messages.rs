//! A message as JSON, and its key. The commands and the HTTP routes share both.

pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod keys;

use biplane_wire::MessageFrame;
use serde::Serialize;
use serde_json::Value;

/// A message, and where it is stored.
pub(crate) struct Delivery<'a> {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    /// When the cluster stored it, in microseconds since the epoch.
    pub(crate) timestamp: u64,
    /// When the producer created it, by the producer's clock.
    pub(crate) origin_timestamp: u64,
    pub(crate) frame: MessageFrame<'a>,
}

/// The fields of a message's JSON object that precede the payload.
#[derive(Serialize)]
pub(crate) struct Head {
    partition: u32,
    offset: u64,
    timestamp: u64,
    origin_timestamp: u64,
    /// As text, because most readers of JSON round numbers of this size.
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Value>,
    headers: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<String>,
}

impl Head {
    pub(crate) fn of(message: &Delivery<'_>) -> Self {
        let (headers, headers_base64) = headers::to_json(message.frame.user_headers);
        Self {
            partition: message.partition,
            offset: message.offset,
            timestamp: message.timestamp,
            origin_timestamp: message.origin_timestamp,
            id: message.frame.header.id().to_string(),
            key: keys::of(message.frame.user_headers).map(keys::to_json),
            headers,
            headers_base64,
        }
    }
}
