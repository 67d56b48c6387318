//! The catalogue of topic options: which keys exist, and which values they accept.
//!
//! The primary turns the options of a new topic into two TLV blocks: the *explicit* options that
//! the client set, and the *derived* ones, which are the defaults of all other keys. Both are
//! replicated, so applying the op does not depend on a replica's own defaults.
//!
//! Streams and users accept no options (protocol specification, chapter 05, section 9).
//!
//! In the descriptions for clients, "journal" means the committed batches that are not flushed yet.

mod durability;
mod setting;
mod stored;
mod text;

use std::collections::BTreeMap;

pub use durability::{ACCEPT_LOSS_ON_CRASH, CONVERSION, CONVERSION_RUNNING};
pub(crate) use durability::{CONVERSION_FINISHED, DURABILITY_KEY, resolve_durability};
pub use setting::{Compression, Durability, Setting};
pub(crate) use stored::{
    ACCESS_GENERATION_KEY, PROMPT_RETENTION_KEY, TopicFieldOptions, check_value_widths,
};
pub use stored::{KEEP_UNREAD, OptionsMap, RETENTION_MODE, STRICT, StoredOption, TopicSettings};

use biplane_wire::{ErrorCode, Options, TlvBuilder, TlvField, TlvKind};

use durability::accepts_loss;
use setting::DEFAULTS;
use stored::{FIXED, GATHERED, PRIMARIES_KEY, RESIZE_POLICY_KEY, SPREAD};

/// The largest segment size in bytes, which is also the default.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Smallest segment, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Segments are a multiple of this many bytes.
const SEGMENT_ALIGNMENT: u64 = 512;
/// Most bytes that preallocation may reserve for a new topic.
const PREALLOCATED_BYTES_MAX: u64 = 64 << 30;
/// Most partitions in one request.
pub const REQUEST_PARTITIONS_MAX: u32 = 1_000;

/// Keys of the catalogue that an update may carry.
const UPDATABLE: [&str; 4] = [
    "compression_algorithm",
    DURABILITY_KEY,
    "max_topic_size",
    "message_expiry",
];

/// Refuses every key, for streams and users, which accept no options.
pub(crate) fn check_empty(options: &Options<'_>) -> Result<(), ErrorCode> {
    if options.is_empty() {
        Ok(())
    } else {
        Err(ErrorCode::UnsupportedOptionKey)
    }
}

/// Checks the options of a new topic against the catalogue, and returns them parsed. `roll_bytes`
/// is the least size at which the cluster can roll a segment before it is full. Retention deletes
/// only whole segments, so the topic's size limit must reach either that or the segment size.
///
/// # Errors
///
/// `UnsupportedOptionKey`, `InvalidOptionValue`, `TooManyPartitions` or `InvalidTopicSize`. The
/// first failing check decides, in the order of chapter 05, section 3.2.
pub(crate) fn check_create(
    options: &Options<'_>,
    partitions: u32,
    roll_bytes: u64,
) -> Result<BTreeMap<&'static str, Setting>, ErrorCode> {
    let mut settings = BTreeMap::new();
    for (key, value) in options.iter() {
        // Four keys outside the catalogue are also accepted.
        match (key, value.as_str()) {
            (RETENTION_MODE, _) => check_retention_mode(&value)?,
            (ACCEPT_LOSS_ON_CRASH, _) => {
                accepts_loss(options).ok_or(ErrorCode::InvalidOptionValue)?;
            }
            (PRIMARIES_KEY, Some(GATHERED | SPREAD)) | (RESIZE_POLICY_KEY, Some(FIXED)) => {}
            (PRIMARIES_KEY, _) => return Err(ErrorCode::InvalidOptionValue),
            _ => {
                let setting = parse_known(key, &value)?;
                settings.insert(setting.key(), setting);
            }
        }
    }
    let segment_size = match settings.get("segment_size") {
        Some(Setting::SegmentSize(size)) if *size != 0 => Some(*size),
        _ => None,
    };
    if segment_size.is_some_and(|size| !is_segment_size(size)) {
        return Err(ErrorCode::InvalidOptionValue);
    }
    let segment_size = segment_size.unwrap_or(SEGMENT_BYTES_MAX);
    let preallocate = settings.get("preallocate_segments") == Some(&Setting::Preallocate(true));
    let reserved = segment_size.saturating_mul(u64::from(partitions));
    if preallocate && reserved > PREALLOCATED_BYTES_MAX {
        return Err(ErrorCode::InvalidOptionValue);
    }
    if partitions > REQUEST_PARTITIONS_MAX {
        return Err(ErrorCode::TooManyPartitions);
    }
    check_topic_size(settings.get("max_topic_size"), segment_size.min(roll_bytes))?;
    Ok(settings)
}

/// Checks the options of an update. `segment_size` is the least size at which the topic can roll a
/// segment.
///
/// # Errors
///
/// `UnsupportedOptionKey`, `InvalidOptionValue` or `InvalidTopicSize`.
pub(crate) fn check_update(options: &Options<'_>, segment_size: u64) -> Result<(), ErrorCode> {
    let mut limit = None;
    for (key, value) in options.iter() {
        if key == RETENTION_MODE {
            check_retention_mode(&value)?;
            continue;
        }
        if !UPDATABLE.contains(&key) {
            return Err(ErrorCode::UnsupportedOptionKey);
        }
        let setting = parse_known(key, &value)?;
        if matches!(setting, Setting::MaxTopicSize(_)) {
            limit = Some(setting);
        }
    }
    check_topic_size(limit.as_ref(), segment_size)
}

