//! The flat update of protocol 0.12 (chapter 11 section 11), and how it is told from that of 0.11.

use std::collections::BTreeMap;
use std::sync::Arc;

use biplane_wire::request::OptionScope;
use biplane_wire::v12::{Resource, UpdateResource};
use biplane_wire::{Codec as _, ErrorCode, Name};
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::options::{
    COMPRESSION, ENCRYPTION_KEY, EXPIRY, OptionValue, OptionValues, Purpose, SIZE_LIMIT,
};
use super::{Served, options};
use crate::driver::http::Web;
use crate::driver::http::answer::{Answer, error_id};
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller};

/// The options that are members of an update of 0.11 too.
const OLD_MEMBERS: [&str; 3] = [COMPRESSION, EXPIRY, SIZE_LIMIT];
const MALFORMED: u64 = ErrorCode::InvalidCommand.as_u32() as u64;

#[derive(Default)]
struct Patch {
    set: OptionValues,
    reset: Vec<String>,
}

impl Patch {
    fn set_once<E: serde::de::Error>(&mut self, key: String, value: OptionValue) -> Result<(), E> {
        if self.set.0.contains_key(&key) {
            return Err(E::custom(format!("duplicate field `{key}`")));
        }
        self.set.0.insert(key, value);
        Ok(())
    }

    fn explain_malformed(&self, refusal: Answer) -> Answer {
        if self.reset.is_empty() {
            refusal.about("options", "must set or reset something; 0 keeps a value")
        } else {
            refusal.about("reset", "must name each key once, and none that is set")
        }
    }
}

impl<'de> Deserialize<'de> for Patch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

/// A derived implementation would accept duplicate keys.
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
            } else if key == "options" {
                // A 0.11 update has its options in a nested object.
                let nested: Option<OptionValues> = members.next_value()?;
                for (key, value) in nested.unwrap_or_default().0 {
                    self.set_once(key, value)?;
                }
            } else if let Some(value) = members.next_value()? {
                self.set_once(key, value)?;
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
    let catalog = crate::core::options::catalog(OptionScope::Topic);
    let keys = catalog.iter().map(|it| it.key).filter(|key| *key != "name");
    let is_patch = keys
        .chain(["reset", ENCRYPTION_KEY])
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
        let block = patch.set.block()?;
        if patch.reset.len() > u8::MAX.into() {
            let refusal = Answer::error(ErrorCode::InvalidCommand);
            return Err(refusal.about("reset", "must have at most 255 keys"));
        }
        let reset: Result<_, _> = patch.reset.iter().map(|key| Name::new(key)).collect();
        let reset = reset.map_err(|_| {
            let refusal = Answer::error(ErrorCode::UnsupportedOptionKey);
            refusal.about("reset", "must have keys of 1 to 255 bytes")
        })?;
        let scope = match resource {
            Resource::Topic(..) => OptionScope::Topic,
            Resource::Stream(_) => OptionScope::Stream,
            _ => OptionScope::User,
        };
        let update = UpdateResource::new(resource, reset, options(&block)?);
        let written = self.write_body(call, caller, Kind::UPDATE, update.encode());
        match written.await {
            Ok(_) => Ok(Answer::empty(204)),
            Err(refusal) if error_id(&refusal.body) == Some(MALFORMED) => {
                Err(patch.explain_malformed(refusal))
            }
            Err(refusal) => Err(patch
                .set
                .explain(scope, Purpose::Patch(&patch.reset), refusal)),
        }
    }
}
