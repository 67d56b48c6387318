//! Warnings about security settings that protect nothing: near misses of a key, and certificates or
//! secrets whose switch is off. The node starts with them, so that a lost node can be replaced with
//! the file that the others run with.

use std::fmt::Display;
use std::path::Path;

use toml::{Table, Value};

use super::{Config, layers};

/// Begins each such warning. [`Config`] is released with one list of warnings, and cannot grow.
const PREFIX: &str = "a security setting has no effect: ";
/// Apache Iggy's own configuration names these files while TLS is off.
const SAMPLE_FILES: [&str; 2] = ["iggy_cert.pem", "iggy_key.pem"];

const TLS_FILES: &[&str] = &["cert_file", "key_file", "ca_file"];
const CLEAR_TEXT: &str = "clients send passwords and messages in clear text";

/// A table whose settings matter only while one of its flags has a certain value.
struct Switch {
    table: &'static str,
    flag: &'static str,
    needed: bool,
    settings: &'static [&'static str],
    consequence: &'static str,
}

const fn enabled(
    table: &'static str,
    settings: &'static [&'static str],
    consequence: &'static str,
) -> Switch {
    Switch {
        table,
        flag: "enabled",
        needed: true,
        settings,
        consequence,
    }
}

const SWITCHES: [Switch; 7] = [
    enabled("tcp.tls", TLS_FILES, CLEAR_TEXT),
    enabled("websocket.tls", TLS_FILES, CLEAR_TEXT),
    enabled("http.tls", TLS_FILES, CLEAR_TEXT),
    enabled(
        "cluster.tls",
        &["cert_file", "key_file", "ca_file", "self_signed"],
        "nodes replicate in clear text",
    ),
    enabled(
        "cluster.auth",
        &["shared_secret"],
        "any host that reaches the replica port can act as a node",
    ),
    enabled("encryption", &["key"], "messages are stored unencrypted"),
    Switch {
        table: "quic.certificate",
        flag: "self_signed",
        needed: false,
        settings: TLS_FILES,
        consequence: "QUIC uses a generated certificate",
    },
];

pub(super) fn warning(text: impl Display) -> String {
    format!("{PREFIX}{text}")
}

/// Returns a warning for each switch that is off although its settings are given. `table` has the
/// file and the variables, and no defaults yet.
pub(super) fn switched_off(table: &Table) -> Vec<String> {
    SWITCHES.iter().filter_map(|it| it.check(table)).collect()
}

impl Switch {
    fn check(&self, table: &Table) -> Option<String> {
        let value_of = |name: &str| layers::get(table, &format!("{}.{name}", self.table));
        let flag = value_of(self.flag).and_then(Value::as_bool);
        if flag == Some(self.needed) || !self.is_in_use(table) {
            return None;
        }
        let is_sample = |text: &str| SAMPLE_FILES.iter().any(|it| Path::new(text).ends_with(it));
        let setting = self.settings.iter().find(|name| match value_of(name) {
            Some(Value::String(text)) => !(text.is_empty() || flag.is_some() && is_sample(text)),
            value => value == Some(&Value::Boolean(true)),
        })?;
        Some(warning(format_args!(
            "{0}.{setting} is set, but {0}.{1} is not {2}: {3}",
            self.table, self.flag, self.needed, self.consequence
        )))
    }

    /// Whether the listener or the cluster that this switch protects is on.
    fn is_in_use(&self, table: &Table) -> bool {
        match self.table.split_once('.') {
            None => true,
            Some(("cluster", _)) => layers::is_enabled(table, "cluster"),
            Some((listener, _)) => {
                layers::get(table, &format!("{listener}.enabled")) != Some(&Value::Boolean(false))
            }
        }
    }
}

impl Config {
    /// The warnings about security settings without effect, which `biplane status` repeats.
    pub(crate) fn security_warnings(&self) -> Vec<String> {
        let warnings = self.warnings.iter().filter(|it| it.starts_with(PREFIX));
        warnings.cloned().collect()
    }
}
