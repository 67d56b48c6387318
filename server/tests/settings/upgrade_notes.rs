//! The steps of the upgrade from 0.7.0 that `config check` reports as notes.

use super::{check, cluster};

/// With these, no step concerns a single node.
const SETTLED: [&str; 6] = [
    "IGGY_PARTITION_DEFAULT_DURABILITY=replicated",
    "IGGY_NODE_FEATURE_LEVEL_MAX=5",
    "IGGY_LOGGING_FILE_ENABLED=false",
    "IGGY_ROOT_PASSWORD=a-password",
    "IGGY_HTTP_ENABLED=false",
    "IGGY_WEBSOCKET_ENABLED=false",
];
const HTTP: &str = "IGGY_HTTP_ENABLED=true";
const WEBSOCKET: &str = "IGGY_WEBSOCKET_ENABLED=true";
const ISSUER: &str = "[[http.jwt.trusted_issuers]]\nissuer = \"https://issuer.test\"\n\
                      audience = \"a\"\njwks_url = \"https://issuer.test/keys\"\nuser_id = 1\n";

/// The notes about a file that passes, with `variables` laid over [`SETTLED`].
#[track_caller]
fn notes(file: &str, variables: &[&str]) -> Vec<String> {
    let (passes, told) = check(file, &[&SETTLED, variables].concat(), "");
    assert!(passes, "{told}");
    let notes = told.lines().filter_map(|it| it.split_once(": note: "));
    Vec::from_iter(notes.map(|(_, note)| note.to_owned()))
}

#[track_caller]
fn assert_noted(words: &str, is_expected: bool, file: &str, variables: &[&str]) {
    let notes = notes(file, variables);
    let is_noted = notes.iter().any(|note| note.contains(words));
    assert_eq!(is_noted, is_expected, "{words}: {notes:#?}");
}

#[test]
fn the_defaults_have_notes_and_no_problem_and_the_conversion_comes_first() {
    let (passes, told) = check("", &[], "");
    let lines = Vec::from_iter(told.lines());
    assert!(passes && lines[0].contains("upgrade from 0.7.0"), "{told}");
    assert!(
        lines[1].contains("convert to `persisted` an hour"),
        "{told}"
    );
    for words in ["feature_level_max", "root.password", "logging.path"] {
        assert!(told.contains(words), "{words}: {told}");
    }
    assert_eq!(lines.last(), Some(&"node.toml: no problem"));
    assert_eq!(check("", &SETTLED, "").1, "node.toml: no problem\n");
}

#[test]
fn each_step_of_a_single_node_is_noted_where_it_applies() {
    for (variable, key) in [
        (
            "IGGY_PARTITION_DEFAULT_DURABILITY=persisted",
            "partition.default_durability",
        ),
        ("IGGY_NODE_FEATURE_LEVEL_MAX=6", "node.feature_level_max"),
        ("IGGY_CONFIG_PATH=no-such-file.toml", "IGGY_CONFIG_PATH"),
        ("IGGY_LOGGING_FILE_ENABLED=true", "logging.path"),
        (
            "IGGY_LOGGING_LEVEL=info,biplane_server::core=debug",
            "logging.level",
        ),
        ("RUST_LOG=biplane_server::http=debug", "logging.level"),
    ] {
        let notes = notes("", &[variable]);
        assert!(notes.len() == 1 && notes[0].starts_with(key), "{notes:#?}");
    }
    for variable in [
        "IGGY_CONFIG_PATH=node.toml",
        "RUST_LOG=biplane_server=debug,biplane_server_core::boot=trace",
    ] {
        assert_eq!(notes("", &[variable]), [""; 0], "{variable}");
    }
}

#[test]
fn each_step_of_http_and_websocket_is_noted_where_it_applies() {
    assert_noted("log in again", true, "", &[HTTP]);

    let open = "http.address = \"0.0.0.0:3000\"\nnode.insecure_network = true\n";
    assert_noted("write http://", true, open, &[HTTP]);
    assert_noted("write http://", false, open, &[]);
    assert_noted("write http://", false, "", &[HTTP]);

    assert_noted("`username`", true, ISSUER, &[HTTP]);
    let named = format!("{ISSUER}username = \"partner\"\n");
    assert_noted("`username`", false, &named, &[HTTP]);

    assert_noted("default is now empty", true, "", &[HTTP]);
    assert_noted("default is now empty", true, "", &[WEBSOCKET]);
    let listed = "[http.cors]\nallowed_origins = [\"https://ui.test\"]\n";
    assert_noted("allowed_origins", false, listed, &[HTTP]);
    assert_noted("applies to WebSocket too", true, listed, &[WEBSOCKET]);
    let all = "IGGY_HTTP_CORS_ALLOWED_ORIGINS=[*]";
    assert_noted("allowed_origins", false, "", &[HTTP, WEBSOCKET, all]);
}

#[test]
fn each_step_of_a_cluster_is_noted_where_it_applies() {
    let plain = cluster("", "");
    assert_noted("all its nodes are up", true, &plain, &[]);
    let decided = cluster("first_boot_waits_for_all_nodes = true", "");
    assert_eq!(notes(&decided, &[]), [""; 0]);

    let secret = "0123456789abcdef".repeat(2);
    assert_noted("auto_commit", true, &plain, &[HTTP]);
    let jwt = format!("IGGY_HTTP_JWT_ENCODING_SECRET={secret}");
    assert_noted("auto_commit", false, &plain, &[HTTP, &jwt]);
    let auth = format!("auth = {{ enabled = true, shared_secret = \"{secret}\" }}");
    assert_noted("auto_commit", false, &cluster(&auth, ""), &[HTTP]);
}
