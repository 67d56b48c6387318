//! The keys of `[telemetry]`. Like those of [`super::safety`], they are read from
//! [`Config::effective`].

use super::problem::Problems;
use super::{Config, Identity};

const SIGNALS: [&str; 2] = ["logs", "traces"];

/// What a node exports, and to where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Export {
    pub(crate) service_name: String,
    pub(crate) cluster: String,
    pub(crate) node: String,
    /// The collector's URL for logs; `None` with a transport that is not supported.
    pub(crate) logs: Option<String>,
    /// The same for traces.
    pub(crate) traces: Option<String>,
}

impl Config {
    /// `None` while telemetry is off.
    pub(crate) fn export(&self, identity: &Identity) -> Option<Export> {
        let [logs, traces] = SIGNALS.map(|signal| {
            let (transport, endpoint) = self.signal(signal);
            (transport == "http").then_some(endpoint)
        });
        self.telemetry.enabled.then(|| Export {
            service_name: self.or_default("telemetry", "service_name"),
            cluster: identity.cluster_name.clone(),
            node: identity.own().name.clone(),
            logs,
            traces,
        })
    }

    /// Transport and endpoint.
    fn signal(&self, signal: &str) -> (String, String) {
        let section = format!("telemetry.{signal}");
        let transport: String = self.or_default(&section, "transport");
        (
            transport.trim().to_ascii_lowercase(),
            self.or_default(&section, "endpoint"),
        )
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems, warnings: &mut Vec<String>) {
    if !config.telemetry.enabled {
        return;
    }
    let name: String = config.or_default("telemetry", "service_name");
    let blank = "must not be blank";
    problems.check(!name.trim().is_empty(), "telemetry.service_name", blank);
    for signal in SIGNALS {
        let (transport, endpoint) = config.signal(signal);
        let key = |name: &str| format!("telemetry.{signal}.{name}");
        match transport.as_str() {
            "http" => problems.check_url(&key("endpoint"), &endpoint),
            "grpc" => {
                problems.check(!endpoint.trim().is_empty(), &key("endpoint"), blank);
                warnings.push(format!(
                    "{signal} are not exported: OTLP over gRPC is not supported; set {} = \"http\" \
                     and {} to the collector's OTLP/HTTP URL (usually port 4318, path \
                     /v1/{signal})",
                    key("transport"),
                    key("endpoint"),
                ));
            }
            _ => problems.add(&key("transport"), "must be http or grpc"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(keys: &str) -> Result<Config, String> {
        Config::parse(&format!("[telemetry]\n{keys}\n")).map_err(|error| error.to_string())
    }

    #[test]
    fn only_http_is_exported_and_grpc_names_the_setting_that_works() {
        let keys = "enabled = true\nlogs = { transport = 'HTTP', endpoint = 'https://c/v1/logs' }";
        let config = parse(keys).unwrap();
        let export = config.export(&Identity::new(&config, None).unwrap());
        let export = export.unwrap();
        assert_eq!(export.logs.as_deref(), Some("https://c/v1/logs"));
        assert_eq!(export.traces, None);
        let advice = "telemetry.traces.transport = \"http\"";
        assert!(config.warnings.iter().any(|it| it.contains(advice)));
    }

    #[test]
    fn bad_values_are_refused_only_while_telemetry_is_on() {
        for (keys, key) in [
            ("service_name = ' '", "telemetry.service_name"),
            ("logs.transport = 'udp'", "telemetry.logs.transport"),
            ("traces.endpoint = ''", "telemetry.traces.endpoint"),
            ("logs = { transport = 'http', endpoint = 'c:4318' }", "URL"),
            (
                "logs = { transport = 'http', endpoint = 'http://u:hidden@c' }",
                "password",
            ),
        ] {
            assert!(parse(keys).is_ok(), "{keys}");
            let error = parse(&format!("enabled = true\n{keys}")).unwrap_err();
            assert!(error.contains(key) && !error.contains("hidden"), "{error}");
        }
    }
}
