//! Settings that are not keys of this server: those of later releases of Apache Iggy, and the
//! variables of other programs (chapter 09 section 1.1).
//!
//! A setting that does not change how this server should behave is *harmless*, and gets a warning.
//! One that requires a feature that this server lacks is a *demand*. So is a misspelled key: in
//! both cases the node would not run as its operator expects.

use toml::{Table, Value};

use super::typing::typed;
use super::{layers, schema};

/// What becomes of a setting, with the reason.
#[derive(Debug)]
pub(super) enum SettingEffect {
    Harmless(&'static str),
    Demand(String),
}

/// Which values of a key are harmless.
#[derive(Clone, Copy)]
enum Harmless {
    Any,
    Off,
    Number(i64),
    /// `"all"`, or the number of nodes.
    AllNodes,
}

const TUNING: &str = "it tunes a part that this server does not have";
const COPIES: &str = "every node stores every partition";
const EXTERNAL_AUTH: &str = "this server asks no other service about logins";
const UNKNOWN: &str = "it is not a setting of this server";

/// Keys of Apache Iggy 0.10, and how this server behaves whatever they say.
const KEYS: [(&str, Harmless, &str); 6] = [
    (
        "cluster.default_replication_factor",
        Harmless::AllNodes,
        COPIES,
    ),
    ("cluster.nodes[].rack", Harmless::Any, COPIES),
    (
        "cluster.coordinator.replica_connections_per_peer",
        Harmless::Number(1),
        "two nodes share one connection",
    ),
    ("external_auth.enabled", Harmless::Off, EXTERNAL_AUTH),
    (
        "metadata.partitions_max",
        Harmless::Number(0),
        "this server has no such limit",
    ),
    ("message_bus.client_queue_capacity", Harmless::Any, TUNING),
];

/// A table of Apache Iggy 0.10 whose other keys matter only once it is enabled.
pub(super) const EXTERNAL_AUTH_TABLE: &str = "external_auth";

/// Variables that the server reads beside its keys.
const OWN_VARIABLES: [&str; 5] = [
    "ROOT_USERNAME",
    "ROOT_PASSWORD",
    "CONFIG_PATH",
    "ENV_PATH",
    "DISPLAY_CONFIG",
];

/// First words of the variables that control access and encryption. An unknown variable with such a
/// prefix is never ignored.
const GUARDED: [&str; 8] = [
    "CLUSTER",
    "TCP",
    "QUIC",
    "WEBSOCKET",
    "HTTP",
    "ENCRYPTION",
    "ROOT",
    "CONFIG",
];

/// Variables by which applications name what they connect to, although they look like ours.
const OF_APPLICATIONS: [&str; 7] = [
    "PAT",
    "STREAM",
    "STREAM_ID",
    "STREAM_NAME",
    "TOPIC",
    "TOPIC_ID",
    "TOPIC_NAME",
];

/// A name of at least this many letters is a near miss with up to two typos, a shorter name with
/// one.
const LONG_NAME: usize = 10;

/// Classifies the settings of one configuration.
#[derive(Clone, Copy)]
pub(super) struct SettingClassifier {
    nodes: usize,
}

impl SettingClassifier {
    pub(super) fn of(table: &Table) -> Self {
        let roster = layers::get(table, "cluster.nodes").and_then(Value::as_array);
        let roster = roster.filter(|_| layers::is_enabled(table, "cluster"));
        Self {
            nodes: roster.map_or(1, Vec::len),
        }
    }

    /// Classifies a key or table of the file, whose indices are written `[]`. Returns `None` for an
    /// unknown key, as most are.
    pub(super) fn key(self, path: &str, value: &Value) -> Option<SettingEffect> {
        if let Some((_, harmless, reason)) = KEYS.iter().find(|(key, ..)| *key == path) {
            return Some(self.value(*harmless, reason, value));
        }
        let is_off = value.get("enabled") == Some(&Value::Boolean(false));
        let (path, reason) = match path.split_once('.') {
            Some((EXTERNAL_AUTH_TABLE, _)) => (path.to_owned(), EXTERNAL_AUTH),
            _ if is_off => (format!("{path}.enabled"), "it is turned off"),
            _ => return None,
        };
        Some(match near_miss(&path) {
            Some(key) => {
                SettingEffect::Demand(format!("there is no such key; did you mean {key}?"))
            }
            None => SettingEffect::Harmless(reason),
        })
    }

