//! No command prints a secret, in whatever wrong form or place it was given.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use tempfile::TempDir;

use crate::support::dev_cluster::text;
use crate::support::server;

/// A valid encryption key, shared secret and password, which could also be a name in TOML.
const SECRET: &str = "qwertzuiopasdfghjklyxcvbnmqwertzuiopasdfghg=";
/// Every form has one of these parts.
const PARTS: [&str; 2] = ["asdfghjkl", "271828182845"];
const OTHER_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

// In these forms, $S is the secret, $B the same without its `=`, $V the setting's variable, $T its
// table, and $K its key in that table.
const VARIABLES: [(&str, &str); 20] = [
    ("$V", "$S"),
    ("$V", "$B"),
    ("$V", " $S\n"),
    ("$V", "\"$S\""),
    ("$V", "$S,$S"),
    ("$V", "[$S]"),
    ("$V", "[\"$S\", 1]"),
    ("$V", "[$S"),
    ("$V", "[[$S]]"),
    ("$V", "271828182845904523"),
    ("$V", "[271828182845904523]"),
    ("$V_0", "$S"),
    ("$V_FILE", "$S"),
    ("$V:$B", "="),
    ("IGGY_$K", "$S"),
    ("IGGY_$T", "$S"),
    ("IGGY_CLUSTER_NAME", "shop$V=$S"),
    ("IGGY_CONFIG_PATH", "node.toml $V=$S"),
    ("IGGY_ENV_PATH", ".env $V=$S"),
    ("RUST_LOG", "info=x $V=$S"),
];
const ENV_FILES: [&str; 7] = [
    "$V=\"$S",
    "$V: $S",
    "$V=\n$S",
    "$V=[\n$S,\n]",
    "$V=$$S #x",
    "IGGY_TCP_ENABLED=true $V=$S",
    "IGGY_LOGGING_LEVEL=\"info\n$V=$S\"",
];
const FILES: [&str; 21] = [
    "[$T]\n$K = \"$S\"",
    "[$T]\n$K = [\"$S\"]",
    "[$T]\n$K = [[\"$S\"]]",
    "[$T]\n$K = { a = \"$S\" }",
    "[$T]\n$K = 271828182845904523",
    "[$T]\n$K = $S",
    "[$T]\n$K = \"$S",
    "[$T]\n$K = \"$S\\q\"",
    "[$T]\n$K = [\n$S\n]",
    "[$T]\n$K =\n$S",
    "[$T]\n$K: \"$S\"",
    "[$T]\n$K = \"$S\"\n$K = \"$S\"",
    "[$T]\n$Kx = \"$S\"",
    "$K = \"$S\"",
    "[cluster]\n$K = \"$S\"",
    "[[cluster.nodes]]\n$K = \"$S\"",
    "[system.$T]\n$K = \"$S\"",
    "$T = \"$S\"",
    "[[$T]]\n$K = \"$S\"",
    "[[$T.$K]]\na = \"$S\"",
    "$V=\"$S\"",
];
/// The commands that read the configuration, besides `config check`.
const READERS: [&str; 5] = [
    "serve",
    "config path",
    "may-stop",
    "restore none",
    "recover rejoin",
];

/// A folder in which every command ends by itself.
struct Host {
    folder: TempDir,
    /// The only address that a command gets. No node can listen there.
    taken: TcpListener,
}

impl Host {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        // `serve` logs its configuration, reads its secrets, and then refuses this data folder.
        fs::create_dir(folder.path().join("local_data")).unwrap();
        fs::write(folder.path().join("local_data/encryption.fingerprint"), "x").unwrap();
        let host = Self {
            folder,
            taken: TcpListener::bind("127.0.0.1:0").unwrap(),
        };
        host.write("", "");
        host
    }

    fn write(&self, file: &str, env_file: &str) {
        fs::write(self.folder.path().join("node.toml"), file).unwrap();
        fs::write(self.folder.path().join(".env"), env_file).unwrap();
    }

    /// Returns the exit code and the output.
    fn run(&self, words: &[&str], variables: &[(String, String)]) -> (i32, String) {
        let address = self.taken.local_addr().unwrap().to_string();
        let output = Command::new(server::program_under_test())
            .args(words)
            .env_clear()
            .env("BIPLANE_HOME", self.folder.path())
            .env("IGGY_CONFIG_PATH", "node.toml")
            .envs(["IGGY_TCP_ADDRESS", "BIPLANE_ADDRESS"].map(|name| (name, &address)))
            .envs(variables.iter().cloned())
            .current_dir(&self.folder)
            .output()
            .unwrap();
        (output.status.code().unwrap(), text(&output))
    }
}

fn shows_secret(told: &str) -> bool {
    PARTS.iter().any(|part| told.to_lowercase().contains(part))
}

/// The table and key of each setting that `is_wanted`, from `biplane config example`.
fn settings(is_wanted: impl Fn(&str, &str) -> bool) -> Vec<(String, String)> {
    let (_, example) = Host::new().run(&["config", "example"], &[]);
    let (mut table, mut found) = ("", Vec::new());
    for line in example.lines().map(|line| line.trim_start_matches("# ")) {
        if line.starts_with('[') && line.ends_with(']') {
            table = line.trim_matches(['[', ']']);
        } else if let Some((key, _)) = line.split_once(" = ")
            && !key.contains(' ')
            && is_wanted(table, key)
        {
            found.push((table.to_owned(), key.to_owned()));
        }
    }
    found
}

fn variable_of(table: &str, key: &str) -> String {
    format!("IGGY_{table}_{key}")
        .to_uppercase()
        .replace('.', "_")
}

