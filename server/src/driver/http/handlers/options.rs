//! Collects the options in a request body into a TLV block for the core, and explains a refusal.
//! Only the core decides which options are valid, and it returns just an error code.

use std::collections::BTreeMap;
use std::fmt;

use biplane_metadata_plane::options::{
    ACCEPT_LOSS_ON_CRASH, Durability, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, Setting,
};
use biplane_wire::request::OptionScope;
use biplane_wire::v12::status::{OPTION_NOT_RESETTABLE, OPTION_NOT_UPDATABLE, READ_ONLY_OPTION};
use biplane_wire::{Codec as _, ErrorCode, Name, TlvBuilder, TlvField, TlvKind};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::core::options::{
    DURABILITY, KEEP_UNREAD, READ_ONLY, RESETTABLE, RESIZE, RETENTION_MODE, STRICT, UPDATABLE,
    catalog, flags,
};
use crate::driver::http::answer::{Answer, error_id};
use crate::driver::http::call::Call;
use crate::driver::http::mismatch::shown_key;

pub(super) const EXPIRY: &str = "message_expiry";
pub(super) const SIZE_LIMIT: &str = "max_topic_size";
pub(super) const COMPRESSION: &str = "compression_algorithm";
/// An option of protocol 0.12 that is not served. To ignore it would store plain text.
pub(super) const ENCRYPTION_KEY: &str = "encryption_key";
/// Members of a topic's creation that are not read as misplaced options: those that it has, and
/// the factor, which older clients send with any value.
const TOPIC_MEMBERS: [&str; 5] = [
    "name",
    COMPRESSION,
    EXPIRY,
    SIZE_LIMIT,
    "replication_factor",
];
/// Keys of the catalog that a creation takes only beside `options`.
const RECORD_FIELDS: [&str; 3] = ["name", "username", "status"];

const UNKNOWN_KEY: u32 = ErrorCode::UnsupportedOptionKey.as_u32();
const BAD_VALUE: u32 = ErrorCode::InvalidOptionValue.as_u32();

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string, a whole number, true or false"
)]
pub(super) enum OptionValue {
    Text(String),
    Number(u64),
    Truth(bool),
}

impl OptionValue {
    fn encode(&self, key: &str) -> (TlvKind, Vec<u8>) {
        let is_u64 = || {
            let known = catalog(OptionScope::Topic);
            let mut known = known.iter();
            known.any(|option| option.key == key && option.kind == TlvKind::U64)
        };
        match self {
            Self::Number(number) if is_u64() => (TlvKind::U64, number.encode()),
            Self::Number(number) => (TlvKind::STRING, number.to_string().into()),
            Self::Truth(truth) => (TlvKind::BOOL, truth.encode()),
            Self::Text(text) => (TlvKind::STRING, text.as_str().into()),
        }
    }

