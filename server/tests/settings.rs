//! What `biplane config check` and a boot make of settings and files from elsewhere: those of a
//! later Apache Iggy, variables of other programs, `.env` files and certificates.

pub(crate) mod file_modes;
mod near_misses;
mod open_ports;
mod secrets;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::web_tls::{Authority, Certificate};
use crate::support::{PASSWORD, server};

/// Whether a file passes with these variables and this `.env` file, and what is printed.
fn check(file: &str, variables: &[&str], env_file: &str) -> (bool, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), file).unwrap();
    fs::write(folder.path().join(".env"), env_file).unwrap();
    let output = Command::new(server::program_under_test())
        .args(["config", "check", "node.toml"])
        .env_clear()
        .envs(variables.iter().map(|pair| pair.split_once('=').unwrap()))
        .current_dir(&folder)
        .output()
        .unwrap();
    (output.status.success(), text(&output))
}

/// Three nodes, with more keys for `[cluster]` and for each entry.
fn cluster(keys: &str, entry_keys: &str) -> String {
    let entry = |id| {
        format!(
            "[[cluster.nodes]]\nname = \"n{id}\"\nip = \"127.0.0.1{id}\"\nreplica_id = {id}\n\
             ports = {{ tcp = 1, tcp_replica = 2, http = 3, websocket = 4, quic = 5 }}\n\
             {entry_keys}\n"
        )
    };
    let roster: String = (0..3).map(entry).collect();
    format!("[cluster]\nenabled = true\n{keys}\n{roster}")
}

#[test]
fn settings_that_ask_for_nothing_get_a_warning() {
    for (file, key) in [
        (
            cluster("default_replication_factor = \"all\"", ""),
            "factor",
        ),
        (cluster("default_replication_factor = 3", ""), "factor"),
        (
            cluster("coordinator.replica_connections_per_peer = 1", ""),
            "per_peer",
        ),
        (cluster("", "rack = \"a\""), "cluster.nodes[2].rack"),
        (
            "cluster.default_replication_factor = 1".to_owned(),
            "factor",
        ),
        (
            "[external_auth]\nenabled = false\nurl = \"x\"".to_owned(),
            "external_auth.url",
        ),
        (
            "[archiver]\nenabled = false\nbucket = \"x\"".to_owned(),
            "archiver",
        ),
        ("metadata.partitions_max = 0".to_owned(), "partitions_max"),
    ] {
        let (passes, said) = check(&file, &[], "");
        assert!(
            passes && said.contains(&format!("{key} has no effect")),
            "{file}\n{said}"
        );
    }
    let variables = [
        "IGGY_CLUSTER_DEFAULT_REPLICATION_FACTOR=all",
        "IGGY_CLUSTER_COORDINATOR_REPLICA_CONNECTIONS_PER_PEER=1",
        "IGGY_CLUSTER_NODES_1_RACK=a",
        "IGGY_EXTERNAL_AUTH_ENABLED=false",
        "IGGY_EXTERNAL_AUTH_URL=hunter2",
        "IGGY_METADATA_PARTITIONS_MAX=0",
        "IGGY_SHARDING_DEFERRED_POLL_MAX_WAIT=30s",
        "IGGY_SHARDING_DEFERRED_POLL_MAX_READ_BYTES=1 MiB",
        "IGGY_MESSAGE_BUS_CLIENT_QUEUE_CAPACITY=8",
        "IGGY_HTTP_COMPRESSION_ENABLED=false",
        "IGGY_TOKEN=hunter2",
        "IGGY_PAT=hunter2",
        "IGGY_VERSION=0.10.0",
        "IGGY_HOST=iggy",
        "IGGY_ADDRESS=iggy:8090",
        "IGGY_SERVER_ADDRESS=iggy:8090",
        "IGGY_CONNECTION_STRING=hunter2",
        "IGGY_TOPIC=orders",
        "IGGY_PARTITION_ID=1",
    ];
    let (passes, said) = check(&cluster("", ""), &variables, "");
    assert!(passes && !said.contains("hunter2"), "{said}");
    for (name, _) in variables.iter().filter_map(|pair| pair.split_once('=')) {
        assert!(
            said.contains(&format!("{name} has no effect")),
            "{name}: {said}"
        );
    }
    let others = ["BIPLANE_ADDRESS=a:1", "BIPLANE_PROFILE=b", "AWS_REGION=c"];
    let (passes, said) = check("", &others, "AWS_SECRET_ACCESS_KEY=a$b\"\n");
    assert!(passes && !said.contains("warning"), "{said}");
}

