//! The keys for encryption at rest. A [`Config`] has no field for them, so they travel with the
//! [`Variables`].

use std::path::Path;

use base64ct::{Base64, Encoding as _};
use toml::{Table, Value};
use zeroize::Zeroizing;

use super::problem::Problems;
use super::{Config, ConfigError, Variables, forget, layers, read_file};

const KEY: &str = "encryption.key";
const VARIABLE: &str = "IGGY_ENCRYPTION_KEY";
const PREVIOUS: &str = "encryption.previous_keys";
const PREVIOUS_VARIABLE: &str = "IGGY_ENCRYPTION_PREVIOUS_KEYS";
const RETIRED: &str = "encryption.retired_keys";
/// Previous keys are limited, because a poll may have to try each, and every node report names
/// them.
const PREVIOUS_KEYS_MAX: usize = 16;

fn decode(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut key = Zeroizing::new([0; 32]);
    // A key that comes from a file often ends with a line break.
    let length = Base64::decode(text.trim(), &mut *key).ok()?.len();
    (length == key.len()).then_some(key)
}

fn key_of(table: &Table) -> Option<&str> {
    let key = table.get("encryption")?.get("key")?.as_str();
    key.filter(|it| !it.is_empty())
}

fn list_of<'a>(table: &'a Table, path: &str) -> Vec<&'a str> {
    let entries = layers::get(table, path).and_then(Value::as_array);
    entries
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

fn is_fingerprint(text: &str) -> bool {
    blake3::Hash::from_hex(text).is_ok_and(|hash| hash.to_hex().as_str() == text)
}

/// Checks a table that still has its secrets.
pub(super) fn validate(table: &Table, problems: &mut Problems) {
    if !layers::is_enabled(table, "encryption") {
        return;
    }
    let form = "the base64 of 32 bytes, as `openssl rand -base64 32` prints it";
    match key_of(table) {
        Some(key) => problems.check(decode(key).is_some(), KEY, format!("must be {form}")),
        None => problems.add("encryption.enabled", format!("needs {KEY}: {form}")),
    }
    let previous = list_of(table, PREVIOUS);
    let are_keys = previous.iter().all(|key| decode(key).is_some());
    problems.check(are_keys, PREVIOUS, format!("each entry must be {form}"));
    let rule = format!("must have at most {PREVIOUS_KEYS_MAX} entries");
    problems.check(previous.len() <= PREVIOUS_KEYS_MAX, PREVIOUS, rule);
    let rule = "each entry must be a key's fingerprint, as `biplane status` prints it";
    problems.check(
        list_of(table, RETIRED).into_iter().all(is_fingerprint),
        RETIRED,
        rule,
    );
}

/// Removes the entries of `encryption.retired_keys` that are not fingerprints, since they may be
/// keys. While encryption is off, no rule refuses that, and the values in effect would show it.
pub(super) fn forget_misplaced_keys(table: &mut Table) {
    if let Some(Value::Array(mut entries)) = layers::remove(table, RETIRED) {
        entries.retain(|entry| entry.as_str().is_some_and(is_fingerprint));
        layers::put(table, RETIRED, Value::Array(entries));
    }
}

impl Variables {
    /// The key for encryption at rest, if there is a valid one.
    pub fn encryption_key(&self) -> Option<Zeroizing<[u8; 32]>> {
        decode(self.get(VARIABLE)?)
    }

    /// Adds the keys of a configuration file's text, unless variables replace them.
    fn add_encryption_keys(&mut self, text: &str) {
        let mut table = layers::read(text, &mut Problems::default());
        if let Some(key) = key_of(&table) {
            self.set_default(VARIABLE, key);
        }
        let previous = Zeroizing::new(list_of(&table, PREVIOUS).join(","));
        if !previous.is_empty() {
            let list = Zeroizing::new(format!("[{}]", *previous));
            self.set_default(PREVIOUS_VARIABLE, &list);
        }
        forget(&mut table);
    }

    /// The valid keys among `encryption.previous_keys`.
    pub fn previous_encryption_keys(&self) -> impl Iterator<Item = Zeroizing<[u8; 32]>> {
        let list = self.get(PREVIOUS_VARIABLE).unwrap_or_default();
        list.split(['[', ']', ',', '"']).filter_map(decode)
    }
}

impl Config {
    /// [`Config::load`] of `file`, or [`Config::find`] without one. The encryption keys of the file
    /// are added to `variables`, where `Node::boot` looks for them.
    ///
    /// # Errors
    /// [`ConfigError`] with the first rule that fails.
    pub fn for_node(file: Option<&Path>, variables: &mut Variables) -> Result<Self, ConfigError> {
        let Some(file) = variables.config_file(file)? else {
            return Self::find(variables);
        };
        let text = read_file(&file)?;
        let config = Self::check_file(Some(&file), &text, variables).into_config(Some(&file))?;
        variables.add_encryption_keys(&text);
        Ok(config)
    }

    /// Like [`Self::for_node`], for a tool that checks a node's encryption keys, and reads no other
    /// setting. `None` if it sees no `encryption.key`, which may be in a variable that only the
    /// node has.
    pub fn with_visible_keys(
        file: Option<&Path>,
        variables: &mut Variables,
    ) -> Result<Option<Self>, ConfigError> {
        // A missing key counts as a problem of `encryption.enabled`.
        let is_read = |key: &str| [KEY, PREVIOUS, RETIRED].contains(&key);
        let config = Self::for_keys(is_read, file, variables)?;
        if let Some(file) = variables.config_file(file)? {
            variables.add_encryption_keys(&read_file(&file)?);
        }
        Ok(variables.get(VARIABLE).is_some().then_some(config))
    }

    /// Like [`Self::for_node`], for a tool that needs neither the key nor the shared secret.
    pub fn without_secrets(
        file: Option<&Path>,
        variables: &Variables,
    ) -> Result<Self, ConfigError> {
        let is_secret =
            |key: &str| key.starts_with("encryption.") || key.ends_with("shared_secret");
        Self::for_keys(|key| !is_secret(key), file, variables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_another_form_is_refused_without_being_shown() {
        let problems = |enabled: bool, key: &str| {
            let text = format!("[encryption]\nenabled = {enabled}\nkey = {key:?}\n");
            Config::check(&text, &Variables::default()).problems
        };
        let key = Base64::encode_string(&[0xfb; 32]);
        assert_eq!(problems(true, &format!("{key}\n")), []);
        for wrong in [
            Base64::encode_string(&[0xfb; 31]),
            Base64::encode_string(&[0xfb; 33]),
            key.replace('=', ""),
            key.replace('+', "-"),
        ] {
            let found = problems(true, &wrong);
            assert!(matches!(&found[..], [it] if it.key == KEY), "{found:?}");
            assert!(!found[0].to_string().contains(&wrong));
            assert_eq!(problems(false, &wrong), []);
        }
        let off = Config::parse(&format!("[encryption]\nkey = {key:?}\n")).unwrap();
        let refusal = off.check_security().unwrap_err().to_string();
        assert!(refusal.contains("stored unencrypted") && !refusal.contains(&key));
    }
}
