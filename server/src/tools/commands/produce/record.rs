//! A line of `consume --json`, read back as a message.

use std::fmt;

use biplane_wire::USER_HEADERS_SIZE_MAX;
use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Number, Value};

use crate::driver::messages::headers::{self, decoded};
use crate::driver::messages::keys::{self, KeyField};

/// The fields that the cluster assigns. They are expected in the output of `consume`, which has
/// both, and so need no warning there.
const ASSIGNED: [&str; 2] = ["offset", "timestamp"];
/// Up to this value, a double holds every integer.
const DOUBLE_INTEGER_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

#[derive(Default)]
struct Line {
    partition: Option<Number>,
    id: Option<String>,
    origin_timestamp: Option<Number>,
    key: Option<Value>,
    headers: Option<Value>,
    headers_base64: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
    /// The names of all other fields.
    ignored: Vec<String>,
}

impl<'de> Deserialize<'de> for Line {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

/// A derived implementation could name the other fields only by buffering their values.
impl<'de> Visitor<'de> for Line {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            let fields = &mut fields;
            match name.as_str() {
                "partition" => read_once(&mut self.partition, &name, fields)?,
                "id" => read_once(&mut self.id, &name, fields)?,
                "origin_timestamp" => read_once(&mut self.origin_timestamp, &name, fields)?,
                "key" => read_once(&mut self.key, &name, fields)?,
                "headers" => read_once(&mut self.headers, &name, fields)?,
                "headers_base64" => read_once(&mut self.headers_base64, &name, fields)?,
                "payload" => read_once(&mut self.payload, &name, fields)?,
                "payload_base64" => read_once(&mut self.payload_base64, &name, fields)?,
                _ => {
                    fields.next_value::<IgnoredAny>()?;
                    self.ignored.push(name);
                }
            }
        }
        let has = |field: &&str| self.ignored.iter().any(|name| name == field);
        if ASSIGNED.iter().all(has) {
            self.ignored.retain(|name| !ASSIGNED.contains(&&**name));
        }
        Ok(self)
    }
}

fn read_once<'de, T: Deserialize<'de>, A: MapAccess<'de>>(
    field: &mut Option<T>,
    name: &str,
    fields: &mut A,
) -> Result<(), A::Error> {
    if field.is_some() {
        return Err(A::Error::custom(format!("duplicate field `{name}`")));
    }
    *field = fields.next_value()?;
    Ok(())
}

pub(super) struct Record {
    pub(super) partition: Option<u32>,
    pub(super) id: Option<u128>,
    pub(super) origin_timestamp: Option<u64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
    /// The names of the line's fields that the message does not keep.
    pub(super) ignored: Vec<String>,
}

impl Record {
    /// The longest line for a payload of this size: JSON writes a byte as six at most, and
    /// headers may come in base64 too.
    pub(super) fn line_max(payload_max: usize) -> usize {
        6 * payload_max + 8 * USER_HEADERS_SIZE_MAX
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        if text.trim_ascii_start().starts_with(b"[") {
            return Err("it begins an array; `jq -c '.[]'` writes one object a line".into());
        }
        let line: Line = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let payload = match (line.payload, line.payload_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(text)) => decoded(&text)?,
            _ => return Err("it needs either payload or payload_base64".into()),
        };
        if payload.is_empty() {
            return Err("its payload is empty".into());
        }
        let mut headers = line.headers.unwrap_or_default();
        correct_floats(&mut headers, text).map_err(|error| error.to_string())?;
        let headers = headers::from_json(&headers, line.headers_base64.as_deref())?;
        if headers.len() > USER_HEADERS_SIZE_MAX {
            return Err(format!("its headers exceed {USER_HEADERS_SIZE_MAX} bytes"));
        }
        let id = line.id.map(|text| text.parse()).transpose();
        Ok(Self {
            key: line.key.map(|key| key_bytes(&key, text)).transpose()?,
            partition: integer(line.partition, "partition", text)?,
            id: id.map_err(|_| "its id is no number")?,
            origin_timestamp: integer(line.origin_timestamp, "origin_timestamp", text)?,
            headers,
            payload,
            ignored: line.ignored,
        })
    }
}

/// A number keeps the digits that `line` has.
fn key_bytes(key: &Value, line: &[u8]) -> Result<Vec<u8>, String> {
    let bytes = match key["base64"].as_str() {
        Some(text) => decoded(text).ok(),
        None => "/key".parse::<KeyField>()?.find(line).map(Into::into),
    };
    let usable = bytes.filter(|key| keys::is_usable(key));
    usable.ok_or("its key is no string or number of 1 to 255 bytes".into())
}

/// Reads the field `name` of `line`. A tool that keeps numbers as doubles may write 2 as 2.0.
fn integer<T: TryFrom<u64>>(
    number: Option<Number>,
    name: &str,
    line: &[u8],
) -> Result<Option<T>, String> {
    let Some(number) = number else {
        return Ok(None);
    };
    let from_double = || {
        let quoted: Value = serde_json::from_slice(&with_quoted_numbers(line)).ok()?;
        let double = exact_float(&quoted[name])?;
        let is_integer = double.fract() == 0.0 && (0.0..=DOUBLE_INTEGER_MAX).contains(&double);
        is_integer.then_some(double as u64)
    };
    let integer = number.as_u64().or_else(from_double);
    match integer.map(T::try_from) {
        Some(Ok(integer)) => Ok(Some(integer)),
        _ => Err(format!("its {name} cannot be {number}")),
    }
}

/// The JSON parser can miss a float by its last bit, so the standard library reads the digits.
fn exact_float(quoted: &Value) -> Option<f64> {
    quoted.as_str()?.parse().ok()
}

fn correct_floats(headers: &mut Value, line: &[u8]) -> serde_json::Result<()> {
    let pairs = headers.as_object_mut().into_iter().flatten();
    let floats: Vec<_> = pairs.filter(|(_, value)| value.is_f64()).collect();
    if floats.is_empty() {
        return Ok(());
    }
    let quoted: Value = serde_json::from_slice(&with_quoted_numbers(line))?;
    for (key, value) in floats {
        if let Some(exact) = exact_float(&quoted["headers"][key]) {
            *value = exact.into();
        }
    }
    Ok(())
}

/// Turns each number within a valid JSON object into a string.
fn with_quoted_numbers(json: &[u8]) -> Vec<u8> {
    #[derive(Clone, Copy, PartialEq)]
    enum Within {
        Structure,
        Number,
        Text,
        Escape,
    }
    let mut quoted = Vec::with_capacity(json.len());
    let mut within = Within::Structure;
    for &byte in json {
        let next = match (within, byte) {
            (Within::Text, b'\\') => Within::Escape,
            (Within::Text, b'"') => Within::Structure,
            (Within::Text | Within::Escape, _) | (_, b'"') => Within::Text,
            (_, b'-' | b'0'..=b'9') | (Within::Number, b'+' | b'.' | b'e' | b'E') => Within::Number,
            _ => Within::Structure,
        };
        if (within == Within::Number) != (next == Within::Number) {
            quoted.push(b'"');
        }
        quoted.push(byte);
        within = next;
    }
    quoted
}
