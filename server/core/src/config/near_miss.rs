//! Finds the security-related configuration key that an unknown setting was probably meant to be. A
//! *security key* here is a setting that turns on TLS, authentication or encryption, or supplies
//! their files and secrets.
//!
//! | Mistake | Example |
//! |---|---|
//! | a typo | `http.tls.enable`, `tcp.tsl.enabled` |
//! | other words | `tcp.use_ssl = true`, `tcp.tls.cert` |
//! | another table | `http.cert_file`, `logging.encryption.key` |
//!
//! Any other unknown key, such as `tcp.tls.min_version`, may be valid in a newer release of Apache
//! Iggy, whose configuration files this server accepts.

use strsim::osa_distance;
use toml::Value;

use super::foreign::letters_only;
use super::schema;

/// Most edits between a whole name and the key that it misspells.
const TYPOS_MAX: usize = 2;
/// Words of at least this length match with one typo. Shorter ones must match exactly, or `auto`
/// would match `auth`.
const LONG_WORD: usize = 6;

/// The tables of the security keys, and the words that people use for each subject.
const SUBJECTS: [(&[&str], &[&str]); 3] = [
    (
        &["tls", "certificate"],
        &[
            "tls",
            "ssl",
            "mtls",
            "https",
            "wss",
            "secure",
            "certificate",
        ],
    ),
    (&["auth"], &["auth", "authentication"]),
    (&["encryption"], &["encryption", "encrypt", "encrypted"]),
];
/// Words that turn a subject on.
const SWITCHES: [&str; 8] = [
    "enabled", "enable", "on", "active", "use", "require", "required", "only",
];
/// Words for a subject's files and secrets.
const MATERIALS: [&str; 7] = ["cert", "key", "private", "ca", "file", "path", "secret"];

/// Whether a key of the schema is a security key.
pub(super) fn is_security_key(key: &schema::Key) -> bool {
    let is_of_subject = SUBJECTS.iter().any(|(tables, _)| is_in(key.path, tables));
    is_of_subject || key.kind.is_secret() || key.path.starts_with("http.jwt.trusted_issuers")
}

fn is_in(path: &str, tables: &[&str]) -> bool {
    path.split('.').any(|name| tables.contains(&name))
}

fn security_keys() -> impl Iterator<Item = &'static str> {
    let keys = schema::keys().filter(|key| is_security_key(key));
    keys.map(|key| key.path)
}

/// Returns the intended key. `name` is the path of an unknown key, or a variable without `IGGY_`.
pub(super) fn intended_key(name: &str, value: &Value) -> Option<&'static str> {
    let name = name.to_lowercase();
    let words = name.split(|letter: char| !letter.is_alphabetic());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    misspelled(&name)
        .or_else(|| reworded(&words, value))
        .or_else(|| misplaced(&words))
}

/// Returns the security key that `name` misspells, unless another key is nearer.
pub(super) fn misspelled(name: &str) -> Option<&'static str> {
    let written = letters_only(name);
    let (typos, is_other, path) = schema::keys()
        .map(|key| {
            let typos = osa_distance(&written, &letters_only(key.path));
            (typos, !is_security_key(key), key.path)
        })
        .min()?;
    (typos <= TYPOS_MAX && !is_other).then_some(path)
}

/// Matches a name in which a subject, such as `ssl`, is followed only by words such as `enabled` or
/// `cert`.
fn reworded(words: &[&str], value: &Value) -> Option<&'static str> {
    let (at, tables) = words.iter().enumerate().rev().find_map(|(at, word)| {
        let subject = SUBJECTS.iter().find(|(_, names)| is_among(word, names))?;
        Some((at, subject.0))
    })?;
    let rest = &words[at + 1..];
    let is_material = |word: &&str| is_among(word, &MATERIALS);
    if !rest
        .iter()
        .all(|word| is_material(word) || is_among(word, &SWITCHES))
    {
        return None;
    }
    let is_switch = is_on(value);
    let names_material = rest.iter().any(is_material) || words[at] == "certificate";
    let is_protection = is_switch || names_material && value.is_str();
    if !is_protection {
        return None;
    }
    let keys = security_keys().filter(|key| is_in(key, tables));
    let is_flag = |key: &str| key.ends_with(".enabled") || key.starts_with("quic.certificate.self");
    nearest(words, keys.filter(|key| is_flag(key) == is_switch))
}

/// Matches a name that ends like a security key, whatever stands in front.
fn misplaced(words: &[&str]) -> Option<&'static str> {
    let endings: Vec<String> = (0..words.len())
        .map(|from| letters_only(&words[from..].concat()))
        .collect();
    let is_ending = |key: &&str| {
        let tail = letters_only(&distinctive_tail(key));
        endings.iter().any(|it| osa_distance(it, &tail) <= 1)
    };
    nearest(words, security_keys().filter(is_ending))
}

/// Returns the key's own name, with its table if the name is one common word such as `enabled`.
fn distinctive_tail(key: &str) -> String {
    let names: Vec<&str> = key.split('.').collect();
    let is_distinctive = key.rsplit('.').next().is_some_and(|it| it.contains('_'));
    let count = if is_distinctive && !key.contains("[]") {
        1
    } else {
        2
    };
    names[names.len().saturating_sub(count)..].concat()
}

/// Prefers the keys of the section in which the setting stands.
fn nearest(words: &[&str], keys: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let written = letters_only(&words.concat());
    keys.min_by_key(|key| {
        let is_elsewhere = key.split('.').next() != words.first().copied();
        (is_elsewhere, osa_distance(&written, &letters_only(key)))
    })
}

fn is_among(word: &str, known: &[&str]) -> bool {
    known
        .iter()
        .any(|known| osa_distance(word, known) <= usize::from(known.len() >= LONG_WORD))
}

fn is_on(value: &Value) -> bool {
    match value {
        Value::Boolean(flag) => *flag,
        Value::Integer(number) => *number == 1,
        Value::String(text) => ["true", "yes", "on"].contains(&text.to_lowercase().as_str()),
        _ => false,
    }
}
