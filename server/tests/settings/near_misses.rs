//! Mistakes in the keys that turn on TLS, authentication and encryption: `config check` fails, and
//! no node starts with one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::{Command, Output};

use biplane_server::config::{Config, Variables, WarningKind, example};
use serde_json::{Value, json};

use super::{check, cluster};
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::server;

const INEFFECTIVE: &str = "a security setting has no effect";

/// Every key of the example file outside of arrays, with a value of its type that is not "off".
fn keys() -> BTreeMap<String, &'static str> {
    let mut keys = BTreeMap::new();
    let mut table = String::new();
    for line in example().lines() {
        let line = line.strip_prefix("# ").unwrap_or(line);
        if line.starts_with("[[") {
            break;
        }
        if let Some(name) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            table = format!("{name}.");
        }
        let assignment = line
            .split_once(" = ")
            .filter(|(name, _)| !name.contains(' '));
        if let Some((name, value)) = assignment {
            let value = match value {
                "true" | "false" => "true",
                _ if value.starts_with('[') => "[\"x\"]",
                _ => "\"x\"",
            };
            keys.insert(format!("{table}{name}"), value);
        }
    }
    keys
}

fn is_security_key(key: &str) -> bool {
    let tables = ["tls", "certificate", "auth", "encryption"];
    key.split('.').any(|name| tables.contains(&name)) || key.ends_with("coding_secret")
}

fn security_keys() -> Vec<(String, &'static str)> {
    let keys = Vec::from_iter(keys().into_iter().filter(|(key, _)| is_security_key(key)));
    assert!(keys.len() >= 29, "{keys:?}");
    keys
}

/// `name` with one character left out, doubled, replaced by `wrong`, or swapped with the next.
fn typos(name: &str, wrong: char) -> BTreeSet<String> {
    let mut typos = BTreeSet::new();
    for (at, letter) in name.char_indices().filter(|(_, letter)| *letter != '.') {
        let (before, after) = (&name[..at], &name[at + 1..]);
        typos.insert(format!("{before}{after}"));
        typos.insert(format!("{before}{letter}{letter}{after}"));
        typos.insert(format!("{before}{wrong}{after}"));
        if let Some(next) = after.chars().next().filter(|next| *next != '.') {
            typos.insert(format!("{before}{next}{letter}{}", &after[1..]));
        }
    }
    typos.remove(name);
    typos
}

fn has_problem(said: &str, place: &str) -> bool {
    said.contains(&format!("node.toml: {place}: "))
}

/// Checks one file with a line for each path, of which each must be a problem.
fn assert_all_fail(paths: &[String], value: &str) {
    let file = String::from_iter(paths.iter().map(|path| format!("{path} = {value}\n")));
    let (passes, said) = check(&file, &[], "");
    assert!(!passes && !said.contains("invalid TOML"), "{said}");
    for (index, path) in paths.iter().enumerate() {
        let line = format!("line {}", index + 1);
        assert!(has_problem(&said, &line), "{path} passes:\n{said}");
    }
}

/// Tries every `step`th typo of every security key, in the file and as a variable.
fn assert_typos_fail(step: usize) {
    for (index, (key, value)) in security_keys().into_iter().enumerate() {
        let some = |all: BTreeSet<String>| {
            Vec::from_iter(all.into_iter().skip(index % step).step_by(step))
        };
        assert_all_fail(&some(typos(&key, 'x')), value);
        let variable = format!("IGGY_{}", key.to_uppercase().replace('.', "_"));
        let names = some(typos(&variable, 'X'));
        let pairs = Vec::from_iter(names.iter().map(|name| format!("{name}={value}")));
        let (passes, said) = check("", &Vec::from_iter(pairs.iter().map(String::as_str)), "");
        for name in names {
            assert!(!passes && has_problem(&said, &name), "{name}:\n{said}");
        }
    }
}