    /// Classifies a variable that stands for no key. Its `name` lacks the `IGGY_`.
    pub(super) fn variable(self, name: &str, text: &str) -> SettingEffect {
        let value = typed(text);
        let refuse = |more: &str| {
            SettingEffect::Demand(format!("no key of the configuration has this name{more}"))
        };
        let is_named = |key: &str| letters_only(key) == letters_only(name);
        if let Some((_, harmless, reason)) = KEYS.iter().find(|(key, ..)| is_named(key)) {
            return self.value(*harmless, reason, &value);
        }
        if OF_APPLICATIONS.contains(&name) {
            return SettingEffect::Harmless(UNKNOWN);
        }
        if is_below(name, "system") {
            let rule = "the keys of [system] are at the root now; leave SYSTEM_ out of the name";
            return SettingEffect::Demand(rule.to_owned());
        }
        if let Some((_, instead)) = schema::REMOVED.iter().find(|(key, _)| is_below(name, key)) {
            return SettingEffect::Demand((*instead).to_owned());
        }
        if let Some(key) = near_miss(name) {
            return refuse(&format!("; did you mean IGGY_{}?", variable_of(key)));
        }
        let is_guarded = GUARDED.iter().any(|word| is_below(name, word));
        match value {
            _ if is_below(name, EXTERNAL_AUTH_TABLE) => SettingEffect::Harmless(EXTERNAL_AUTH),
            Value::Boolean(false) if name.ends_with("_ENABLED") => SettingEffect::Harmless(UNKNOWN),
            _ if name.ends_with("_ENABLED") => refuse(", so it turns nothing on"),
            _ if is_guarded => refuse(""),
            _ => SettingEffect::Harmless(UNKNOWN),
        }
    }

    fn value(self, harmless: Harmless, reason: &'static str, value: &Value) -> SettingEffect {
        let (is_harmless, wanted) = match harmless {
            Harmless::Any => return SettingEffect::Harmless(reason),
            Harmless::Off => (value.as_bool() == Some(false), "false".to_owned()),
            Harmless::Number(number) => (value.as_integer() == Some(number), number.to_string()),
            Harmless::AllNodes => {
                let text = value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_lowercase);
                let nodes = self.nodes.to_string();
                (
                    text == "all" || text == nodes,
                    format!("\"all\" or {nodes}"),
                )
            }
        };
        if is_harmless {
            SettingEffect::Harmless(reason)
        } else {
            SettingEffect::Demand(format!("can only be {wanted}: {reason}"))
        }
    }
}

/// The variable of a key, without `IGGY_` and with 0 for each index.
pub(super) fn variable_of(path: &str) -> String {
    path.to_uppercase().replace("[]", "_0").replace('.', "_")
}

/// Whether a variable stands for this key, or for one in this table.
pub(super) fn is_below(name: &str, path: &str) -> bool {
    let rest = name.strip_prefix(&variable_of(path));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// Reduces a name to its letters, so that a key and its variable compare equal.
pub(super) fn letters_only(name: &str) -> String {
    let letters = name.chars().filter(|letter| letter.is_alphabetic());
    letters.flat_map(char::to_uppercase).collect()
}

/// Returns the key from which `name` differs only by a typo, or by the tables in front of it.
fn near_miss(name: &str) -> Option<&'static str> {
    let keys = || {
        let own = schema::keys().map(|key| key.path).chain(OWN_VARIABLES);
        own.chain(KEYS.map(|(key, ..)| key))
    };
    let written = letters_only(name);
    let slips_max = if written.len() < LONG_NAME { 1 } else { 2 };
    let slips = keys().map(|key| (strsim::osa_distance(&written, &letters_only(key)), key));
    let nearest = slips.min().filter(|(slips, _)| *slips <= slips_max);
    nearest.map(|(_, key)| key).or_else(|| {
        // A single word such as ADDRESS could belong to any program, and so could the field of an
        // entry, such as USER_ID.
        let ending = format!("_{}", variable_of(name));
        let is_ending = |key: &&str| !key.contains("[]") && variable_of(key).ends_with(&ending);
        keys().find(is_ending).filter(|_| name.contains(['_', '.']))
    })
}
