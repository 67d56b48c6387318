//! The keys of `[telemetry]`.

use super::problem::Problems;
use super::sections::Signal;
use super::warning::Warning;
use super::{Config, Identity};

/// What a node exports, and to where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    pub service_name: String,
    pub cluster: String,
    pub node: String,
    /// The collector's URL for logs; `None` with a transport that is not supported.
    pub logs: Option<String>,
    /// The same for traces.
    pub traces: Option<String>,
}

impl Config {
    /// `None` while telemetry is off.
    pub fn export(&self, identity: &Identity) -> Option<Export> {
        let telemetry = &self.telemetry;
        let url = |signal: &Signal| (signal.transport() == "http").then(|| signal.endpoint.clone());
        telemetry.enabled.then(|| Export {
            service_name: telemetry.service_name.clone(),
            cluster: identity.cluster_name.clone(),
            node: identity.own().name.clone(),
            logs: url(&telemetry.logs),
            traces: url(&telemetry.traces),
        })
    }
}

impl Signal {
    pub(super) fn transport(&self) -> String {
        self.transport.trim().to_ascii_lowercase()
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    if !config.telemetry.enabled {
        return;
    }
    let telemetry = &config.telemetry;
    let blank = "must not be blank";
    problems.check(
        !telemetry.service_name.trim().is_empty(),
        "telemetry.service_name",
        blank,
    );
    for (signal, keys) in [("logs", &telemetry.logs), ("traces", &telemetry.traces)] {
        let endpoint = &keys.endpoint;
        let key = |name: &str| format!("telemetry.{signal}.{name}");
        match keys.transport().as_str() {
            "http" => problems.check_url(&key("endpoint"), endpoint),
            "grpc" => {
                problems.check(!endpoint.trim().is_empty(), &key("endpoint"), blank);
                warnings.push(Warning::general(format!(
                    "{signal} are not exported: OTLP over gRPC is not supported; set {} = \"http\" \
                     and {} to the collector's OTLP/HTTP URL (usually port 4318, path \
                     /v1/{signal})",
                    key("transport"),
                    key("endpoint"),
                )));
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
        assert!(config.warnings.iter().any(|it| it.message.contains(advice)));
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
