//! Options as the replicated state stores them, and the typed settings that partitions read from
//! them. The state keeps raw values, so that a replica preserves options that only another release
//! knows.

use std::collections::BTreeMap;

use biplane_wire::{ErrorCode, Options, TlvBuilder, TlvField, TlvKind};

use super::durability::{ACCEPT_LOSS_ON_CRASH, CONVERSION, CONVERSION_RUNNING};
use super::setting::{Compression, DEFAULTS, Durability, Setting, boolean};

/// A key outside Apache Iggy's catalogue. It chooses whether one node leads all partitions of the
/// topic (`gathered`), or the nodes take turns (`spread`). See chapter 12, section 20.
pub(super) const PRIMARIES_KEY: &str = "primaries";
pub(super) const GATHERED: &str = "gathered";
pub(super) const SPREAD: &str = "spread";

/// A key of protocol 0.12. Only the value `fixed`, which forbids changing the partition count, is
/// stored (chapter 12, section 15).
pub(super) const RESIZE_POLICY_KEY: &str = "partition_resize_policy";
pub(super) const FIXED: &str = "fixed";

/// A key outside Apache Iggy's catalogue. It chooses whether retention waits for consumers.
pub const RETENTION_MODE: &str = "retention_mode";
/// The default [`RETENTION_MODE`]: retention keeps the messages above a stored offset.
pub const KEEP_UNREAD: &str = "keep-unread";
/// The [`RETENTION_MODE`] that ignores consumer offsets. A host must refuse it while a replica may
/// run a release without it.
pub const STRICT: &str = "strict";

/// A hidden key outside the catalogue, which clients neither send nor see. It marks a topic with
/// *prompt retention*: its segments also roll by age and by the size limit, before they are full,
/// so that retention can remove them sooner.
pub(crate) const PROMPT_RETENTION_KEY: &str = "prompt_retention";

/// A hidden option of a user: [`User::access_generation`](crate::state::users::User).
pub(crate) const ACCESS_GENERATION_KEY: &str = "access_generation";

/// One stored option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOption {
    /// The type tag of the value, such as string or `u64`.
    pub kind: TlvKind,
    /// Bytes of the value.
    pub value: Vec<u8>,
    /// Whether a client set the option. Otherwise the server filled in a default.
    pub explicit: bool,
}

/// Stored options by key. Keys outside the catalogue are kept: another release may know them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OptionsMap {
    entries: BTreeMap<String, StoredOption>,
}

/// Checks that each value of a known fixed-width kind has that width, which the wire decoder does
/// not check.
///
/// # Errors
///
/// `InvalidOptionValue`.
pub(crate) fn check_value_widths(options: &Options<'_>) -> Result<(), ErrorCode> {
    let readable = options.iter().all(|(_, value)| {
        value
            .kind
            .value_size()
            .is_none_or(|size| size == value.data.len())
    });
    if readable {
        Ok(())
    } else {
        Err(ErrorCode::InvalidOptionValue)
    }
}

impl StoredOption {
    fn field(&self) -> TlvField<'_> {
        TlvField {
            kind: self.kind,
            data: &self.value,
        }
    }
}

impl OptionsMap {
    /// Inserts or replaces the entries of a block that passed `check_value_widths`, as explicit or
    /// as derived ones. Skips values of unknown kinds.
    pub(crate) fn overlay(&mut self, options: &Options<'_>, explicit: bool) {
        for (key, value) in options.iter().filter(|(_, value)| value.kind.is_known()) {
            let stored = StoredOption {
                kind: value.kind,
                value: value.data.to_vec(),
                explicit,
            };
            self.entries.insert(key.to_owned(), stored);
        }
    }

    /// Inserts one entry from a snapshot.
    pub(crate) fn insert(&mut self, key: String, option: StoredOption) {
        self.entries.insert(key, option);
    }

    /// Options by key, ascending.
    pub fn entries(&self) -> &BTreeMap<String, StoredOption> {
        &self.entries
    }

    /// Returns the typed value of a key of the catalogue, or `None` if it is absent or invalid.
    fn setting(&self, key: &str) -> Option<Setting> {
        let stored = self.entries.get(key)?;
        Setting::parse(key, &stored.field()).flatten()
    }

