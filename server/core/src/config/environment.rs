//! Environment variables as values of keys (chapter 09 section 2).

use std::collections::BTreeMap;

use toml::{Table, Value};

use super::foreign::{
    EXTERNAL_AUTH_TABLE, SettingClassifier, SettingEffect, is_below, variable_of,
};
use super::layers;
use super::near_miss;
use super::problem::{Place, Problems};
use super::schema::{self, Kind};
use super::secrets;
use super::typing::{typed, typed_as};
use super::variables::{Variables, is_exempt};
use super::warning::Warning;

/// Highest index of an entry, and of an entry within an entry.
const INDEX_MAX: [usize; 2] = [255, 15];

/// `IGGY_PORT=tcp://10.0.0.1:8090`, which Kubernetes sets for a Service whose name begins with
/// `iggy`.
fn is_service_address(name: &str, text: &str) -> bool {
    let has_scheme = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|it| text.starts_with(it));
    has_scheme && name.split('_').any(|word| word == "PORT")
}

/// Whether Kubernetes sets such a variable in every container, for such a Service.
fn is_of_service(name: &str, text: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_link = |words: &[&str]| match words {
        ["PORT", port, "TCP" | "UDP" | "SCTP"] => port.parse::<u16>().is_ok(),
        _ => false,
    };
    is_service_address(name, text)
        || words
            .windows(2)
            .any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(is_link)
}

/// Lays the variables over `table`. A variable of an entry replaces the whole array.
pub(super) fn overlay(
    table: &mut Table,
    variables: &Variables,
    problems: &mut Problems,
    warnings: &mut Vec<Warning>,
) {
    let mut unknown = Vec::new();
    let mut entries: BTreeMap<String, Value> = BTreeMap::new();
    for (name, text) in variables.of_iggy() {
        if is_exempt(name) {
            continue;
        }
        let Some((path, kind)) = key_of(name) else {
            if !is_of_service(name, text) {
                unknown.push((name, text));
            }
            continue;
        };
        let value = typed_as(kind, text);
        problems
            .places
            .insert(path.clone(), Place::Variable(name.to_owned()));
        if path.contains('[') {
            entries.insert(path, value);
        } else {
            layers::put(table, &path, value);
        }
    }
    replace_arrays(table, entries, problems);
    let classifier = SettingClassifier::of(table);
    for (name, text) in unknown {
        let rest = &name["IGGY_".len()..];
        let effect = classifier.variable(rest, text);
        let is_external = is_below(rest, EXTERNAL_AUTH_TABLE);
        let intended = near_miss::intended_key(rest, &typed(text)).filter(|_| !is_external);
        let name = secrets::shown_name(name);
        match effect {
            SettingEffect::Harmless(reason) => match intended {
                Some(key) => add_near_miss(&name, key, problems),
                None => warnings.push(Warning::general(format!("{name} has no effect: {reason}"))),
            },
            SettingEffect::Demand(rule) => {
                let place = Place::Variable(name.clone());
                problems.places.insert(name.clone(), place);
                problems.add(&name, rule);
            }
        }
    }
    for name in variables.names() {
        // With the right variable set, the other one may be its source, as in a compose file.
        let is_unset = |key: &&str| !variables.is_given(&format!("IGGY_{}", variable_of(key)));
        if let Some(key) = behind_wrong_prefix(name).filter(is_unset) {
            add_near_miss(&secrets::shown_name(name), key, problems);
        }
    }
}

/// Returns the security key of a variable such as `IGY_TCP_TLS_ENABLED` or
/// `BIPLANE_TCP_TLS_ENABLED`. Those with any other prefix belong to other programs.
fn behind_wrong_prefix(name: &str) -> Option<&'static str> {
    if name.starts_with("IGGY_") {
        return None;
    }
    let capitals = name.to_uppercase();
    let (prefix, rest) = capitals.split_once(['_', '.', '-'])?;
    if prefix == "BIPLANE" || strsim::osa_distance(prefix, "IGGY") <= 1 {
        near_miss::misspelled(rest)
    } else {
        near_miss::misspelled(capitals.strip_prefix("IGGY")?)
    }
}

fn add_near_miss(name: &str, key: &str, problems: &mut Problems) {
    let place = Place::Variable(name.to_owned());
    problems.places.insert(name.to_owned(), place);
    let rule = format!(
        "no key of the configuration has this name; did you mean IGGY_{}?",
        variable_of(key)
    );
    problems.add_near_miss(name, key, &rule);
}

