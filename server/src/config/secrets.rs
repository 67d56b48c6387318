//! Warnings about a password or secret that is probably not what its operator typed.
//!
//! The value stays as it is read, because stored passwords and running peers depend on it. No
//! warning quotes any part of it.

use super::foreign::variable_of;
use super::schema::{self, Kind};

/// Whether every byte of this variable has to be typed again elsewhere.
pub(super) fn is_credential(name: &str) -> bool {
    let Some(name) = name.strip_prefix("IGGY_") else {
        return false;
    };
    // The key for encryption is decoded, and refused if that fails.
    let mut secrets =
        schema::keys().filter(|key| key.kind == Kind::Secret && key.path != "encryption.key");
    matches!(name, "ROOT_USERNAME" | "ROOT_PASSWORD")
        || secrets.any(|key| variable_of(key.path) == name)
}

/// Returns a warning for each credential that contains invisible characters.
pub(super) fn invisible<'a>(
    variables: impl Iterator<Item = (&'a str, &'a str)>,
) -> impl Iterator<Item = String> {
    let credentials = variables.filter(|(name, _)| is_credential(name));
    credentials.filter_map(|(name, value)| {
        let flaw = if value.ends_with(['\n', '\r']) {
            "ends with a newline"
        } else if value.trim() != value {
            "begins or ends with white space"
        } else if value.contains(|letter: char| letter.is_control() || letter == '\u{feff}') {
            "has a control character or a byte order mark"
        } else {
            return None;
        };
        Some(format!("{name} {flaw}, which is part of its value"))
    })
}
