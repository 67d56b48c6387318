//! Security settings that protect nothing: near misses of a key, and certificates or secrets whose
//! switch is off. A node refuses them, unless the switch is stated to be off, which is a warning.

use std::path::Path;

use toml::{Table, Value};

use super::foreign::variable_of;
use super::problem::Problems;
use super::warning::{Warning, WarningKind};
use super::{Config, layers};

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

/// Returns a sentence to append for a key that the nodes of a cluster cannot change one by one.
pub(super) fn caution(key: &str) -> &'static str {
    if key.starts_with("encryption.") {
        ". An existing cluster cannot turn on encryption at one node (docs/security.md)"
    } else if key.starts_with("cluster.") {
        ". An existing cluster cannot turn on cluster.auth or cluster.tls at one node (docs/tls.md)"
    } else {
        ""
    }
}

/// Reports each switch that is off although its settings are given. `table` has the file and the
/// variables, and no defaults yet.
pub(super) fn check_switches(table: &Table, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    for switch in &SWITCHES {
        let Some(setting) = switch.unused_setting(table) else {
            continue;
        };
        let setting = format!("{}.{setting}", switch.table);
        let flag = format!("{}.{}", switch.table, switch.flag);
        let (needed, off, consequence) = (switch.needed, !switch.needed, switch.consequence);
        if layers::get(table, &flag).is_some() {
            warnings.push(Warning::security(format!(
                "a security setting has no effect: {setting} is set, but {flag} is not {needed}: \
                 {consequence}"
            )));
            continue;
        }
        let rule = format!(
            "has no effect without {flag} = {needed}, so {consequence}. To go on like that, write \
             `{} = {off}` in [{}], or set IGGY_{}={off}{}",
            switch.flag,
            switch.table,
            variable_of(&flag),
            caution(&flag)
        );
        problems.add_ineffective(&setting, rule, vec![flag]);
    }
}

impl Switch {
    fn unused_setting(&self, table: &Table) -> Option<&'static str> {
        let value_of = |name: &str| layers::get(table, &format!("{}.{name}", self.table));
        let flag = value_of(self.flag).and_then(Value::as_bool);
        if flag == Some(self.needed) || !self.is_in_use(table) {
            return None;
        }
        let is_sample = |text: &str| SAMPLE_FILES.iter().any(|it| Path::new(text).ends_with(it));
        let is_set = |name: &&str| match value_of(name) {
            Some(Value::String(text)) => !(text.is_empty() || flag.is_some() && is_sample(text)),
            value => value == Some(&Value::Boolean(true)),
        };
        self.settings.iter().copied().find(is_set)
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
    pub fn security_warnings(&self) -> Vec<String> {
        let warnings = self
            .warnings
            .iter()
            .filter(|it| it.kind == WarningKind::Security);
        warnings.map(|it| it.message.clone()).collect()
    }
}
