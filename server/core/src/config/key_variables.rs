//! Records which encryption settings a node takes from variables, so that a command can tell
//! whether it sees the keys that the node's next start will have.
//!
//! The node writes the names, never the values, into a comment of `current_config.toml`.

use super::Variables;

const ENABLED: &str = "IGGY_ENCRYPTION_ENABLED";
const KEY: &str = "IGGY_ENCRYPTION_KEY";
const NAMES: [&str; 4] = [
    ENABLED,
    KEY,
    "IGGY_ENCRYPTION_PREVIOUS_KEYS",
    "IGGY_ENCRYPTION_RETIRED_KEYS",
];
const COMMENT: &str = "# Encryption settings from variables:";

/// The names of the encryption variables of one process.
#[derive(Debug)]
pub struct KeyVariables(Vec<&'static str>);

impl KeyVariables {
    pub fn of(variables: &Variables) -> Self {
        Self::matching(|name| variables.is_given(name))
    }

    fn matching(is_set: impl Fn(&str) -> bool) -> Self {
        Self(NAMES.into_iter().filter(|name| is_set(name)).collect())
    }

    pub fn to_comment(&self) -> String {
        format!("{COMMENT} [{}]\n", self.0.join(", "))
    }

    /// Reads the names from the text of a configuration.
    pub fn from_comment(text: &str) -> Self {
        let comment = text.lines().find_map(|line| line.strip_prefix(COMMENT));
        Self::matching(|name| comment.is_some_and(|names| names.contains(name)))
    }

    /// Returns the node's variables that a command with the variables `own` was probably not given.
    /// `is_enabled` says whether the command's own configuration turns encryption on.
    ///
    /// A command that has the key's variable has the node's file of secrets. If it lacks a list of
    /// keys, the operator has removed that list.
    pub fn hidden_from(&self, own: &Self, is_enabled: bool) -> Vec<&'static str> {
        let is_hidden = |name: &&str| match *name {
            ENABLED => !own.0.contains(name) && !is_enabled,
            _ => !own.0.contains(name) && !own.0.contains(&KEY),
        };
        self.0.iter().copied().filter(is_hidden).collect()
    }
}
