//! One topic option as a typed value. Clients may send a value in several forms, such as a number
//! or a text. This file parses all of them, and encodes the one canonical form that is replicated.
//!
//! In option names, to *save* means to flush from memory to a segment.

use super::SEGMENT_BYTES_MAX;
use super::text::{duration_micros, size_bytes};
use biplane_wire::{TlvBuilder, TlvField, TlvKind};

/// The upper limit of `messages_required_to_save`, the number of messages in memory at which a
/// partition flushes them.
const MESSAGES_TO_SAVE_MAX: u32 = 16_777_216;
/// The upper limit of `size_of_messages_required_to_save`, the same threshold in bytes.
const BYTES_TO_SAVE_MAX: u64 = 1 << 30;

/// Compression of stored messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Stored as sent.
    #[default]
    None,
    /// Gzip.
    Gzip,
}

impl Compression {
    /// Returns the code that replies use: 1 for none, 2 for gzip.
    pub const fn as_u8(self) -> u8 {
        match self {
            Self::None => 1,
            Self::Gzip => 2,
        }
    }

    /// Returns the name that options and snapshots use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
        }
    }

    /// Parses the name that options and snapshots use.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "none" => Some(Self::None),
            "gzip" => Some(Self::Gzip),
            _ => None,
        }
    }
}

/// When a write to a partition is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Once a quorum has it in memory.
    #[default]
    Replicated,
    /// Once a quorum has it on disk.
    Persisted,
}

impl Durability {
    /// Returns the name that options use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Replicated => "replicated",
            Self::Persisted => "persisted",
        }
    }

    /// Parses the name that options use, in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Replicated, Self::Persisted]
            .into_iter()
            .find(|durability| durability.as_str().eq_ignore_ascii_case(name))
    }
}

/// A topic option with a value of its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// `compression_algorithm`: the compression of stored messages.
    Compression(Compression),
    /// `consumer_offset_durability`: when a write of a consumer offset is acknowledged.
    ConsumerOffsetDurability(Durability),
    /// `durability`: when a write of messages is acknowledged.
    Durability(Durability),
    /// `max_topic_size` in bytes; 0 asks for the default, `u64::MAX` is unlimited.
    MaxTopicSize(u64),
    /// `message_expiry` in microseconds; 0 asks for the default, `u64::MAX` is never.
    MessageExpiry(u64),
    /// `messages_required_to_save`: the number of messages in memory that triggers a flush.
    MessagesToSave(u32),
    /// `preallocate_segments`: whether a segment's disk space is allocated in advance.
    Preallocate(bool),
    /// `segment_size` in bytes; 0 asks for the default.
    SegmentSize(u64),
    /// `size_of_messages_required_to_save`: the bytes in memory that trigger a flush; 0 asks for
    /// the default.
    BytesToSave(u64),
}

/// The default of every key, ascending by key, which is the order in which they are replicated.
/// Apply depends on these values, so they never change. `resolve_durability` decides the durability
/// of a new topic.
pub(super) const DEFAULTS: [Setting; 9] = [
    Setting::Compression(Compression::None),
    Setting::ConsumerOffsetDurability(Durability::Replicated),
    Setting::Durability(Durability::Replicated),
    Setting::MaxTopicSize(u64::MAX),
    Setting::MessageExpiry(u64::MAX),
    Setting::MessagesToSave(1_024),
    Setting::Preallocate(false),
    Setting::SegmentSize(SEGMENT_BYTES_MAX),
    Setting::BytesToSave(1_048_576),
];

