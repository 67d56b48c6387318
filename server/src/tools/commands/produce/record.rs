//! A line of `consume --json`, read back as a message.

use base64ct::{Base64, Encoding as _};
use biplane_wire::{TlvBuilder, TlvField, TlvKind, USER_HEADERS_SIZE_MAX};
use serde::Deserialize;
use serde_json::Value;

const I64: TlvKind = TlvKind(7);
const F64: TlvKind = TlvKind(15);

#[derive(Deserialize)]
struct Line {
    partition: Option<u32>,
    id: Option<String>,
    #[serde(default)]
    headers: Value,
    payload: Option<String>,
    payload_base64: Option<String>,
}

pub(super) struct Record {
    pub(super) partition: Option<u32>,
    pub(super) id: Option<u128>,
    pub(super) headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
}

impl Record {
    /// The longest line for a payload of this size: JSON writes a byte as six at most.
    pub(super) fn line_max(payload_max: usize) -> usize {
        6 * (payload_max + USER_HEADERS_SIZE_MAX)
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let line: Line = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let payload = match (line.payload, line.payload_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(text)) => decoded(&text)?,
            _ => return Err("it needs either payload or payload_base64".into()),
        };
        if payload.is_empty() {
            return Err("its payload is empty".into());
        }
        let headers = headers(&line.headers)?;
        if headers.len() > USER_HEADERS_SIZE_MAX {
            return Err(format!("its headers exceed {USER_HEADERS_SIZE_MAX} bytes"));
        }
        let id = line.id.map(|text| text.parse()).transpose();
        Ok(Self {
            partition: line.partition,
            id: id.map_err(|_| "its id is no number")?,
            headers,
            payload,
        })
    }
}

fn decoded(text: &str) -> Result<Vec<u8>, String> {
    Base64::decode_vec(text).map_err(|error| error.to_string())
}

fn headers(json: &Value) -> Result<Vec<u8>, String> {
    let pairs = match json {
        Value::Null => return Ok(Vec::new()),
        Value::String(encrypted) => return decoded(encrypted),
        Value::Object(pairs) => pairs,
        _ => return Err("its headers are no object".into()),
    };
    let fits = |length| (1..=255).contains(&length);
    let mut block = TlvBuilder::new();
    for (key, value) in pairs {
        let field = typed(value).filter(|(_, data)| fits(key.len()) && fits(data.len()));
        let (kind, data) = field.ok_or("a header needs a key and a value of 1 to 255 bytes")?;
        block.push(TlvField::string(key), TlvField { kind, data: &data });
    }
    Ok(block.into_bytes())
}

/// JSON does not tell how wide a number was, so each gets 64 bits.
fn typed(value: &Value) -> Option<(TlvKind, Vec<u8>)> {
    Some(match value {
        Value::String(text) => (TlvKind::STRING, text.clone().into_bytes()),
        Value::Bool(flag) => (TlvKind::BOOL, vec![u8::from(*flag)]),
        _ if value.is_u64() => (TlvKind::U64, value.as_u64()?.to_le_bytes().into()),
        _ if value.is_i64() => (I64, value.as_i64()?.to_le_bytes().into()),
        Value::Number(number) => (F64, number.as_f64()?.to_le_bytes().into()),
        _ => (TlvKind::RAW, decoded(value["base64"].as_str()?).ok()?),
    })
}