    /// Whether the option `key` can have this value, whatever the others are.
    pub(super) fn suits(&self, key: &str) -> bool {
        let (kind, data) = self.encode(key);
        let field = TlvField { kind, data: &data };
        match (Setting::parse(key, &field), key) {
            (Some(Some(Setting::SegmentSize(size @ 1..))), _) => {
                (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&size) && size.is_multiple_of(512)
            }
            (Some(setting), _) => setting.is_some(),
            (None, "primaries") => matches!(field.as_str(), Some("gathered" | "spread")),
            (None, "partition_resize_policy") => {
                matches!(field.as_str(), Some("mutable" | "fixed"))
            }
            (None, RETENTION_MODE) => matches!(field.as_str(), Some(KEEP_UNREAD | STRICT)),
            (None, ACCEPT_LOSS_ON_CRASH) => {
                field.as_bool().is_some() || matches!(field.as_str(), Some("true" | "false"))
            }
            (None, "replication_factor") => field.as_str().is_some_and(is_number),
            (None, _) => true,
        }
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

/// What a value of the option must be.
pub(super) fn values_of(key: &str) -> &'static str {
    match key {
        COMPRESSION => "`none` or `gzip`",
        EXPIRY => "microseconds, a duration like `7d`, or `unlimited`",
        SIZE_LIMIT => "bytes, a size like `10GB`, or `unlimited`",
        "segment_size" => "a multiple of 512 bytes from 1 MiB to 1 GiB, like `128MiB`",
        "durability" | "consumer_offset_durability" => "`replicated` or `persisted`",
        ACCEPT_LOSS_ON_CRASH => "true or false",
        "messages_required_to_save" => "a whole number from 1 to 16777216",
        "size_of_messages_required_to_save" => "bytes, or a size like `1MiB`, up to 1 GiB",
        "preallocate_segments" => "true or false, and false if it would reserve more than 64 GiB",
        "primaries" => "`gathered` or `spread`",
        "partition_resize_policy" => "`mutable`, or `fixed` once all nodes have feature level 3",
        RETENTION_MODE => "`keep-unread`, or `strict` once all nodes have feature level 5",
        "replication_factor" => "from 1 to the number of nodes",
        _ => "a string of 1 to 255 bytes",
    }
}

/// Why an update to this durability can be refused.
fn conversion_rule(wanted: Durability) -> &'static str {
    match wanted {
        Durability::Persisted => {
            "can become `persisted` only at feature level 6, and while no node runs Apache Iggy or \
             an older release; see `biplane status`"
        }
        Durability::Replicated => {
            "cannot become `replicated` once the topic is persisted or converting; create a \
             replicated topic, and fill it with `biplane topic copy`"
        }
    }
}

fn bad_value(answer: Answer, key: &str) -> Answer {
    answer.about(&shown_key(key), &format!("must be {}", values_of(key)))
}

/// The keys of a scope that have a property, in words.
fn keys_that(scope: OptionScope, is_wanted: impl Fn(&str) -> bool) -> String {
    let keys = catalog(scope).into_iter().map(|option| option.key);
    let keys: Vec<_> = keys.filter(|key| is_wanted(key)).collect();
    if keys.is_empty() {
        "none".to_owned()
    } else {
        keys.join(", ")
    }
}

/// What the options of a request are for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    Creation,
    /// An update of protocol 0.11.
    Update,
    /// An update of protocol 0.12, with the keys that it resets.
    Patch(&'a [String]),
}

/// Options by key.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(super) struct OptionValues(pub(super) BTreeMap<String, OptionValue>);

impl OptionValues {
    /// Adds the options that appear beside `options` in a topic's creation, unless it has them too.
    pub(super) fn adopt_misplaced(&mut self, call: &Call) -> Result<(), Answer> {
        let Misplaced(misplaced) = call.json()?;
        for (key, value) in misplaced {
            self.0.entry(key).or_insert(value);
        }
        Ok(())
    }

    /// The options as the client protocol has them.
    pub(super) fn block(&self) -> Result<TlvBuilder, Answer> {
        let mut block = TlvBuilder::new();
        for (key, value) in &self.0 {
            if Name::new(key).is_err() {
                let refusal = Answer::error(ErrorCode::UnsupportedOptionKey);
                return Err(refusal.about("options", "must have keys of 1 to 255 bytes"));
            }
            if matches!(value, OptionValue::Text(text) if Name::new(text).is_err()) {
                return Err(bad_value(Answer::error(ErrorCode::InvalidOptionValue), key));
            }
            let (kind, data) = value.encode(key);
            block.option(key, kind, &data);
        }
        Ok(block)
    }

    /// Adds to the node's refusal of these options which one is wrong, and what would be right.
    pub(super) fn explain(
        &self,
        scope: OptionScope,
        purpose: Purpose<'_>,
        refusal: Answer,
    ) -> Answer {
        let number = error_id(&refusal.body).and_then(|id| u32::try_from(id).ok());
        let found = match number {
            Some(BAD_VALUE) => self.wrong_value(purpose),
            Some(number) => self.wrong_key(scope, purpose, number),
            None => None,
        };
        match found {
            Some((key, rule)) => refusal.about(&shown_key(key), &rule),
            None => refusal,
        }
    }

