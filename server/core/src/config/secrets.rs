//! Keeps secrets out of messages, also those that an operator has put in a wrong form or place, and
//! warns of a secret that is probably not what its operator typed.
//!
//! A secret stays as it is read, because stored passwords and running peers depend on it.

use toml::Value;

use super::foreign::variable_of;
use super::schema::{self, Kind};

/// Stands for a text that is not shown.
pub const HIDDEN: &str = "***";
/// Replaces a private key that was given in place of its file.
const PRIVATE_KEY: &str = "<a private key, not a path>";
/// Variables with a secret that stand for no key of the configuration.
const OTHER_VARIABLES: [&str; 5] = [
    "IGGY_ROOT_PASSWORD",
    "IGGY_PASSWORD",
    "BIPLANE_PASSWORD",
    "BIPLANE_TOKEN",
    "AWS_SECRET_ACCESS_KEY",
];

/// Whether a key is a secret or shares its table with one. A secret easily ends up in a neighbour,
/// as an encryption key does in `encryption.retired_keys`, so no problem shows such a key's value.
pub(super) fn may_hold_secret(path: &str) -> bool {
    fn table(path: &str) -> Option<&str> {
        Some(path.rsplit_once('.')?.0)
    }
    schema::keys().any(|key| key.kind.is_secret() && table(key.path) == table(path))
}

/// Returns the names of all variables that may hold a secret.
fn secret_variables() -> impl Iterator<Item = String> {
    let keys = schema::keys().filter(|key| may_hold_secret(key.path));
    let of_keys = keys.map(|key| format!("IGGY_{}", variable_of(key.path)));
    of_keys.chain(OTHER_VARIABLES.map(str::to_owned))
}

/// Returns the variable of a secret whose assignment is part of `value`. A missing line break or
/// quote in a file of variables has that effect.
pub(super) fn assigned_within(value: &str) -> Option<String> {
    secret_variables().find(|name| value.contains(&format!("{name}=")))
}

/// Returns the name of an unknown variable for a message. If the `=` behind a secret's variable is
/// missing, the name runs on to the padding of a base64 text.
pub(super) fn shown_name(name: &str) -> String {
    let is_of_name = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    let runs_on = |secret: &String| {
        let rest = name.strip_prefix(secret.as_str());
        rest.is_some_and(|rest| !rest.bytes().all(is_of_name))
    };
    match secret_variables().find(runs_on) {
        Some(secret) => format!("{secret}{HIDDEN}"),
        None => name.escape_debug().to_string(),
    }
}

/// Replaces a private key in PEM form, or the base64 of one, in a key that is no secret. Returns
/// whether it did. Such a key is a path, which the log and errors about the file would show.
pub(super) fn replace_private_key(value: &mut Value) -> bool {
    let is_key = |text: &str| text.contains("PRIVATE KEY--") || text.starts_with("LS0tLS1CRUdJTi");
    let is_replaced = value.as_str().is_some_and(is_key);
    if is_replaced {
        *value = PRIVATE_KEY.into();
    }
    is_replaced
}

/// Hides the user and password of a URL. It takes the last `@`, since a password may contain any
/// character.
pub fn without_credentials(text: &str) -> String {
    let parts = text.split_once("://");
    match parts.and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
        Some((scheme, host)) => format!("{scheme}://{HIDDEN}@{host}"),
        None => text.to_owned(),
    }
}

/// Applies [`without_credentials`] to every string of a value.
pub(super) fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) => *text = without_credentials(text),
        Value::Array(entries) => entries.iter_mut().for_each(hide_credentials),
        Value::Table(table) => table.iter_mut().for_each(|(_, it)| hide_credentials(it)),
        _ => {}
    }
}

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