#[test]
fn some_typos_of_every_security_key_fail_the_check() {
    assert_typos_fail(100);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn all_typos_of_every_security_key_fail_the_check() {
    assert_typos_fail(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_security_key_fails_the_check_in_every_other_table() {
    let keys = keys();
    let tables = BTreeSet::from_iter(keys.keys().filter_map(|key| Some(key.rsplit_once('.')?.0)));
    let mut tails = BTreeMap::new();
    for (key, value) in security_keys() {
        let names = Vec::from_iter(key.rsplit('.'));
        tails.insert(format!("{}.{}", names[1], names[0]), value);
        if names[0].contains('_') {
            tails.insert(names[0].to_owned(), value);
        }
        tails.insert(key.clone(), value);
    }
    for (tail, value) in tails {
        let paths = tables.iter().map(|table| format!("{table}.{tail}"));
        let paths = Vec::from_iter(paths.filter(|path| !keys.contains_key(path)));
        assert_all_fail(&paths, value);
    }
}

#[test]
fn a_near_miss_is_named_with_the_key_that_was_meant() {
    for (file, words) in [
        ("[http.tls]\nenable = true", "http.tls.enabled?"),
        ("[tcp.tsl]\nenabled = true", "tcp.tls.enabled?"),
        ("[tcp.tsl]\nenable = true", "tcp.tls.enabled?"),
        ("[tcp.ssl]\non = \"yes\"", "tcp.tls.enabled?"),
        ("[tcp.TLS]\nEnabled = true", "tcp.tls.enabled?"),
        ("[tcp]\ntls_enabled = true", "tcp.tls.enabled?"),
        ("[websocket]\nuse_tls = true", "websocket.tls.enabled?"),
        ("[http]\nhttps = true", "http.tls.enabled?"),
        ("[http]\ncert_file = \"a\"", "http.tls.cert_file?"),
        ("[tcp.tls]\ncert = \"a\"", "tcp.tls.cert_file?"),
        ("[quic.tls]\ncert_file = \"a\"", "certificate.cert_file?"),
        ("[partition]\nencrypted = true", "encryption.enabled?"),
        ("[encryption]\nenable = true", "encryption.enabled?"),
        ("[node]\nshared_secret = \"hunter2\"", "auth.shared_secret?"),
        ("[cluster.auth]\nenable = true", "cluster.auth.enabled?"),
        ("[[http.jwt.trusted_issuer]]\nissuer = \"a\"", "issuers[]"),
        ("[http]\n\"tls.enabled\" = true", "remove the quotes"),
        ("[\"tcp.tls\"]\nenabled = true", "remove the quotes"),
    ] {
        let (passes, said) = check(file, &[], "");
        let is_named = said.contains(words) && !said.contains("hunter2");
        assert!(!passes && is_named, "{file}\n{said}");
    }
    for (variable, words) in [
        ("IGGY_WS_TLS_ENABLE=true", "_TLS_ENABLED?"),
        ("IGGY_ENCRYPT=true", "IGGY_ENCRYPTION_ENABLED?"),
        ("IGGY_AUTH=true", "IGGY_CLUSTER_AUTH_ENABLED?"),
        ("BIPLANE_TCP_TLS_ENABLED=true", "IGGY_TCP_TLS_ENABLED?"),
        ("iggy_http_tls_enabled=true", "IGGY_HTTP_TLS_ENABLED?"),
    ] {
        for (passes, said) in [check("", &[variable], ""), check("", &[], variable)] {
            assert!(!passes && said.contains(words), "{variable}\n{said}");
        }
    }
}

/// The warnings about security settings of a configuration, and why a node would refuse it.
fn alarms(file: &str, variables: &[(&str, &str)]) -> Vec<String> {
    let pairs = variables.iter().map(|it| (it.0.into(), it.1.into()));
    let checked = Config::check(file, &Variables::of(pairs));
    assert_eq!(checked.problems, [], "{file}");
    alarms_of(checked.config.unwrap())
}

fn alarms_of(config: Config) -> Vec<String> {
    let refusal = config.check_security().err().map(|it| it.to_string());
    let warnings = config.warnings.into_iter();
    Vec::from_iter(
        warnings
            .filter(|it| it.kind == WarningKind::Security)
            .map(|it| it.message)
            .chain(refusal),
    )
}

#[test]
fn other_settings_raise_no_alarm() {
    let sample = "enabled = false\ncert_file = \"certs/iggy_cert.pem\"\n\
                  key_file = \"certs/iggy_key.pem\"";
    for file in [
        &example(),
        &format!("[tcp.tls]\n{sample}\n[http.tls]\n{sample}\n[websocket.tls]\n{sample}"),
        "[quic.certificate]\nself_signed = true\ncert_file = \"core/certs/iggy_cert.pem\"",
        "[tcp]\nipv6 = false\nsocket_migration = true\ntos = 16\nauto = true",
        "[tcp]\nenabled = false\ntls.cert_file = \"a\"",
        "[tcp.tls]\nmin_version = \"1.3\"\nsession_tickets = true",
        "[quic]\ndatagram_send_buffer_size = \"100 KB\"",
        "[http.compression]\nenabled = true",
        "[external_auth]\nenabled = false\nurl = \"x\"\nca_file = \"x\"",
        "[sharding]\ndeferred_poll_max_wait = \"30s\"",
        "[message_bus]\nclient_queue_capacity = 8",
        "[metadata]\npartitions_max = 0",
        "[segment]\ncache_indexes = \"open_segment\"\n[recovery]\nrecreate_missing_state = false",
    ] {
        assert_eq!(alarms(file, &[]), [""; 0], "{file}");
    }
    let variables = [
        ("IGGY_TOKEN", "x"),
        ("IGGY_AUTH_TOKEN", "x"),
        ("IGGY_TLS_DOMAIN", "x"),
        ("IGGY_EXTERNAL_AUTH_ENABLED", "false"),
        ("IGGY_CONNECTORS_IGGY_TLS_ENABLED", "true"),
        ("ENCRYPTION_KEY", "x"),
        ("HTTP_TLS_ENABLED", "true"),
        ("BIPLANE_CERT_FILE", "x"),
        ("BIPLANE_SECRET", "x"),
        ("BIPLANE_TCP_TLS_ENABLED", "true"),
        ("IGGY_TCP_TLS_ENABLED", "true"),
    ];
    assert_eq!(alarms("", &variables), [""; 0]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn typos_of_all_other_keys_are_not_taken_for_security_keys() {
    for (key, value) in keys().into_iter().filter(|(key, _)| !is_security_key(key)) {
        let lines = typos(&key, 'x').into_iter().step_by(5);
        let file = String::from_iter(lines.map(|path| format!("{path} = {value}\n")));
        let checked = Config::check(&file, &Variables::default());
        let alarms = alarms_of(checked.config.expect("valid TOML"));
        assert_eq!(alarms, [""; 0], "{key}");
    }
}

#[test]
fn files_and_secrets_without_their_switch_are_refused_until_it_is_stated() {
    let secret = format!("auth.shared_secret = \"{}\"", "s".repeat(32));
    let mut files = vec![
        cluster(&secret, ""),
        cluster("tls.self_signed = true", ""),
        format!("encryption.key = \"{}=\"", "A".repeat(43)),
    ];
    for (key, _) in security_keys().iter().filter(|it| it.0.ends_with("_file")) {
        let line = format!("{key} = \"own.pem\"");
        files.push(match line.strip_prefix("cluster.") {
            Some(line) => cluster(line, ""),
            None => line,
        });
    }
    for file in files {
        let (passes, said) = check(&file, &[], "");
        assert!(!passes, "{file}\n{said}");
        let is_for_all_nodes = file.contains("[cluster]") || file.contains("encryption");
        assert_eq!(said.contains("An existing cluster"), is_for_all_nodes);
        let (_, advice) = said.split_once("or set ").expect(&said);
        let variable = advice.split(['.', '\n']).next().unwrap();
        let (passes, said) = check(&file, &[variable], "");
        assert!(passes && said.contains(INEFFECTIVE), "{file}\n{said}");
        assert!(said.ends_with("node.toml: 1 warning\n"), "{said}");
    }
    let edited = example().replace("core/certs/iggy_cert.pem", "own.pem");
    assert_eq!(alarms(&edited, &[]).len(), 3);
    assert_eq!(alarms("", &[("IGGY_HTTP_TLS_KEY_FILE", "a")]).len(), 1);
}

fn check_with(file: &str, flags: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), file).unwrap();
    let mut command = Command::new(server::program_under_test());
    command.args(["config", "check", "node.toml"]).args(flags);
    command.env_clear().current_dir(&folder).output().unwrap()
}

#[test]
fn strict_fails_at_a_warning_and_json_says_the_same() {
    for (file, codes, problems, warnings) in [
        ("", [0, 0], 0, 0),
        ("heartbeat.future = 1", [0, 1], 0, 1),
        ("\nhttp.tls.enable = true", [1, 1], 1, 0),
    ] {
        for (flags, code) in [&[][..], &["--strict"]].into_iter().zip(codes) {
            let output = check_with(file, flags);
            assert_eq!(output.status.code(), Some(code), "{file} {flags:?}");
            assert_eq!(text(&output).contains("no problem"), file.is_empty());
            let output = check_with(file, &[flags, &["--json"]].concat());
            assert_eq!(output.status.code(), Some(code), "{file} {flags:?}");
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(report["ok"], code == 0);
            assert_eq!(report["problems"].as_array().unwrap().len(), problems);
            assert_eq!(report["warnings"].as_array().unwrap().len(), warnings);
            if problems > 0 {
                assert_eq!(report["problems"][0]["line"], json!(2));
                assert_eq!(report["problems"][0]["key"], "http.tls.enable");
            }
        }
    }
}

#[test]
fn a_node_with_a_near_miss_may_not_stop_and_does_not_start() {
    let nodes = &mut Deployment::new(Setup {
        sections: "[http.tls]\nenabled = false\ncert_file = \"own.pem\"".into(),
        ..Setup::new(3)
    });
    nodes.start_all();
    nodes.wait_status(0);
    let status = text(&nodes.status(0));
    assert_eq!(status.matches("(security_setting_ignored)").count(), 3);

    nodes.configure_with(0, "[tcp.tls]\nenable = true");
    let output = nodes.may_stop(0).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    nodes.stop(&[0]);
    nodes.start(0);
    assert_eq!(nodes.wait_exit(0).code(), Some(1));
    for said in [text(&output), nodes.log(0)] {
        assert!(said.contains("did you mean tcp.tls.enabled?"), "{said}");
    }
}
