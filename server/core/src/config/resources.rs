//! The rules for the keys that bound what clients can take of a node.

use super::Config;
use super::problem::Problems;

/// Smallest memory budget, in bytes.
pub const MEMORY_BUDGET_MIN: u64 = 64 << 20;

/// The feature level of 0.8.0, the oldest release that a node can run beside or go back to.
pub(crate) const PREVIOUS_RELEASE_LEVEL: u8 = 6;

pub(super) fn validate(config: &Config, problems: &mut Problems) {
    let node = &config.node;
    let budget = node.memory_budget;
    let is_enough = budget.is_none_or(|size| size.0 >= MEMORY_BUDGET_MIN);
    problems.check(is_enough, "node.memory_budget", "must be at least 64 MiB");
    let has_any = node.connections_max > 0;
    problems.check(has_any, "node.connections_max", "must be at least 1");
    let has_time = !node.login_timeout.0.is_zero();
    problems.check(has_time, "node.login_timeout", "must be longer than zero");
    problems.check(
        node.feature_level_max
            .is_none_or(|level| level >= PREVIOUS_RELEASE_LEVEL),
        "node.feature_level_max",
        "must be at least 6, because a rolling upgrade and the way back need 0.8.0 at that level: \
         remove the key, and either upgrade and restart all nodes on 0.8.0 first, or stop all \
         nodes before the upgrade",
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigDuration, ConfigSize};

    #[test]
    fn the_keys_are_read_and_senseless_values_refused() {
        let node = |line: &str| Config::parse(&format!("[node]\n{line}\n"));
        let defaults = node("").unwrap().node;
        assert_eq!(defaults.memory_budget, None);
        assert_eq!(defaults.connections_max, 65_536);
        assert_eq!(defaults.login_timeout, ConfigDuration::from_millis(60_000));
        let budget = node("memory_budget = \"256 MiB\"")
            .unwrap()
            .node
            .memory_budget;
        assert_eq!(budget, Some(ConfigSize(256 << 20)));
        for line in [
            "memory_budget = \"63 MiB\"",
            "connections_max = 0",
            "feature_level_max = 5",
            "login_timeout = \"0s\"",
        ] {
            let error = node(line).unwrap_err().to_string();
            assert!(error.contains(line.split(' ').next().unwrap()), "{error}");
        }
    }
}