/// Gives one setting the secret in every form. Returns what shows it.
fn leaks_of(table: &str, key: &str) -> Vec<String> {
    let variable = variable_of(table, key);
    let fill = |form: &str| {
        let form = form.replace("$V", &variable);
        let form = form.replace("$T", table).replace("$K", key);
        form.replace("$S", SECRET)
            .replace("$B", SECRET.trim_end_matches('='))
    };
    let of_variables = VARIABLES.map(|(name, value)| (Some((fill(name), fill(value))), "", ""));
    let cases = of_variables
        .into_iter()
        .chain(ENV_FILES.map(|form| (None, "", form)))
        .chain(FILES.map(|form| (None, form, "")));
    // Some rules apply only once a feature is on.
    let switches = [
        ("IGGY_ENCRYPTION_ENABLED", "true"),
        ("IGGY_ENCRYPTION_KEY", OTHER_KEY),
        ("IGGY_HTTP_JWT_USE_BASE64_SECRET", "true"),
    ];
    let switches = switches.iter().filter(|(name, _)| *name != variable);
    let switches = Vec::from_iter(switches.map(|it| (it.0.to_owned(), it.1.to_owned())));
    let (host, mut leaks) = (Host::new(), Vec::new());
    for ((own, file, env_file), reader) in cases.zip(READERS.iter().cycle()) {
        host.write(&fill(file), &fill(env_file));
        let mut run = |command: &str, variables: &[(String, String)]| {
            let (code, told) = host.run(&Vec::from_iter(command.split(' ')), variables);
            assert!(code <= 1, "{command}: {told}");
            let lines = told.lines().filter(|line| shows_secret(line));
            leaks.extend(lines.map(|line| format!("{command}: {line}")));
            code == 0
        };
        let off = Vec::from_iter(own);
        for variables in [&off, &[&switches[..], &off].concat()] {
            // `config check` prints every problem, and the other commands the first one.
            if !run("config check node.toml", variables) {
                run(reader, variables);
                break;
            }
            run("serve", variables);
        }
    }
    leaks
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_setting_for_a_secret_is_printed_in_any_wrong_form() {
    // The names decide, so that this also finds a new secret that the schema takes for plain text.
    let mut secrets = settings(|_, key| {
        let last = key.rsplit('_').next().unwrap();
        ["secret", "secrets", "key", "keys", "password", "token"].contains(&last)
    });
    assert!(secrets.len() >= 8, "{secrets:?}");
    secrets.push(("root".to_owned(), "password".to_owned()));
    let leaks = secrets.iter().flat_map(|(table, key)| leaks_of(table, key));
    let leaks = Vec::from_iter(leaks);
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}

#[test]
fn a_secret_in_the_setting_for_its_switch_file_or_url_is_not_printed() {
    let host = Host::new();
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----\n");
    let url = format!("https://user:{SECRET}@127.0.0.1");
    let is_beside_secret = |table: &str, key: &str| {
        ["encryption", "cluster.auth", "http.jwt"].contains(&table)
            && ["enabled", "clock_skew", "algorithm", "retired_keys"].contains(&key)
    };
    let cases = [
        (settings(is_beside_secret), SECRET),
        (settings(|_, key| key == "key_file"), pem.as_str()),
        (settings(|_, key| key == "endpoint"), url.as_str()),
        (settings(|_, key| key == "address"), url.as_str()),
    ];
    for (settings, value) in cases {
        assert!(!settings.is_empty(), "{value}");
        let of = |(table, key): &(String, String)| (variable_of(table, key), value.to_owned());
        let variables = Vec::from_iter(settings.iter().map(of));
        for words in [&["config", "check", "node.toml"][..], &["serve"]] {
            let (_, told) = host.run(words, &variables);
            assert!(!shows_secret(&told), "{told}");
        }
    }
}

#[test]
fn no_error_about_the_command_line_prints_a_secret() {
    let host = Host::new();
    let (_, help) = host.run(&["--help"], &[]);
    let listed = help.lines().filter_map(|line| line.strip_prefix("  "));
    let commands = listed.filter_map(|line| line.split(' ').next());
    let commands = Vec::from_iter(commands.filter(|it| *it != "biplane"));
    assert!(commands.contains(&"may-stop"), "{help}");
    let lines = commands.iter().map(|it| format!("{it} --password:$S"));
    let others = [
        "IGGY_ROOT_PASSWORD=$S",
        "serve IGGY_ENCRYPTION_KEY=$S",
        "serve $S",
        "serve --encryption-key=$S",
        "serve --with-default-root-credentials=iggy:$S",
        "recover root-password --password-stdin=$S",
        "recover root-password --password-stdin $S",
        "user password alice $S",
        "status --password two asdfghjkl",
        "status --token --asdfghjkl",
        "status --address iggy://iggy:$S@127.0.0.1:1",
        "status --address iggy:asdfghjkl,x@127.0.0.1:1",
        "verify s3://id:$S@bucket/prefix",
        "restore https://id:$S@127.0.0.1/prefix",
    ];
    for line in lines.chain(others.map(str::to_owned)) {
        let line = line.replace("$S", SECRET);
        let (code, told) = host.run(&Vec::from_iter(line.split(' ')), &[]);
        assert!(code != 0 && !shows_secret(&told), "{line}: {told}");
    }
    let (code, told) = host.run(&["serve", "--fresh", SECRET], &[]);
    assert!(code == 2 && told.contains("argument 3 is not"), "{told}");
    for slip in [&["serve", "--frseh"][..], &["stauts"]] {
        let (code, told) = host.run(slip, &[]);
        assert!(code == 2 && told.contains(slip[slip.len() - 1]), "{told}");
    }
}
