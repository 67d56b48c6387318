//! A message's headers as JSON, and back.
//!
//! A JSON object does not keep the widths of numbers, the kinds of keys, or their order, and many
//! tools read every number as a double. Where that could change a block of headers, the block
//! travels beside the object. The object still decides which headers there are, so a script can
//! edit it.

use base64ct::{Base64, Encoding as _};
use biplane_wire::{TlvBlock, TlvBuilder, TlvField, TlvKind};
use serde_json::{Map, Number, Value, json};

const I64: TlvKind = TlvKind(7);
const F64: TlvKind = TlvKind(15);

/// The readable form, and the block in base64 unless that form alone gives it back.
pub(crate) fn to_json(bytes: &[u8]) -> (Value, Option<String>) {
    let Ok(block) = TlvBlock::parse(bytes) else {
        // The producer may have encrypted them.
        return (Base64::encode_string(bytes).into(), None);
    };
    let pairs = object(block);
    // Small numbers change too: one tool writes 20.0 as 20, and another 20 as 20.0.
    let has_number = pairs.values().any(Value::is_number);
    let readable = Value::Object(pairs);
    let is_exact = !has_number && from_json(&readable, None).is_ok_and(|rebuilt| rebuilt == bytes);
    (readable, (!is_exact).then(|| Base64::encode_string(bytes)))
}

/// The reverse of [`to_json`].
pub(crate) fn from_json(readable: &Value, original: Option<&str>) -> Result<Vec<u8>, String> {
    let wanted = match readable {
        Value::Null => return Ok(Vec::new()),
        Value::String(encrypted) => return decoded(encrypted),
        Value::Object(pairs) => pairs,
        _ => return Err("its headers are no object".into()),
    };
    let malformed = "its headers_base64 is no block of headers";
    let original = decoded(original.unwrap_or_default()).or(Err(malformed))?;
    let original = TlvBlock::parse(&original).or(Err(malformed))?;
    let mut unedited = object(original);
    unedited.retain(|key, shown| wanted.get(key).is_some_and(|given| is_same(shown, given)));
    let mut block = TlvBuilder::new();
    for (key, value) in original.pairs() {
        if unedited.contains_key(&name(key)) {
            block.push(key, value);
        }
    }
    let fits = |length| (1..=255).contains(&length);
    for (key, value) in wanted
        .iter()
        .filter(|(key, _)| !unedited.contains_key(*key))
    {
        let field = typed(value).filter(|(_, data)| fits(key.len()) && fits(data.len()));
        let (kind, data) = field.ok_or("a header needs a key and a value of 1 to 255 bytes")?;
        block.push(TlvField::string(key), TlvField { kind, data: &data });
    }
    Ok(block.into_bytes())
}

pub(crate) fn decoded(text: &str) -> Result<Vec<u8>, String> {
    Base64::decode_vec(text).map_err(|error| error.to_string())
}

/// Whether `given` is `shown`, or what a tool writes after it has read `shown` as a double.
fn is_same(shown: &Value, given: &Value) -> bool {
    if shown == given {
        return true;
    }
    let Some(double) = shown.as_f64().filter(|it| given.as_f64() == Some(*it)) else {
        return false;
    };
    match given.as_number().and_then(Number::as_i128) {
        // Many integers share a double, and an exact tool may have changed one into another.
        Some(integer) if !shown.is_f64() => is_rounded_from(integer, double as i128),
        _ => true,
    }
}

/// Whether `rounded` is `exact` with any number of its last digits rounded to zeros.
fn is_rounded_from(rounded: i128, exact: i128) -> bool {
    let mut units = (0..=u64::MAX.ilog10()).map(|zeros| 10_i128.pow(zeros));
    units.any(|unit| rounded % unit == 0 && (rounded - exact).abs() < unit)
}

fn object(block: TlvBlock<'_>) -> Map<String, Value> {
    let pairs = block.pairs().map(|(key, value)| (name(key), field(value)));
    pairs.collect()
}

fn name(key: TlvField<'_>) -> String {
    match field(key) {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// A header's key or value.
fn field(field: TlvField<'_>) -> Value {
    let data = field.data;
    let wide = |fill: u8| {
        let mut bytes = [fill; 8];
        bytes[..data.len()].copy_from_slice(data);
        bytes
    };
    let typed = match (field.kind.0, field.kind.value_size() == Some(data.len())) {
        (2, _) => field.as_str().map(Value::from),
        (3, true) => Some(json!(data[0] != 0)),
        (4..=7, true) => {
            let fill = if data[data.len() - 1] < 0x80 { 0 } else { 0xff };
            Some(json!(i64::from_le_bytes(wide(fill))))
        }
        (8, _) => data
            .try_into()
            .ok()
            .map(|bytes| json!(i128::from_le_bytes(bytes).to_string())),
        (9..=12, true) => Some(json!(u64::from_le_bytes(wide(0)))),
        (13, _) => data
            .try_into()
            .ok()
            .map(|bytes| json!(u128::from_le_bytes(bytes).to_string())),
        (14, _) => data
            .try_into()
            .ok()
            .map(|bytes| json!(f32::from_le_bytes(bytes))),
        (15, _) => data
            .try_into()
            .ok()
            .map(|bytes| json!(f64::from_le_bytes(bytes))),
        _ => None,
    };
    typed.unwrap_or_else(|| json!({ "base64": Base64::encode_string(data) }))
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
