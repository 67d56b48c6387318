//! The keys that bound what a failure can cost: first boot, flush and sync delays, free space.

use super::{Config, ConfigDuration, ConfigSize};

/// Settings that bound what a failure can cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Safety {
    /// `cluster.first_boot_waits_for_all_nodes`.
    pub first_boot_waits_for_all_nodes: bool,
    /// `partition.flush_delay`.
    pub flush_delay: ConfigDuration,
    /// `partition.sync_delay`.
    pub sync_delay: ConfigDuration,
    /// `partition.min_free_space`; `None` leaves it to the size of the file system.
    pub min_free_space: Option<ConfigSize>,
    /// `partition.scrub_rate`, in bytes a second.
    pub scrub_rate: ConfigSize,
    /// `partition.scrub_interval`.
    pub scrub_interval: ConfigDuration,
}

impl Config {
    /// The settings that bound what a failure can cost.
    pub fn safety(&self) -> Safety {
        let added = self.added();
        Safety {
            first_boot_waits_for_all_nodes: added.cluster.first_boot_waits_for_all_nodes,
            flush_delay: added.partition.flush_delay,
            sync_delay: added.partition.sync_delay,
            min_free_space: added.partition.min_free_space,
            scrub_rate: added.partition.scrub_rate,
            scrub_interval: added.partition.scrub_interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Variables;

    #[test]
    fn defaults_hold_with_and_without_values_in_effect() {
        let mut config = Config::parse("").unwrap();
        let defaults = Safety {
            first_boot_waits_for_all_nodes: true,
            flush_delay: ConfigDuration::from_millis(200),
            sync_delay: ConfigDuration::from_millis(5000),
            min_free_space: None,
            scrub_rate: ConfigSize(8 << 20),
            scrub_interval: ConfigDuration::from_millis(86_400_000),
        };
        assert_eq!(config.safety(), defaults);
        config.effective.clear();
        assert_eq!(config.safety(), defaults);
        // An unreadable key costs no other one its value.
        config.effective = "partition = { flush_delay = 5, scrub_rate = '1' }"
            .parse()
            .unwrap();
        let scrub_rate = ConfigSize(1);
        assert_eq!(
            config.safety(),
            Safety {
                scrub_rate,
                ..defaults
            }
        );
    }

    #[test]
    fn file_and_environment_set_them() {
        let text = "[partition]\nflush_delay = \"50ms\"\nsync_delay = \"1s\"\n";
        let variables = [
            ("IGGY_CLUSTER_FIRST_BOOT_WAITS_FOR_ALL_NODES", "false"),
            ("IGGY_PARTITION_MIN_FREE_SPACE", "0"),
        ];
        let variables = Variables::of(variables.map(|(name, value)| (name.into(), value.into())));
        let checked = Config::check(text, &variables);
        assert_eq!(checked.problems, []);
        let expected = Safety {
            first_boot_waits_for_all_nodes: false,
            flush_delay: ConfigDuration::from_millis(50),
            sync_delay: ConfigDuration::from_millis(1000),
            min_free_space: Some(ConfigSize(0)),
            ..Config::parse("").unwrap().safety()
        };
        assert_eq!(checked.config.unwrap().safety(), expected);
        assert!(Config::parse("[partition]\nsync_delay = 5\n").is_err());
    }
}
