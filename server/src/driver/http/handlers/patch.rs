//! Options in request bodies, and the flat update of protocol 0.12 (chapter 11 section 11).

use std::collections::BTreeMap;
use std::sync::Arc;

use biplane_metadata_plane::options::describe_topic_options;
use biplane_wire::v12::{Resource, UpdateResource};
use biplane_wire::{Codec as _, ErrorCode, TlvBuilder, TlvKind};
use serde::de::{DeserializeOwned, Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{Served, name, options};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller};

/// The options that are members of an update of 0.11 too.
const OLD_MEMBERS: [&str; 3] = ["compression_algorithm", "message_expiry", "max_topic_size"];

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum OptionValue {
    Text(String),
    Number(u64),
    Truth(bool),
}

pub(super) type OptionValues = BTreeMap<String, OptionValue>;

/// Puts options into a block.
pub(super) fn with_options(
    mut block: TlvBuilder,
    options: &OptionValues,
) -> Result<TlvBuilder, Answer> {
    let catalog = describe_topic_options();
    for (key, value) in options {
        name(key, ErrorCode::UnsupportedOptionKey)?;
        let is_u64 = catalog
            .iter()
            .any(|it| it.key == key && it.kind == TlvKind::U64);
        let (kind, data) = match value {
            OptionValue::Number(number) if is_u64 => (TlvKind::U64, number.encode()),
            OptionValue::Number(number) => (TlvKind::STRING, number.to_string().into()),
            OptionValue::Truth(truth) => (TlvKind::BOOL, truth.encode()),
            OptionValue::Text(text) => (
                TlvKind::STRING,
                name(text, ErrorCode::InvalidOptionValue)?.as_str().into(),
            ),
        };
        block.option(key, kind, &data);
    }
    Ok(block)
}

#[derive(Default)]
struct Patch {
    set: OptionValues,
    reset: Vec<String>,
}

impl<'de> Deserialize<'de> for Patch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

/// A derived one would let a repeated key pass.
impl<'de> Visitor<'de> for Patch {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object of options")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(key) = members.next_key::<String>()? {
            if key == "reset" {
                self.reset
                    .extend(members.next_value::<Option<Vec<_>>>()?.unwrap_or_default());
            } else if let Some(value) = members.next_value()?
                && self.set.insert(key, value).is_some()
            {
                return Err(A::Error::custom("a key is repeated"));
            }
        }
        Ok(self)
    }
}

/// The body of an update of 0.11; `None` for a patch. HTTP has no version, so a body that fits
/// both keeps its old meaning, unless that would ignore an option.
pub(super) fn old_update<T: DeserializeOwned>(call: &Call) -> Result<Option<T>, Answer> {
    let mut members: BTreeMap<String, IgnoredAny> = call.json()?;
    members.retain(|key, _| !OLD_MEMBERS.contains(&key.as_str()));
    let catalog = crate::core::options::catalog(biplane_wire::request::OptionScope::Topic, 0);
    let keys = catalog.iter().map(|it| it.key).filter(|key| *key != "name");
    let is_patch = keys
        .chain(["reset", "encryption_key"])
        .any(|key| members.contains_key(key));
    Ok(call.json().ok().filter(|_| !is_patch))
}

impl Web {
    pub(super) async fn patch(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        resource: Resource<'_>,
    ) -> Served {
        let patch: Patch = call.json()?;
        let block = with_options(TlvBuilder::new(), &patch.set)?;
        if patch.reset.len() > u8::MAX.into() {
            return Err(Answer::error(ErrorCode::InvalidCommand));
        }
        let reset = patch
            .reset
            .iter()
            .map(|key| name(key, ErrorCode::UnsupportedOptionKey));
        let update =
            UpdateResource::new(resource, reset.collect::<Result<_, _>>()?, options(&block)?);
        self.write_body(call, caller, Kind::UPDATE, update.encode())
            .await?;
        Ok(Answer::empty(204))
    }
}
