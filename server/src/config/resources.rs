//! The keys that bound what clients can take of a node.

use super::problem::Problems;
use super::{Config, ConfigDuration, ConfigSize};

/// Smallest memory budget, in bytes.
pub(crate) const MEMORY_BUDGET_MIN: u64 = 64 << 20;

/// Settings that bound what clients can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// `node.memory_budget`; `None` leaves it to the cgroup or the host.
    pub memory_budget: Option<ConfigSize>,
    /// `node.connections_max`.
    pub connections_max: usize,
    /// `node.login_timeout`.
    pub login_timeout: ConfigDuration,
}

impl Config {
    /// The settings that bound what clients can take.
    pub fn resources(&self) -> Resources {
        let node = self.added().node;
        Resources {
            memory_budget: node.memory_budget,
            connections_max: node.connections_max,
            login_timeout: node.login_timeout,
        }
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems) {
    let resources = config.resources();
    let budget = resources.memory_budget;
    let is_enough = budget.is_none_or(|size| size.0 >= MEMORY_BUDGET_MIN);
    problems.check(is_enough, "node.memory_budget", "must be at least 64 MiB");
    let has_any = resources.connections_max > 0;
    problems.check(has_any, "node.connections_max", "must be at least 1");
    let has_time = !resources.login_timeout.0.is_zero();
    problems.check(has_time, "node.login_timeout", "must be longer than zero");
    let is_level = config.added().node.feature_level_max != Some(0);
    problems.check(is_level, "node.feature_level_max", "must be at least 1");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_are_read_and_senseless_values_refused() {
        let node = |line: &str| Config::parse(&format!("[node]\n{line}\n"));
        let defaults = Resources {
            memory_budget: None,
            connections_max: 65_536,
            login_timeout: ConfigDuration::from_millis(60_000),
        };
        assert_eq!(node("").unwrap().resources(), defaults);
        let budget = node("memory_budget = \"256 MiB\"")
            .unwrap()
            .resources()
            .memory_budget;
        assert_eq!(budget, Some(ConfigSize(256 << 20)));
        for line in [
            "memory_budget = \"63 MiB\"",
            "connections_max = 0",
            "feature_level_max = 0",
            "login_timeout = \"0s\"",
        ] {
            let error = node(line).unwrap_err().to_string();
            assert!(error.contains(line.split(' ').next().unwrap()), "{error}");
        }
    }
}