    /// Encodes the explicit or the derived entries that clients may see, ascending by key.
    pub fn block(&self, explicit: bool) -> Vec<u8> {
        let is_shown = |(key, stored): &(&String, &StoredOption)| match key.as_str() {
            PROMPT_RETENTION_KEY => false,
            CONVERSION => !explicit && self.is_converting(),
            _ => stored.explicit == explicit,
        };
        Self::encode(self.entries.iter().filter(is_shown))
    }

    /// Encodes all entries but a user's hidden one, ascending by key.
    pub(crate) fn block_all(&self) -> Vec<u8> {
        let entries = self.entries.iter();
        Self::encode(entries.filter(|(key, _)| *key != ACCESS_GENERATION_KEY))
    }

    fn encode<'a>(entries: impl Iterator<Item = (&'a String, &'a StoredOption)>) -> Vec<u8> {
        let mut out = TlvBuilder::new();
        for (key, stored) in entries {
            out.option(key, stored.kind, &stored.value);
        }
        out.into_bytes()
    }

    /// The topic's segment size in bytes, or the default if none is stored.
    pub fn segment_size(&self) -> u64 {
        TopicSettings::read(self).segment_size
    }

    /// Whether the nodes take turns in leading the partitions of the topic.
    pub fn spreads_primaries(&self) -> bool {
        let stored = self.entries.get(PRIMARIES_KEY);
        stored.is_some_and(|it| it.value == SPREAD.as_bytes())
    }

    /// Whether the primary refuses to add and delete partitions of the topic.
    pub(crate) fn has_fixed_partitions(&self) -> bool {
        let stored = self.entries.get(RESIZE_POLICY_KEY);
        stored.is_some_and(|policy| policy.value == FIXED.as_bytes())
    }

    /// Whether segments also roll by age and by the size limit. This is false if a release without
    /// prompt retention last set the topic's retention. Such a topic keeps messages until their
    /// segment is full.
    pub fn has_prompt_retention(&self) -> bool {
        self.entries.contains_key(PROMPT_RETENTION_KEY)
    }

    /// Whether retention also deletes messages that a consumer has not read.
    pub fn has_strict_retention(&self) -> bool {
        let stored = self.entries.get(RETENTION_MODE);
        stored.is_some_and(|mode| mode.value == STRICT.as_bytes())
    }

    /// Whether the topic converts from `replicated` to `persisted`, or has done so.
    pub fn has_conversion(&self) -> bool {
        self.entries.contains_key(CONVERSION)
    }

    /// Whether its conversion is unfinished.
    pub fn is_converting(&self) -> bool {
        let stored = self.entries.get(CONVERSION);
        stored.is_some_and(|it| it.value == CONVERSION_RUNNING.as_bytes())
    }

    /// Whether the topic is `replicated`, although nobody is known to have chosen that, and no
    /// conversion has begun.
    pub fn is_replicated_by_default(&self) -> bool {
        let stored = self.entries.get(ACCEPT_LOSS_ON_CRASH);
        self.setting(super::DURABILITY_KEY) != Some(Setting::Durability(Durability::Persisted))
            && !self.has_conversion()
            && stored.and_then(|it| boolean(&it.field())) != Some(true)
    }

    /// Builds the stored options of a new topic, and returns them with the options that are also
    /// fields of the topic.
    ///
    /// Explicit entries override derived ones. Every valid value of a key of the catalogue is
    /// stored in canonical form. Only an explicit durability counts: a derived one is replaced by
    /// `replicated` (chapter 05, section 4.3.1).
    pub(crate) fn for_new_topic(
        explicit: &Options<'_>,
        derived: &Options<'_>,
    ) -> (Self, TopicFieldOptions) {
        let mut map = Self::default();
        map.overlay(derived, false);
        let derived = map.clone();
        map.overlay(explicit, true);
        for default in DEFAULTS {
            let key = default.key();
            let Some(entry) = map.entries.get(key) else {
                continue;
            };
            let own = Setting::parse(key, &entry.field()).flatten();
            let durability = matches!(
                default,
                Setting::Durability(_) | Setting::ConsumerOffsetDurability(_)
            );
            let typed = match own {
                _ if durability && !entry.explicit => Some(default),
                None if durability => Some(default),
                None => derived.setting(key),
                Some(setting) => Some(setting),
            };
            let Some(typed) = typed else {
                continue;
            };
            if let Some(entry) = map.entries.get_mut(key) {
                (entry.kind, entry.value) = typed.canonical();
            }
        }
        let topic_fields = TopicFieldOptions::read(&map);
        (map, topic_fields)
    }
}