#[test]
fn demands_and_near_misses_are_refused() {
    for (file, words) in [
        (
            cluster("default_replication_factor = 2", ""),
            "\"all\" or 3",
        ),
        (
            cluster("coordinator.replica_connections_per_peer = 4", ""),
            "only be 1",
        ),
        (cluster("heartbeat_timout = \"5s\"", ""), "no such key"),
        (cluster("", "advertised_adress = \"a\""), "no such key"),
        ("external_auth.enabled = true".to_owned(), "only be false"),
        (
            "external_auth.enable = true".to_owned(),
            "external_auth.enabled?",
        ),
        ("external_auth = true".to_owned(), "no such key"),
        ("archiver.enabled = true".to_owned(), "no such key"),
        ("htpp.enabled = false".to_owned(), "http.enabled?"),
    ] {
        let (passes, said) = check(&file, &[], "");
        assert!(!passes && said.contains(words), "{file}\n{said}");
    }
    for (variable, words) in [
        ("IGGY_CLUSTER_DEFAULT_REPLICATION_FACTOR=3", "\"all\" or 1"),
        ("IGGY_EXTERNAL_AUTH_ENABLED=true", "only be false"),
        ("IGGY_METADATA_PARTITIONS_MAX=10", "only be 0"),
        ("IGGY_ARCHIVER_ENABLED=true", "turns nothing on"),
        ("IGGY_PARTITION_ENFORCE_FSYNC=true", "durability"),
        ("IGGY_TOPIC_MESSAGE_EXPIRY=1h", "topic options"),
        ("IGGY_SYSTEM_PATH=data", "SYSTEM_"),
        ("IGGY_PAHT=data", "IGGY_PATH?"),
        ("IGGY_LOGING_LEVEL=debug", "IGGY_LOGGING_LEVEL?"),
        ("IGGY_logging__level=debug", "IGGY_LOGGING_LEVEL?"),
        ("IGGY_QUICK_ENABLED=false", "IGGY_QUIC_ENABLED?"),
        ("IGGY_CLUSTR_NODES_2_IP=a", "IGGY_CLUSTER_NODES_0_IP?"),
        (
            "IGGY_SHARED_SECRET=hunter2",
            "IGGY_CLUSTER_AUTH_SHARED_SECRET?",
        ),
        ("IGGY_ROOT_PASWORD=hunter2", "IGGY_ROOT_PASSWORD?"),
        ("IGGY_ROOT_USER=admin", "no key"),
        ("IGGY_HTTP_JWT_SECRET=hunter2", "no key"),
    ] {
        let (passes, said) = check("", &[variable], "");
        let is_refused = !passes && said.contains(words);
        assert!(
            is_refused && !said.contains("hunter2"),
            "{variable}: {said}"
        );
    }
}