fn replace_arrays(table: &mut Table, entries: BTreeMap<String, Value>, problems: &mut Problems) {
    let arrays: Vec<String> = entries
        .keys()
        .filter_map(|path| path.split_once('[').map(|(array, _)| array.to_owned()))
        .collect();
    for array in arrays {
        let below = format!("{array}[");
        if layers::remove(table, &array).is_some() {
            let from_file = |place: &Place| matches!(place, Place::Line(_));
            problems
                .places
                .retain(|path, place| !(path.starts_with(&below) && from_file(place)));
        }
    }
    for (path, value) in entries {
        layers::put(table, &path, value);
    }
}

/// The path a variable stands for, with indices, and its key's type.
pub(super) fn key_of(name: &str) -> Option<(String, Kind)> {
    let rest = name.strip_prefix("IGGY_")?;
    schema::keys().find_map(|key| {
        let template = key
            .path
            .to_uppercase()
            .replace("[].", "_#_")
            .replace('.', "_");
        let indices = matches(&template, rest)?;
        let mut path = String::new();
        let mut indices = indices.into_iter();
        for part in key.path.split_inclusive("[]") {
            match part.strip_suffix("[]") {
                Some(array) => path.push_str(&format!("{array}[{}]", indices.next()?)),
                None => path.push_str(part),
            }
        }
        Some((path, key.kind))
    })
}

/// The numbers that stand where `template` has a `#`.
fn matches(template: &str, name: &str) -> Option<Vec<usize>> {
    let mut indices = Vec::new();
    let mut parts = template.split('#');
    let mut rest = name.strip_prefix(parts.next()?)?;
    for part in parts {
        let digits = rest
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(rest.len());
        let index: usize = rest[..digits].parse().ok()?;
        if index > *INDEX_MAX.get(indices.len())? {
            return None;
        }
        indices.push(index);
        rest = rest[digits..].strip_prefix(part)?;
    }
    rest.is_empty().then_some(indices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_kubernetes_sets_for_a_service_is_passed_over() {
        let refuses = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap();
            let variables = Variables::of([(name.to_owned(), value.to_owned())]);
            !crate::config::Config::check("", &variables)
                .problems
                .is_empty()
        };
        for pair in [
            "IGGY_PORT=tcp://10.0.0.1:8090",
            "IGGY_SERVICE_HOST=10.0.0.1",
            "IGGY_SERVICE_PORT_HTTP=3000",
            "IGGY_PORT_8080_UDP_PROTO=udp",
            "IGGY_HTTP_PORT=tcp://10.0.0.2:3000",
            "IGGY_HEADLESS_PORT_8090_TCP_ADDR=10.0.0.3",
        ] {
            assert!(!refuses(pair), "{pair}");
        }
        assert!(refuses("IGGY_HTTP_PORT=3000") && refuses("IGGY_TCP_PORT=8090"));
    }

    #[test]
    fn names_stand_for_paths() {
        let path = |name: &str| key_of(name).map(|(path, _)| path);
        assert_eq!(path("IGGY_PATH").as_deref(), Some("path"));
        assert_eq!(
            path("IGGY_TCP_TLS_SELF_SIGNED").as_deref(),
            Some("tcp.tls.self_signed")
        );
        assert_eq!(
            path("IGGY_CLUSTER_NODES_2_PORTS_TCP_REPLICA").as_deref(),
            Some("cluster.nodes[2].ports.tcp_replica")
        );
        assert_eq!(
            path("IGGY_CLUSTER_NODES_255_ADVERTISED_ADDRESSES_15_CLIENT_CIDR").as_deref(),
            Some("cluster.nodes[255].advertised_addresses[15].client_cidr")
        );
        for name in [
            "IGGY_CLUSTER_NODES_256_NAME",
            "IGGY_CLUSTER_NODES_0_ADVERTISED_ADDRESSES_16_ADDRESS",
            "IGGY_CLUSTER_NODES__NAME",
            "IGGY_CLUSTER_NODES_0_NAMES",
            "IGGY_SYSTEM_PATH",
            "PATH",
        ] {
            assert_eq!(path(name), None, "{name}");
        }
    }
}
