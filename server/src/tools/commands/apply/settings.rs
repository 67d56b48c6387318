//! The options of a topic: how the file spells them, and the canonical values that are compared.
//!
//! The keys, their defaults and whether they can change all come from the server's catalog, so a
//! new option needs no entry here.

use std::sync::LazyLock;

use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, OptionDescription, Setting};
use biplane_wire::TlvField;
use biplane_wire::request::OptionScope;
use serde_json::Value;

use crate::core::options::{self, FACTOR, RESETTABLE};
use crate::driver::http::check_topic_option;
use crate::tools::commands::topic::declared::{self, EXPIRY, SEGMENT_SIZE, SIZE_LIMIT};
use crate::tools::commands::values::{self, UNLIMITED};
use crate::tools::status::table::number;

static CATALOG: LazyLock<Vec<OptionDescription>> = LazyLock::new(|| {
    let mut catalog = options::catalog(OptionScope::Topic);
    // In a file, `durability = "replicated"` is always a choice, and implies the opt-out.
    catalog.retain(|option| !["name", ACCEPT_LOSS_ON_CRASH].contains(&option.key));
    catalog
});

/// The keys of all options, as the server names them.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    CATALOG.iter().map(|option| option.key)
}

/// The file names the two limits like the flags of `topic create`.
pub(super) fn file_key(key: &str) -> &str {
    match key {
        EXPIRY => "retention",
        SIZE_LIMIT => "max_size",
        key => key,
    }
}

/// Whether an update can set any value, and so the default if the file omits the key.
pub(super) fn is_alterable(key: &str) -> bool {
    options::flags(key) & RESETTABLE != 0
}

fn value_of(field: TlvField<'_>) -> Value {
    let amount = field.as_u64().or(field.as_u32().map(u64::from));
    amount
        .map(Value::from)
        .or(field.as_bool().map(Value::from))
        .unwrap_or_else(|| field.as_str().into())
}

pub(super) fn default(key: &str) -> Value {
    let option = CATALOG.iter().find(|option| option.key == key);
    option.map_or(Value::Null, |option| {
        value_of(TlvField {
            kind: option.kind,
            data: &option.default,
        })
    })
}

/// Returns the canonical value of a text that the server accepts.
fn canonical(key: &str, text: &str) -> Value {
    match Setting::parse(key, &TlvField::string(text)).flatten() {
        Some(setting) if setting.asks_for_default() => default(key),
        Some(setting) => {
            let (kind, data) = setting.canonical();
            value_of(TlvField { kind, data: &data })
        }
        None if key == FACTOR => text.parse::<u64>().ok().into(),
        None => text.into(),
    }
}

/// Returns the canonical value of an option in the file, or the rest of a sentence about its key.
pub(super) fn parse(key: &str, text: &str) -> Result<Value, String> {
    match key {
        EXPIRY => values::exact_duration(text)
            .map_or_else(|| values::duration(text), Ok)
            .map(Value::from),
        SIZE_LIMIT => values::size(text).map(Value::from),
        SEGMENT_SIZE => declared::parse_segment_size(text).map(Value::from),
        _ => match check_topic_option(key, text) {
            Ok(()) => Ok(canonical(key, text)),
            Err(allowed) => Err(format!("must be {allowed}")),
        },
    }
}

/// Returns the canonical value of an option in a topic's record.
pub(super) fn present(topic: &Value, key: &str) -> Value {
    match (key, topic["options"][key]["value"].as_str()) {
        // A topic stores no limit as zero too.
        (EXPIRY | SIZE_LIMIT, _) if number(&topic[key]) > 0 => topic[key].clone(),
        (EXPIRY | SIZE_LIMIT, _) | (_, None | Some("")) => default(key),
        (_, Some(text)) => canonical(key, text),
    }
}

/// Returns a canonical value as the file spells it. [`parse`] gives the same value back.
pub(super) fn shown(key: &str, value: &Value) -> Value {
    match (key, value.as_u64()) {
        (EXPIRY, Some(micros)) => values::duration_text(micros).into(),
        (SIZE_LIMIT, Some(UNLIMITED)) => "unlimited".into(),
        (SIZE_LIMIT | SEGMENT_SIZE | "size_of_messages_required_to_save", Some(bytes)) => {
            values::size_text(bytes).into()
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_is_read_back_exactly() {
        let powers = (0..64).map(|shift| 1_u64 << shift);
        let amounts = powers.chain((0..20).map(|zeros| 10_u64.pow(zeros)));
        let near = |amount: u64| [1, 7, 86_400, 999_983].map(|it| amount.saturating_mul(it));
        for amount in amounts.flat_map(near).flat_map(|it| [it, it.max(2) - 1]) {
            for key in [EXPIRY, SIZE_LIMIT] {
                let text = shown(key, &amount.into());
                let text = text.as_str().unwrap();
                assert_eq!(parse(key, text), Ok(amount.into()), "{key} = {text}");
            }
        }
    }
}
