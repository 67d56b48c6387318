//! The steps of the upgrade from 0.7.0 that a configuration shows, for `biplane config check`.
//!
//! A step without which a node does not start is a problem instead: see `refusal` and `resources`.
//! The notes quote no value, since that may be a secret.

use super::exposure::is_beyond_loopback;
use super::{Config, PREVIOUS_RELEASE_LEVEL, Place, Variables};

/// A change since 0.7.0 that concerns a configuration. It does not prevent a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeNote {
    /// The key or variable that it is about.
    pub key: &'static str,
    /// What changes, and how to keep the old behaviour.
    pub message: &'static str,
}

struct Step {
    key: &'static str,
    applies: fn(&Config, &Variables) -> bool,
    message: &'static str,
}

const STEPS: [Step; 14] = [
    Step {
        key: "partition.default_durability",
        applies: |config, _| config.partition.default_durability != "replicated",
        message: "new topics are `persisted`, and existing `replicated` topics convert to \
                  `persisted` an hour (partition.conversion_delay) after the feature level rises \
                  to 6. That cannot be undone, and slows small sends. To prevent both, set this \
                  key to \"replicated\" on every node",
    },
    Step {
        key: "node.feature_level_max",
        applies: |config, _| {
            let level_max = config.node.feature_level_max;
            level_max.is_none_or(|level| level > PREVIOUS_RELEASE_LEVEL)
        },
        message: "the feature level rises to 6 once all nodes run this release, and 0.7.0 then \
                  refuses their folders. To keep the way back, set this key to 5 beforehand",
    },
    Step {
        key: "cluster.first_boot_waits_for_all_nodes",
        applies: |config, _| {
            config.cluster.enabled && config.has_default("cluster.first_boot_waits_for_all_nodes")
        },
        message: "a new cluster forms only when all its nodes are up. To begin with a majority, \
                  set this key to false",
    },
    Step {
        key: "IGGY_CONFIG_PATH",
        applies: |_, variables| {
            let file = variables.config_file(None);
            file.is_ok_and(|file| file.is_some_and(|file| !file.exists()))
        },
        message: "it names a missing file, so a node without --config no longer starts. Unset it",
    },
    Step {
        key: "IGGY_CONFIG_PATH",
        applies: |_, variables| variables.config_file(None).is_err(),
        message: "a node without --config refuses the file that it finds by searching, because \
                  another user owns it. Give its full path in this variable",
    },
    Step {
        key: "http.jwt.encoding_secret",
        applies: |config, _| {
            let has_key =
                config.cluster.auth.enabled || !config.http.jwt.encoding_secret.0.is_empty();
            config.cluster.enabled && config.http.enabled && !has_key
        },
        message: "a follower answers an HTTP poll that has auto_commit=true with 503. Poll the \
                  primary, or give every node this key or [cluster.auth]",
    },
    Step {
        key: "http.tls.enabled",
        applies: |config, _| {
            let http = &config.http;
            http.enabled && !http.tls.enabled && http.address.parse().is_ok_and(is_beyond_loopback)
        },
        message: "commands send no password to another host in clear text without consent. In \
                  scheduled backups and other scripts, write http:// before the address",
    },
    Step {
        key: "logging.path",
        applies: |config, _| config.logging.file_enabled,
        message: "a start closes the data folder to users outside its group. If such a user ships \
                  the logs, move their folder elsewhere and leave a symbolic link to it",
    },
    Step {
        key: "IGGY_ROOT_PASSWORD",
        applies: |config, variables| {
            !config.cluster.enabled && variables.get("IGGY_ROOT_PASSWORD").is_none()
        },
        message: "a generated root password is in root.password in the data folder, and no longer \
                  in the log. Change a password that an earlier release has logged",
    },
    Step {
        key: "http.enabled",
        applies: |config, _| config.http.enabled,
        message: "HTTP clients must log in again when the feature level rises to 6. Personal \
                  access tokens stay valid",
    },
    Step {
        key: "http.jwt.trusted_issuers",
        applies: |config, _| {
            let issuers = config.web_settings().issuers;
            config.http.enabled && issuers.iter().any(|it| it.username.is_none())
        },
        message: "give each entry a `username`. Without it, its tokens are refused if a deleted \
                  user has had its `user_id`",
    },
    Step {
        key: ORIGINS,
        applies: |config, _| {
            let serves_pages = config.http.enabled && config.http.cors.enabled;
            config.has_default(ORIGINS) && (serves_pages || config.websocket.enabled)
        },
        message: "the default is now empty, and also applies to WebSocket. List the origins of web \
                  pages that the nodes do not serve",
    },
    Step {
        key: ORIGINS,
        applies: |config, _| {
            let allows_all = config.http.cors.allowed_origins.iter().any(|it| it == "*");
            config.websocket.enabled && !config.has_default(ORIGINS) && !allows_all
        },
        message: "the list now applies to WebSocket too. Add the web pages that use only WebSocket",
    },
    Step {
        key: "logging.level",
        applies: |config, variables| {
            let filter = variables.get("RUST_LOG").unwrap_or(&config.logging.level);
            filter.split(',').any(may_name_an_old_module)
        },
        message: "this key or RUST_LOG names a module, whose old name no longer works. Write the \
                  target that its log lines show: biplane_server::core is now biplane_server_core",
    },
];
const ORIGINS: &str = "http.cors.allowed_origins";

/// 0.7.0 has no crate `biplane_server_core`, so a target in it is current.
fn may_name_an_old_module(directive: &str) -> bool {
    let target = directive.trim().split_once("::");
    target.is_some_and(|(krate, _)| krate.starts_with("biplane") && krate != "biplane_server_core")
}

impl Config {
    /// Returns the steps of the upgrade from 0.7.0 that concern these settings and variables.
    pub fn upgrade_notes(&self, variables: &Variables) -> Vec<UpgradeNote> {
        let steps = STEPS.iter().filter(|step| (step.applies)(self, variables));
        Vec::from_iter(steps.map(|&Step { key, message, .. }| UpgradeNote { key, message }))
    }

    /// Whether neither the file nor a variable sets the key.
    fn has_default(&self, key: &str) -> bool {
        self.sources.problem(key, String::new()).place == Place::Default
    }
}
