//! Says which field of a JSON body does not fit its request, and what would be right there.
//!
//! The body's values are never repeated, since one may be a password. A failed body is read a
//! second time for the path, so that a good one pays nothing.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_path_to_error::Segment;

/// Characters of a user's key that an error repeats.
const KEY_SHOWN_MAX: usize = 64;

/// A user's key as part of a message: short, and without controls or direction marks.
pub(super) fn shown_key(key: &str) -> String {
    let start: String = key.chars().take(KEY_SHOWN_MAX).collect();
    let ellipsis = if start.len() < key.len() { "..." } else { "" };
    format!("{}{ellipsis}", start.escape_debug())
}

/// The text of an error without its position.
pub(super) fn complaint(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    text.strip_suffix(&position).unwrap_or(&text).to_owned()
}

/// Why `body`, which is JSON, is no `T`.
pub(super) fn describe<T: DeserializeOwned>(body: &[u8]) -> Option<String> {
    let (mut path, complaint) = failure::<T>(body)?;
    let member = |prefix| {
        let key = complaint.strip_prefix(prefix)?.strip_suffix('`')?;
        Some(Segment::Map { key: key.into() })
    };
    if let Some(member) = member("duplicate field `") {
        path.push(member);
        return Some(format!("{} is repeated, and may stand once", field(&path)));
    }
    if complaint.starts_with("unknown field `") {
        let known = expectation(&complaint)?;
        return Some(format!("{} is unknown; a key is {known}", field(&path)));
    }
    if complaint.contains("key") && matches!(path.last(), Some(Segment::Unknown)) {
        path.pop();
        return Some(format!("the keys of {} must be numeric ids", field(&path)));
    }
    let verb = match member("missing field `") {
        Some(member) => {
            path.push(member);
            "is missing, and must"
        }
        None => "must",
    };
    let wanted = wanted_at::<T>(&path).or_else(|| expectation(&complaint));
    let wanted = wanted.unwrap_or_else(|| "of another form".to_owned());
    Some(format!("{} {verb} be {wanted}", field(&path)))
}

/// Where reading fails, and the complaint there.
fn failure<T: DeserializeOwned>(body: &[u8]) -> Option<(Vec<Segment>, String)> {
    let mut reader = serde_json::Deserializer::from_slice(body);
    let error = serde_path_to_error::deserialize::<_, T>(&mut reader).err()?;
    let path = error.path().iter().cloned().collect();
    Some((path, complaint(error.inner())))
}

/// What `T` takes at `path`. Serde says that only of a wrong value, and lists an enum's words only
/// for a wrong word, so it is shown a body that has nothing but such a value.
fn wanted_at<T: DeserializeOwned>(path: &[Segment]) -> Option<String> {
    [json!("!"), json!(0.5)].into_iter().find_map(|wrong| {
        let wrap = |inner: Value, segment: &Segment| match segment {
            Segment::Map { key } | Segment::Enum { variant: key } => json!({ key: inner }),
            Segment::Seq { .. } | Segment::Unknown => json!([inner]),
        };
        let body = path.iter().rev().fold(wrong, wrap).to_string();
        let (found, complaint) = failure::<T>(body.as_bytes())?;
        expectation(&complaint).filter(|_| found.len() == path.len())
    })
}

/// The end of a complaint, in the words of JSON. The user's value stands before it.
fn expectation(complaint: &str) -> Option<String> {
    let (_, expected) = complaint.rsplit_once("expected ")?;
    let whole_number = |max: u64| format!("a whole number from 0 to {max}");
    Some(match expected {
        "u8" => whole_number(u8::MAX.into()),
        "u32" => whole_number(u32::MAX.into()),
        "u64" | "usize" => whole_number(u64::MAX),
        "a boolean" => "true or false".to_owned(),
        "a sequence" => "an array".to_owned(),
        _ if expected == "a map" || expected.starts_with("struct ") => "an object".to_owned(),
        _ => expected.to_owned(),
    })
}

/// Like `messages[2].payload`, in backticks.
fn field(path: &[Segment]) -> String {
    let step = |segment: &Segment| match segment {
        Segment::Seq { index } => format!("[{index}]"),
        Segment::Map { key } | Segment::Enum { variant: key } => format!(".{}", shown_key(key)),
        Segment::Unknown => ".?".to_owned(),
    };
    let steps: String = path.iter().map(step).collect();
    match steps.strip_prefix('.').unwrap_or(&steps) {
        "" => "it".to_owned(),
        name => format!("`{name}`"),
    }
}
