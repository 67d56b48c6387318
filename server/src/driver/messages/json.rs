//! Finds values within JSON text. Nothing is rebuilt, so numbers and escapes keep their bytes, and
//! nothing recurses.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Reads the value with which `text` begins, and returns it with the text behind it.
pub(super) fn read<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Option<(T, &'a [u8])> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &text[values.byte_offset()..]))
}

/// Splits `text` behind its first value.
pub(crate) fn split_value(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = text.trim_ascii_start();
    let (IgnoredAny, rest) = read(text)?;
    Some(text.split_at(text.len() - rest.len()))
}

/// The text behind `mark`, if only white space precedes that.
pub(crate) fn after(text: &[u8], mark: u8) -> Option<&[u8]> {
    text.trim_ascii_start().strip_prefix(&[mark])
}

/// The text from the member or element `name` on, of the value with which `text` begins.
pub(super) fn child<'a>(text: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let skip = |text| after(split_value(text)?.1, b',');
    if let Some(elements) = after(text, b'[') {
        return (0..name.parse::<usize>().ok()?).try_fold(elements, |rest, _| skip(rest));
    }
    let mut members = after(text, b'{')?;
    loop {
        let (found, rest) = read::<String>(members)?;
        let value = after(rest, b':')?;
        if found == name {
            return Some(value);
        }
        members = skip(value)?;
    }
}

/// How many arrays and objects lie within each other in valid JSON.
pub(crate) fn depth(value: &[u8]) -> usize {
    let (mut depth, mut deepest, mut is_text) = (0_usize, 0, false);
    let mut bytes = value.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_text) {
            (b'"', _) => is_text = !is_text,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) => depth += 1,
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}
