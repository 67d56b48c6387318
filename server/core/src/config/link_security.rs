//! Tells whether a restart would change `cluster.auth.enabled` or `cluster.tls.enabled`. Nodes that
//! differ in either cannot connect.
//!
//! A command may lack the variables of the node's service. So the node writes the names of those
//! that it has into a comment of `current_config.toml`.

use super::foreign::variable_of;
use super::{Config, Variables};

const KEYS: [&str; 2] = ["cluster.auth.enabled", "cluster.tls.enabled"];
const COMMENT: &str = "# Security of replica links from variables:";

/// A key of `KEYS` whose value in the edited configuration is not the running node's.
#[derive(Debug)]
pub struct LinkChange {
    pub key: &'static str,
    pub new_value: bool,
    /// The key's variable, if the node may have it and the command lacks it. The restart then
    /// probably changes nothing.
    pub hidden_variable: Option<String>,
}

fn variable(key: &str) -> String {
    format!("IGGY_{}", variable_of(key))
}

fn values(config: &Config) -> [bool; 2] {
    [config.cluster.auth.enabled, config.cluster.tls.enabled]
}

/// Returns the comment for the `current_config.toml` of a node with these variables.
pub fn comment(variables: &Variables) -> String {
    let mut names = KEYS.map(variable).to_vec();
    names.retain(|name| variables.is_given(name));
    format!("{COMMENT} [{}]\n", names.join(", "))
}

/// Compares the configurations. `running_text` is the text of `running`, and `own` are the
/// command's variables.
pub fn changes(
    running: &Config,
    running_text: &str,
    edited: &Config,
    own: &Variables,
) -> Vec<LinkChange> {
    let recorded = running_text.lines().find_map(|it| it.strip_prefix(COMMENT));
    let pairs = values(running).into_iter().zip(values(edited));
    KEYS.into_iter()
        .zip(pairs)
        .filter(|(_, (old_value, new_value))| old_value != new_value)
        .map(|(key, (_, new_value))| {
            let name = variable(key);
            let node_has_it = recorded.is_some_and(|names| names.contains(&name));
            LinkChange {
                key,
                new_value,
                hidden_variable: (node_has_it && !own.is_given(&name)).then_some(name),
            }
        })
        .collect()
}