#[test]
fn a_password_that_is_not_read_as_written_gets_a_warning() {
    let warning = |variables: &[&str], written: &str| {
        let env_file = format!("\u{feff}OTHER=x\r\nexport IGGY_ROOT_PASSWORD={written}\r\n");
        let (passes, said) = check("", variables, &env_file);
        assert!(passes && !said.contains("hunter"), "{written}: {said}");
        said.contains("IGGY_ROOT_PASSWORD")
    };
    for written in [
        "pass$hunter2",
        "$hunter2",
        "pa$$hunter",
        "hunter$",
        "hunter$OTHER",
        "${hunter}",
        "\"pass$hunter two\"",
        "two words$hunter!",
        "hunter #2",
        "hun'te'r",
        "\"hunter\\n\"",
        "\"hunter\n\"",
        "'hunter '",
    ] {
        assert!(warning(&[], written), "{written}");
    }
    for written in [
        "hunter2",
        "'pass$hunter2'",
        "pass\\$hunter2",
        "\"hunter two\" # the root user",
        "hunter#2",
        "hunter's",
        "${OTHER}hunter",
        "$OTHER",
    ] {
        assert!(!warning(&[], written), "{written}");
    }
    assert!(!warning(&["IGGY_ROOT_PASSWORD=pass$hunter"], "a$hunter"));
    assert!(warning(&["IGGY_ROOT_PASSWORD=hunter2\n"], ""));
    let (_, said) = check(
        "",
        &["IGGY_HTTP_JWT_ENCODING_SECRET=hunter2\r"],
        "IGGY_PATH=$NONE/a",
    );
    assert!(said.contains("SECRET ends with a newline") && said.contains("line 1: IGGY_PATH"));
}

#[test]
fn a_misread_password_stops_a_first_boot_and_no_later_one() {
    let node = &mut Deployment::new(Setup::new(1));
    let env_file = node.folder().join("node.env");
    node.set(0, "IGGY_ENV_PATH", env_file.to_str().unwrap());
    fs::write(
        env_file,
        format!("IGGY_ROOT_PASSWORD={PASSWORD}$hunter2\nIGGY_TOKEN=hunter2\n"),
    )
    .unwrap();
    node.set(0, "IGGY_ROOT_PASSWORD", "");
    node.start(0);
    assert_eq!(node.wait_exit(0).code(), Some(1));
    assert!(node.log(0).contains("single quotes"), "{}", node.log(0));

    node.set(0, "IGGY_ROOT_PASSWORD", PASSWORD);
    node.start(0);
    node.wait_ready(0);
    node.stop_all();
    node.set(0, "IGGY_ROOT_PASSWORD", "");
    node.start(0);
    node.renew_token(0);
    node.wait("the warnings", |node| {
        let log = node.log(0);
        assert!(!log.contains("hunter2"), "{log}");
        let warnings = ["line 1: IGGY_ROOT_PASSWORD", "IGGY_TOKEN has no effect"];
        let has_all = warnings.iter().all(|words| log.contains(words));
        has_all.then_some(()).ok_or(log)
    });
}

fn files(section: &str, cert: &Path, key: &Path) -> String {
    let switch = match section {
        "quic.certificate" => "self_signed = false",
        "http.tls" => "enabled = true",
        _ => "enabled = true\nself_signed = false",
    };
    format!("[{section}]\n{switch}\ncert_file = {cert:?}\nkey_file = {key:?}\n")
}

fn replicas(cert: &Path, key: &Path, ca_file: &Path) -> String {
    let auth = format!(
        "auth = {{ enabled = true, shared_secret = \"{}\" }}",
        "s".repeat(32)
    );
    let tls = files("cluster.tls", cert, key);
    format!("{}{tls}ca_file = {ca_file:?}\n", cluster(&auth, ""))
}