impl Setting {
    /// The key of the option.
    pub const fn key(&self) -> &'static str {
        match self {
            Self::Compression(_) => "compression_algorithm",
            Self::ConsumerOffsetDurability(_) => "consumer_offset_durability",
            Self::Durability(_) => "durability",
            Self::MaxTopicSize(_) => "max_topic_size",
            Self::MessageExpiry(_) => "message_expiry",
            Self::MessagesToSave(_) => "messages_required_to_save",
            Self::Preallocate(_) => "preallocate_segments",
            Self::SegmentSize(_) => "segment_size",
            Self::BytesToSave(_) => "size_of_messages_required_to_save",
        }
    }

    /// Parses a value. Returns `None` if the key is unknown, and `Some(None)` if the value is
    /// invalid.
    pub fn parse(key: &str, value: &TlvField<'_>) -> Option<Option<Self>> {
        Some(match key {
            "compression_algorithm" => compression(value).map(Self::Compression),
            "consumer_offset_durability" => durability(value).map(Self::ConsumerOffsetDurability),
            "durability" => durability(value).map(Self::Durability),
            "max_topic_size" => number(value, topic_size).map(Self::MaxTopicSize),
            "message_expiry" => number(value, expiry).map(Self::MessageExpiry),
            "messages_required_to_save" => messages_to_save(value).map(Self::MessagesToSave),
            "preallocate_segments" => boolean(value).map(Self::Preallocate),
            "segment_size" => number(value, size_or_default).map(Self::SegmentSize),
            "size_of_messages_required_to_save" => number(value, size_or_default)
                .filter(|size| *size <= BYTES_TO_SAVE_MAX)
                .map(Self::BytesToSave),
            _ => return None,
        })
    }

    /// Whether the value is the zero that stands for the server's default.
    pub const fn asks_for_default(&self) -> bool {
        match self {
            Self::MaxTopicSize(value)
            | Self::MessageExpiry(value)
            | Self::SegmentSize(value)
            | Self::BytesToSave(value) => *value == 0,
            _ => false,
        }
    }

    /// Returns the type tag and the bytes of the value in canonical form.
    pub fn canonical(&self) -> (TlvKind, Vec<u8>) {
        match self {
            Self::Compression(value) => (TlvKind::STRING, value.as_str().as_bytes().to_vec()),
            Self::ConsumerOffsetDurability(value) | Self::Durability(value) => {
                (TlvKind::STRING, value.as_str().as_bytes().to_vec())
            }
            Self::MaxTopicSize(value)
            | Self::MessageExpiry(value)
            | Self::SegmentSize(value)
            | Self::BytesToSave(value) => (TlvKind::U64, value.to_le_bytes().to_vec()),
            Self::MessagesToSave(value) => (TlvKind::U32, value.to_le_bytes().to_vec()),
            Self::Preallocate(value) => (TlvKind::BOOL, vec![u8::from(*value)]),
        }
    }

    /// Appends the key and the canonical value to a TLV block.
    pub(super) fn encode(&self, out: &mut TlvBuilder) {
        let (kind, value) = self.canonical();
        out.option(self.key(), kind, &value);
    }
}

fn compression(value: &TlvField<'_>) -> Option<Compression> {
    match value.as_u8() {
        Some(1) => Some(Compression::None),
        Some(2) => Some(Compression::Gzip),
        Some(_) => None,
        None => value.as_str().and_then(Compression::from_name),
    }
}

fn durability(value: &TlvField<'_>) -> Option<Durability> {
    value.as_str().and_then(Durability::from_name)
}

fn number(value: &TlvField<'_>, parse: fn(&str) -> Option<u64>) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str().and_then(parse))
}

fn messages_to_save(value: &TlvField<'_>) -> Option<u32> {
    value
        .as_u32()
        .or_else(|| value.as_str().and_then(|text| text.trim().parse().ok()))
        .filter(|count| (1..=MESSAGES_TO_SAVE_MAX).contains(count))
}

pub(super) fn boolean(value: &TlvField<'_>) -> Option<bool> {
    value.as_bool().or_else(|| match value.as_str()? {
        "true" => Some(true),
        "false" => Some(false),
        _ => None,
    })
}

fn expiry(text: &str) -> Option<u64> {
    match text {
        "none" | "None" | "unlimited" | "Unlimited" | "never_expire" => Some(u64::MAX),
        "default" | "Default" | "server_default" | "Server_default" => Some(0),
        _ => duration_micros(text),
    }
}

fn topic_size(text: &str) -> Option<u64> {
    match text {
        "unlimited" => Some(u64::MAX),
        "0" | "server_default" => Some(0),
        _ => size_bytes(text),
    }
}

fn size_or_default(text: &str) -> Option<u64> {
    match text {
        "0" | "none" | "None" | "unlimited" | "Unlimited" => Some(0),
        _ => size_bytes(text),
    }
}