/// The options that the metadata's record of a topic also stores as fields of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicFieldOptions {
    pub(crate) compression: Compression,
    pub(crate) message_expiry: u64,
    pub(crate) max_topic_size: u64,
}

impl TopicFieldOptions {
    fn read(map: &OptionsMap) -> Self {
        let mut topic_fields = Self::default();
        topic_fields.overlay(
            map.entries.iter().map(|(key, s)| (key.as_str(), s.field())),
            true,
        );
        topic_fields
    }

    /// Copies the values from `entries`. A zero, which asks for the default, is copied only if
    /// `zeros` is set.
    pub(crate) fn overlay<'a>(
        &mut self,
        entries: impl Iterator<Item = (&'a str, TlvField<'a>)>,
        zeros: bool,
    ) {
        for (key, value) in entries {
            match Setting::parse(key, &value).flatten() {
                Some(setting) if setting.asks_for_default() && !zeros => {}
                Some(Setting::Compression(value)) => self.compression = value,
                Some(Setting::MessageExpiry(value)) => self.message_expiry = value,
                Some(Setting::MaxTopicSize(value)) => self.max_topic_size = value,
                _ => {}
            }
        }
    }
}

/// The options of a topic as its partitions use them, with defaults for those that are not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Compression of stored messages.
    pub compression: Compression,
    /// The age in microseconds at which messages may be deleted; `u64::MAX` means never.
    pub message_expiry: u64,
    /// The topic size in bytes at which old segments may be deleted; `u64::MAX` means unlimited.
    pub max_topic_size: u64,
    /// The size of a segment in bytes.
    pub segment_size: u64,
    /// When a write of messages is acknowledged.
    pub durability: Durability,
    /// When a write of a consumer offset is acknowledged.
    pub consumer_offset_durability: Durability,
    /// The number of messages in memory at which a partition flushes them to its segment.
    pub messages_required_to_save: u32,
    /// The number of bytes in memory at which a partition flushes them to its segment.
    pub size_of_messages_required_to_save: u64,
    /// Whether the disk space of a segment is allocated in advance.
    pub preallocate_segments: bool,
}

impl Default for TopicSettings {
    fn default() -> Self {
        Self::read(&OptionsMap::default())
    }
}

impl TopicSettings {
    /// Reads a stored map; an absent, unreadable or zero entry gives the default of its key.
    pub fn read(map: &OptionsMap) -> Self {
        let mut settings = Self {
            compression: Compression::None,
            message_expiry: u64::MAX,
            max_topic_size: u64::MAX,
            segment_size: 0,
            durability: Durability::Replicated,
            consumer_offset_durability: Durability::Replicated,
            messages_required_to_save: 0,
            size_of_messages_required_to_save: 0,
            preallocate_segments: false,
        };
        for default in DEFAULTS {
            let stored = map.setting(default.key());
            settings.set(stored.filter(|s| !s.asks_for_default()).unwrap_or(default));
        }
        settings
    }

    fn set(&mut self, setting: Setting) {
        match setting {
            Setting::Compression(value) => self.compression = value,
            Setting::ConsumerOffsetDurability(value) => self.consumer_offset_durability = value,
            Setting::Durability(value) => self.durability = value,
            Setting::MaxTopicSize(value) => self.max_topic_size = value,
            Setting::MessageExpiry(value) => self.message_expiry = value,
            Setting::MessagesToSave(value) => self.messages_required_to_save = value,
            Setting::Preallocate(value) => self.preallocate_segments = value,
            Setting::SegmentSize(value) => self.segment_size = value,
            Setting::BytesToSave(value) => self.size_of_messages_required_to_save = value,
        }
    }
}