    fn wrong_value(&self, purpose: Purpose<'_>) -> Option<(&str, String)> {
        let keys = || self.0.keys().map(String::as_str);
        let misplaced = keys().find(|key| RECORD_FIELDS.contains(key));
        if let (Purpose::Creation, Some(key)) = (purpose, misplaced) {
            return Some((key, "must stand beside `options`".to_owned()));
        }
        if let Some(key) = keys().find(|key| !self.0[*key].suits(key)) {
            return Some((key, format!("must be {}", values_of(key))));
        }
        // Only these can be refused for the sake of the feature level, or of other values.
        let has =
            |key, value| matches!(self.0.get(key), Some(OptionValue::Text(it)) if it == value);
        let preallocation = "preallocate_segments";
        let suspects = [
            has(RESIZE, "fixed").then_some(RESIZE),
            has(RETENTION_MODE, STRICT).then_some(RETENTION_MODE),
            self.0.contains_key(preallocation).then_some(preallocation),
        ];
        let suspects = suspects.into_iter().flatten();
        let suspects = suspects.map(|key| (key, format!("must be {}", values_of(key))));
        let conversion = match (purpose, self.0.get(DURABILITY)) {
            (Purpose::Update | Purpose::Patch(_), Some(OptionValue::Text(value))) => {
                Durability::from_name(value).map(|it| (DURABILITY, conversion_rule(it).to_owned()))
            }
            _ => None,
        };
        let mut suspects = suspects.chain(conversion);
        let (first, rule) = suspects.next()?;
        let mut rules = vec![rule];
        rules.extend(suspects.map(|(key, rule)| format!("`{key}` {rule}")));
        Some((first, rules.join("; ")))
    }

    fn wrong_key<'a>(
        &'a self,
        scope: OptionScope,
        purpose: Purpose<'a>,
        number: u32,
    ) -> Option<(&'a str, String)> {
        let reset = match purpose {
            Purpose::Patch(reset) => reset,
            Purpose::Creation | Purpose::Update => &[],
        };
        let mut keys = self.0.keys().chain(reset).map(String::as_str);
        let may_set = |key: &str| match purpose {
            Purpose::Creation => flags(key) != READ_ONLY && !RECORD_FIELDS.contains(&key),
            Purpose::Update => {
                [COMPRESSION, EXPIRY, SIZE_LIMIT, DURABILITY, RETENTION_MODE].contains(&key)
            }
            Purpose::Patch(_) => flags(key) & UPDATABLE != 0,
        };
        let may_reset = |key: &str| flags(key) & RESETTABLE != 0;
        let known = catalog(scope);
        let is_known = |key: &str| known.iter().any(|option| option.key == key);
        let (key, fault) = match number {
            UNKNOWN_KEY => match keys.clone().find(|key| !is_known(key)) {
                Some(key) => (key, "is unknown"),
                None => (keys.find(|key| !may_set(key))?, "cannot be set here"),
            },
            READ_ONLY_OPTION => (keys.find(|key| flags(key) == READ_ONLY)?, "is read-only"),
            OPTION_NOT_UPDATABLE => (keys.find(|key| !may_set(key))?, "is fixed at creation"),
            OPTION_NOT_RESETTABLE => {
                let key = reset.iter().find(|key| !may_reset(key))?;
                let allowed = keys_that(scope, may_reset);
                return Some((key, format!("has no default; `reset` takes: {allowed}")));
            }
            _ => return None,
        };
        let allowed = keys_that(scope, may_set);
        Some((key, format!("{fault}; options of this request: {allowed}")))
    }
}

/// The options among the members of a topic's creation. Unknown members are ignored, as everywhere.
#[derive(Default)]
struct Misplaced(BTreeMap<String, OptionValue>);

impl<'de> Deserialize<'de> for Misplaced {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Misplaced {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        let known = catalog(OptionScope::Topic);
        while let Some(key) = members.next_key::<String>()? {
            let is_option = known.iter().any(|option| option.key == key);
            if !is_option || TOPIC_MEMBERS.contains(&key.as_str()) {
                members.next_value::<IgnoredAny>()?;
            } else if let Some(value) = members.next_value()? {
                self.0.insert(key, value);
            }
        }
        Ok(self)
    }
}