fn check_retention_mode(value: &TlvField<'_>) -> Result<(), ErrorCode> {
    match value.as_str() {
        Some(KEEP_UNREAD | STRICT) => Ok(()),
        _ => Err(ErrorCode::InvalidOptionValue),
    }
}

/// Refuses a size limit below one segment, because retention deletes only whole segments.
fn check_topic_size(limit: Option<&Setting>, segment_size: u64) -> Result<(), ErrorCode> {
    match limit {
        Some(Setting::MaxTopicSize(size)) if *size != 0 && *size < segment_size => {
            Err(ErrorCode::InvalidTopicSize)
        }
        _ => Ok(()),
    }
}

fn is_segment_size(size: u64) -> bool {
    (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&size)
        && size.is_multiple_of(SEGMENT_ALIGNMENT)
}

/// Parses an entry whose key must be in the catalogue.
fn parse_known(key: &str, value: &TlvField<'_>) -> Result<Setting, ErrorCode> {
    match Setting::parse(key, value) {
        None => Err(ErrorCode::UnsupportedOptionKey),
        Some(None) => Err(ErrorCode::InvalidOptionValue),
        Some(Some(setting)) => Ok(setting),
    }
}

/// Encodes the explicit and the derived block, with each value in the one encoding that is
/// replicated (its *canonical form*). A value of 0 that asks for the default is dropped from the
/// explicit block, and the derived block has the default of every key that is not explicit. Keys
/// outside the catalogue are stored only if they were `sent`.
pub(crate) fn canonical_blocks(
    settings: &BTreeMap<&'static str, Setting>,
    sent: &Options<'_>,
) -> (Vec<u8>, Vec<u8>) {
    let mut explicit = TlvBuilder::new();
    let mut derived = TlvBuilder::new();
    for default in DEFAULTS {
        match settings.get(default.key()) {
            Some(setting) if !setting.asks_for_default() => setting.encode(&mut explicit),
            _ => default.encode(&mut derived),
        }
    }
    for key in [RESIZE_POLICY_KEY, PRIMARIES_KEY, RETENTION_MODE] {
        if let Some(value) = sent.get(key) {
            explicit.option(key, value.kind, value.data);
        }
    }
    if let Some(accepts) = accepts_loss(sent) {
        explicit.option(ACCEPT_LOSS_ON_CRASH, TlvKind::BOOL, &[u8::from(accepts)]);
    }
    (explicit.into_bytes(), derived.into_bytes())
}

/// The description of one option, as `DescribeOptions` returns it to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionDescription {
    /// Key.
    pub key: &'static str,
    /// Kind of the value in canonical form.
    pub kind: TlvKind,
    /// Default in canonical form.
    pub default: Vec<u8>,
    /// A sentence that explains the option.
    pub description: &'static str,
}

/// The catalogue of topic options, in the order in which it is described to clients.
pub fn describe_topic_options() -> Vec<OptionDescription> {
    describe_topic_options_with(Durability::Persisted)
}

/// Like [`describe_topic_options`], for a host whose new topics have `default_durability`.
pub fn describe_topic_options_with(default_durability: Durability) -> Vec<OptionDescription> {
    let described = DESCRIPTIONS.iter().filter_map(|(key, description)| {
        let default = match DEFAULTS.iter().find(|default| default.key() == *key)? {
            Setting::Durability(_) => Setting::Durability(default_durability),
            default => *default,
        };
        let (kind, value) = default.canonical();
        Some(OptionDescription {
            key,
            kind,
            default: value,
            description,
        })
    });
    let opt_out = OptionDescription {
        key: ACCEPT_LOSS_ON_CRASH,
        kind: TlvKind::BOOL,
        default: vec![0],
        description: "Whether the topic may be replicated, which can lose acknowledged messages \
                      in a crash: true or false.",
    };
    described.chain([opt_out]).collect()
}

/// Keys in the order of the description, with their texts.
const DESCRIPTIONS: [(&str, &str); 9] = [
    (
        "compression_algorithm",
        "Has no effect: none or gzip. The node setting partition.compress compresses messages.",
    ),
    (
        "message_expiry",
        "Age in microseconds at which messages may be deleted.",
    ),
    (
        "max_topic_size",
        "Size in bytes at which the oldest segments may be deleted.",
    ),
    (
        "segment_size",
        "Size in bytes at which a segment is closed and a new one begun.",
    ),
    (
        "durability",
        "When a write counts as done: replicated, or persisted by a quorum. Where the default is \
         persisted, replicated also needs accept_loss_on_crash.",
    ),
    (
        "consumer_offset_durability",
        "When a stored consumer offset counts as done: replicated, or persisted by a quorum.",
    ),
    (
        "messages_required_to_save",
        "Messages after which the journal is written out.",
    ),
    (
        "size_of_messages_required_to_save",
        "Bytes after which the journal is written out.",
    ),
    (
        "preallocate_segments",
        "Whether segments reserve their space when they are begun.",
    ),
];