#[test]
fn config_check_reads_every_certificate_file() {
    let folder = tempfile::tempdir().unwrap();
    let [good, other] = ["good", "other"].map(|name| Certificate::new(folder.path(), name));
    let expired = Certificate::issue(folder.path(), "expired", "127.0.0.1", -1, None);
    let missing = folder.path().join("missing");
    for section in ["tcp.tls", "websocket.tls", "http.tls", "quic.certificate"] {
        for (cert, key, should_pass, words) in [
            (&*good.cert, &*good.key, true, "no problem"),
            (&missing, &missing, false, "2 problems"),
            (folder.path(), &good.key, false, "cert_file: cannot read"),
            (&good.cert, &good.cert, false, "holds no private key"),
            (&good.cert, &other.key, false, "KeyMismatch"),
            (&expired.cert, &expired.key, true, "has expired"),
        ] {
            let (passes, said) = check(&files(section, cert, key), &[], "");
            assert!(
                passes == should_pass && said.contains(words),
                "{section}: {said}"
            );
        }
    }
    let tcp = files("tcp.tls", &missing, &missing);
    assert!(check(&tcp, &["IGGY_TCP_ENABLED=false"], "").0);
    let (passes, said) = check(&tcp, &["IGGY_TCP_TLS_SELF_SIGNED=true"], "");
    assert!(passes && said.contains("generate a certificate"), "{said}");
    let (passes, said) = check(&replicas(&good.cert, &good.key, &missing), &[], "");
    assert!(!passes && said.contains("ca_file: cannot read"), "{said}");
    let (passes, said) = check(&replicas(&good.cert, &good.key, &other.cert), &[], "");
    assert!(passes && said.contains("does not trust"), "{said}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn pem_files_are_read_as_editors_save_them() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path());
    let own = Certificate::issue(folder.path(), "own", "127.0.0.1", 9, Some(&authority));
    let other = Certificate::new(folder.path(), "other");
    let forms: [fn(&str) -> Vec<u8>; 5] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("  {}", text.replace('\n', "\n  ")).into(),
        |text| text.trim_end().into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_be_bytes)
                .collect()
        },
    ];
    for (index, form) in forms.into_iter().enumerate() {
        let save = |name: &str, parts: &[&Path]| {
            let parts = parts.iter().map(|part| fs::read_to_string(part).unwrap());
            let path = folder.path().join(name);
            fs::write(&path, Vec::from_iter(parts.flat_map(|part| form(&part)))).unwrap();
            path
        };
        let bundle = save("bundle", &[&other.cert, &authority.cert]);
        let file = replicas(
            &save("cert", &[&own.cert]),
            &save("key", &[&own.key]),
            &bundle,
        );
        let (passes, said) = check(&file, &[], "");
        assert!(
            passes && !said.contains("does not trust"),
            "form {index}: {said}"
        );
        let node = &mut Deployment::new(Setup::new(1));
        node.set(0, "IGGY_TCP_TLS_ENABLED", "true");
        for (variable, name) in [("CERT", "cert"), ("KEY", "key")] {
            let file = folder.path().join(name);
            node.set(
                0,
                &format!("IGGY_TCP_TLS_{variable}_FILE"),
                file.to_str().unwrap(),
            );
        }
        node.start(0);
        node.wait("a TLS session", |node| own.session(node.address(0), &[]));
    }
}

#[test]
fn a_file_that_a_variable_names_must_exist() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("node.toml"), "").unwrap();
    let run = |words: &str, variable: &str, file: &str| {
        let output = Command::new(server::program_under_test())
            .args(words.split(' '))
            .env_clear()
            // A node that does boot fails at this address, before it listens.
            .envs([(variable, file), ("IGGY_TCP_ADDRESS", "none")])
            .current_dir(&folder)
            .output()
            .unwrap();
        (output.status.code(), text(&output))
    };
    for words in [
        "serve --replica-id 0",
        "config path",
        "may-stop --replica-id 0",
        "restore backup --replica-id 0",
        "recover rejoin",
    ] {
        for (variable, file) in [
            ("IGGY_CONFIG_PATH", "ndoe.toml"),
            ("IGGY_ENV_PATH", "ndoe.env"),
        ] {
            let (code, told) = run(words, variable, file);
            let is_named = told.contains(&format!("{file}: No such file"));
            assert!(code == Some(1) && is_named, "{words}: {told}");
        }
    }
    let overruled = run(
        "config path --config node.toml",
        "IGGY_CONFIG_PATH",
        "ndoe.toml",
    );
    assert_eq!(overruled.0, Some(0), "{}", overruled.1);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
}
