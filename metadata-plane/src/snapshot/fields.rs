//! Serializes the fields of a metadata snapshot for which serde's default encoding differs from
//! Apache Iggy's format: 128-bit numbers, byte strings, and the options of a stream, topic or user.
//! Both servers must be able to read each other's snapshots.

use std::fmt;

use base64ct::{Base64, Encoding as _};
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::options::{OptionsMap, StoredOption};
use biplane_wire::TlvKind;

/// A 128-bit number, written as 16 big-endian bytes. Plain integers are accepted when reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BigEndianU128(pub(super) u128);

impl Serialize for BigEndianU128 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.to_be_bytes())
    }
}

struct BigEndianU128Visitor;

impl Visitor<'_> for BigEndianU128Visitor {
    type Value = BigEndianU128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("16 bytes or an integer")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<BigEndianU128, E> {
        let bytes =
            <[u8; 16]>::try_from(bytes).map_err(|_| E::invalid_length(bytes.len(), &self))?;
        Ok(BigEndianU128(u128::from_be_bytes(bytes)))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<BigEndianU128, E> {
        Ok(BigEndianU128(value.into()))
    }
}

impl<'de> Deserialize<'de> for BigEndianU128 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BigEndianU128Visitor)
    }
}

/// A byte string, which serde would otherwise write as an array of numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bytes(pub(super) Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

struct BytesVisitor;

impl Visitor<'_> for BytesVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(Bytes(bytes.to_vec()))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(BytesVisitor)
    }
}

/// A field that is ignored when read, and written as an empty array.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Skipped;

impl Serialize for Skipped {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(std::iter::empty::<u8>())
    }
}

impl<'de> Deserialize<'de> for Skipped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}

/// The names of the kinds (data types) that a value in a TLV block can have, from kind 1 on.
const KIND_NAMES: [&str; 15] = [
    "raw", "string", "bool", "int8", "int16", "int32", "int64", "int128", "uint8", "uint16",
    "uint32", "uint64", "uint128", "float32", "float64",
];

fn kind_name(kind: TlvKind) -> Option<&'static str> {
    KIND_NAMES.get(usize::from(kind.0).checked_sub(1)?).copied()
}

fn kind_of(name: &str) -> Option<TlvKind> {
    let at = KIND_NAMES.iter().position(|known| *known == name)?;
    u8::try_from(at + 1).ok().map(TlvKind)
}

/// The options of a stream, topic or user, written as a map from `[kind, key]` to `[[kind, value],
/// explicit]`. Keys and values are in base64. `explicit` says that a client set the option, and not
/// the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OptionsRecord(pub(super) OptionsMap);

impl Serialize for OptionsRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.entries().iter().map(|(key, option)| {
            // Unknown kinds are never stored.
            let kind = kind_name(option.kind).unwrap_or("raw");
            let key = ("string", Base64::encode_string(key.as_bytes()));
            (
                key,
                (
                    (kind, Base64::encode_string(&option.value)),
                    option.explicit,
                ),
            )
        }))
    }
}

struct OptionsVisitor;

impl<'de> Visitor<'de> for OptionsVisitor {
    type Value = OptionsRecord;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of options")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<OptionsRecord, A::Error> {
        type Text = (String, String);
        let mut options = OptionsMap::default();
        while let Some((key, value)) = map.next_entry::<Text, (Text, bool)>()? {
            let bad = || A::Error::custom("an option does not decode");
            let ((value_kind, value), explicit) = value;
            if key.0 != "string" {
                return Err(bad());
            }
            let key = Base64::decode_vec(&key.1)
                .ok()
                .and_then(|key| String::from_utf8(key).ok());
            let key = key
                .filter(|key| (1..=255).contains(&key.len()))
                .ok_or_else(bad)?;
            let kind = kind_of(&value_kind).ok_or_else(bad)?;
            let value = Base64::decode_vec(&value)
                .ok()
                .filter(|value| (1..=255).contains(&value.len()))
                .ok_or_else(bad)?;
            options.insert(
                key,
                StoredOption {
                    kind,
                    value,
                    explicit,
                },
            );
        }
        Ok(OptionsRecord(options))
    }

    // An empty collection may come as an empty array.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<OptionsRecord, A::Error> {
        match seq.next_element::<IgnoredAny>()? {
            None => Ok(OptionsRecord::default()),
            Some(_) => Err(A::Error::custom("options are a map")),
        }
    }
}

impl<'de> Deserialize<'de> for OptionsRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OptionsVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_written_form_of_base64_is_accepted() {
        const LETTERS: &[u8] = b"AQg/= -";
        for length in 1..=8 {
            // Longer texts differ in their tail, where the padding is.
            let varied = length.min(6);
            for number in 0..LETTERS.len().pow(varied) {
                let letter = |at| LETTERS[number / LETTERS.len().pow(at) % LETTERS.len()];
                let tail = (0..varied).map(letter).map(char::from);
                let text: String = (varied..length).map(|_| 'A').chain(tail).collect();
                if let Ok(bytes) = Base64::decode_vec(&text) {
                    assert_eq!(Base64::encode_string(&bytes), text);
                }
            }
        }
    }
}
