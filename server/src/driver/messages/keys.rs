//! The key of a message. The client protocol uses a key only to choose a partition, so a user
//! header keeps it.

use std::borrow::Cow;
use std::str::FromStr;

use base64ct::{Base64, Encoding as _};
use biplane_wire::{TlvBlock, TlvBuilder, TlvField, TlvKind};
use serde_json::{Value, json};

use super::json;

pub(crate) const HEADER: &str = "biplane-key";
pub(crate) const KEY_BYTES_MAX: usize = 255;

pub(crate) fn is_usable(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

/// The key in a block of user headers.
pub(crate) fn of(headers: &[u8]) -> Option<&[u8]> {
    let mut pairs = TlvBlock::parse(headers).ok()?.pairs();
    let (_, key) = pairs.find(|(name, _)| name.data == HEADER.as_bytes())?;
    Some(key.data)
}

/// A block of user headers with a usable `key` in place of its own. A block that its producer has
/// encrypted stays as it is.
pub(crate) fn put<'a>(headers: &'a [u8], key: &[u8]) -> Cow<'a, [u8]> {
    let others = TlvBlock::parse(headers).ok();
    let Some(others) = others.filter(|_| of(headers) != Some(key)) else {
        return headers.into();
    };
    let mut block = TlvBuilder::new();
    for (name, value) in others.pairs() {
        if name.data != HEADER.as_bytes() {
            block.push(name, value);
        }
    }
    let kind = str::from_utf8(key).map_or(TlvKind::RAW, |_| TlvKind::STRING);
    block.push(TlvField::string(HEADER), TlvField { kind, data: key });
    block.into_bytes().into()
}

/// A string, or for other bytes the form of a raw header.
pub(super) fn to_json(key: &[u8]) -> Value {
    match str::from_utf8(key) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": Base64::encode_string(key) }),
    }
}

/// The place of a key within a JSON message, as a JSON pointer (RFC 6901).
#[derive(Debug, Clone)]
pub(crate) struct KeyField(Vec<String>);

impl FromStr for KeyField {
    type Err = &'static str;

    fn from_str(pointer: &str) -> Result<Self, Self::Err> {
        let is_escape = |rest: &str| rest.starts_with(['0', '1']);
        let path = pointer.strip_prefix('/');
        let path = path.filter(|path| path.split('~').skip(1).all(is_escape));
        let path = path.ok_or("must be a JSON pointer, such as /customer/id")?;
        let unescape = |name: &str| name.replace("~1", "/").replace("~0", "~");
        Ok(Self(path.split('/').map(unescape).collect()))
    }
}

impl KeyField {
    /// The usable key of a message. A number counts as its text, so that it gets the partition of
    /// an SDK's string key.
    pub(crate) fn find<'a>(&self, message: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut names = self.0.iter();
        let text = names.try_fold(message, |text, name| json::child(text, name))?;
        let key: Cow<'_, [u8]> = match text.trim_ascii_start().first()? {
            b'"' => json::read::<String>(text)?.0.into_bytes().into(),
            b'-' | b'0'..=b'9' => json::split_value(text)?.0.into(),
            _ => return None,
        };
        is_usable(&key).then_some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_finds_strings_and_the_text_of_numbers() {
        let message = br#" {"x":{"a":"}"}, "a" : "\u00e9", "n":12345678901234567890123,
            "a/b":[0,{"~":1.50}], "e":"", "t":true}"#;
        for (pointer, key) in [
            ("/a", Some("é")),
            ("/n", Some("12345678901234567890123")),
            ("/a~1b/1/~0", Some("1.50")),
            ("/a~1b/2", None),
            ("/x", None),
            ("/e", None),
            ("/t", None),
            ("/absent", None),
        ] {
            let found = pointer.parse::<KeyField>().unwrap().find(message);
            assert_eq!(found.as_deref(), key.map(str::as_bytes), "{pointer}");
        }
        for pointer in ["", "a", "/a~", "/~2"] {
            assert!(pointer.parse::<KeyField>().is_err(), "{pointer}");
        }
    }

    #[test]
    fn a_new_key_replaces_the_old_one() {
        let first = put(&[], b"\xff").into_owned();
        assert_eq!(of(&first), Some(&b"\xff"[..]));
        assert_eq!(put(&first, b"ann"), put(&[], b"ann"));
    }
}
