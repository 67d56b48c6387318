//! The defaults of the image, and what wins over them, and the volume that it chooses.

use biplane_server::config::{Config, Identity, Variables};

use super::{deploy, image_variables};

fn in_image(file: &str, variables: &[(&str, &str)]) -> Config {
    let own = variables.iter().map(|it| (it.0.into(), it.1.into()));
    let checked = Config::check(file, &Variables::of(image_variables().chain(own)));
    assert_eq!(checked.problems, []);
    checked.config.expect("a configuration")
}

fn advertised(config: &Config) -> String {
    let identity = Identity::new(config, None).expect("a single node");
    identity.own().advertised.clone()
}

#[test]
fn the_image_keeps_data_in_its_volume_and_listens_on_the_ports_it_exposes() {
    let (config, dockerfile) = (in_image("", &[]), deploy("Dockerfile"));
    assert!(dockerfile.contains(&format!("\nVOLUME {}\n", config.path)));
    let exposed = dockerfile.lines().find_map(|it| it.strip_prefix("EXPOSE "));
    let exposed: Vec<&str> = exposed.expect("ports").split(' ').collect();
    for (address, protocol) in [
        (&config.tcp.address, ""),
        (&config.websocket.address, ""),
        (&config.http.address, ""),
        (&config.quic.address, "/udp"),
    ] {
        let port = address.strip_prefix("0.0.0.0:").expect("a wildcard");
        assert!(exposed.contains(&&*format!("{port}{protocol}")), "{port}");
    }
    assert_eq!(advertised(&config), "127.0.0.1");
}

#[test]
fn the_file_wins_over_the_image_and_variables_over_both() {
    let file = "path = \"/from/file\"\n[tcp]\naddress = \"10.0.0.5:7000\"\n";
    let config = in_image(file, &[]);
    assert_eq!(config.path, "/from/file");
    assert_eq!(config.tcp.address, "10.0.0.5:7000");
    assert_eq!(config.http.address, "0.0.0.0:3000");
    assert_eq!(advertised(&config), "10.0.0.5");

    let variables = [
        ("IGGY_PATH", "/from/variable"),
        ("IGGY_TCP_ADDRESS", "0.0.0.0:7001"),
        ("IGGY_NODE_ADVERTISED_ADDRESS", "broker"),
    ];
    let config = in_image(file, &variables);
    assert_eq!(config.path, "/from/variable");
    assert_eq!(config.tcp.address, "0.0.0.0:7001");
    assert_eq!(advertised(&config), "broker");
}

#[test]
fn the_image_has_the_certificate_authorities() {
    let dockerfile = deploy("Dockerfile");
    let (_, last_stage) = dockerfile.rsplit_once("\nFROM ").expect("a stage");
    let installs = |it: &str| it.contains("apt-get install") && it.contains(" ca-certificates");
    assert!(last_stage.lines().any(installs));
}

#[test]
fn one_service_builds_the_image_and_all_come_back_after_a_reboot() {
    let compose = deploy("compose.yaml");
    let (shared, services) = compose.split_once("\nservices:\n").expect("services");
    assert!(!shared.contains(" build:"));
    assert_eq!(services.matches(" build:").count(), 1);
    assert!(shared.contains("\n  pull_policy: never\n"));
    assert!(shared.contains("\n  restart: unless-stopped\n"));
}

/// The entry point on folders of the test, printing what the node would be given.
#[cfg(target_os = "linux")]
mod entry_point {
    use std::fs;
    use std::process::Command;

    use super::{deploy, image_variables};

    const IGGY: &str = "/app/local_data";
    const OWN_DATA: (&str, &str) = ("own/metadata/journal.wal", "");
    const IGGY_DATA: (&str, &str) = ("app/local_data/metadata/journal.wal", "");

    struct Container {
        root: tempfile::TempDir,
        /// The mount that holds Apache Iggy's folder.
        mount: &'static str,
    }

    impl Container {
        fn with(files: &[(&str, &str)]) -> Self {
            let root = tempfile::tempdir().unwrap();
            for folder in ["own", "app/local_data"] {
                fs::create_dir_all(root.path().join(folder)).unwrap();
            }
            for (name, text) in files {
                let path = root.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            Self { root, mount: IGGY }
        }

        /// `IGGY_PATH` and the arguments as the binary gets them, or the refusal.
        fn run(&self, arguments: &[&str]) -> Result<String, String> {
            let root = self.root.path().canonicalize().unwrap();
            let prefix = root.display().to_string();
            let script = deploy("entrypoint.sh")
                .replace("exec $binary", "finish")
                .replace("/var/lib/biplane", &format!("{prefix}/own"))
                .replace("/app", &format!("{prefix}/app"))
                .replace("/usr/local/bin/biplane", "$PROGRAM");
            let stubs = format!(
                "findmnt() {{ echo {}; }}; finish() {{ echo ${{IGGY_PATH:-}} \"$@\"; exit; }}",
                self.mount
            );
            let output = Command::new("bash")
                .args(["-c", &format!("{stubs}\n{script}"), "biplane"])
                .args(arguments)
                .env_clear()
                .env("PATH", "/usr/bin:/bin")
                .env("PROGRAM", env!("CARGO_BIN_EXE_biplane"))
                .envs(image_variables())
                .current_dir(root.join("own"))
                .output()
                .expect("bash runs");
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().replace(&prefix, "");
            if output.status.success() {
                Ok(text(&output.stdout))
            } else {
                Err(text(&output.stderr))
            }
        }
    }

    #[test]
    fn nothing_changes_without_the_volume_of_apache_iggy() {
        let mut container = Container::with(&[]);
        container.mount = "/";
        assert_eq!(container.run(&[]).unwrap(), "");
        assert_eq!(container.run(&["--fresh"]).unwrap(), "--fresh");
    }

    #[test]
    fn all_commands_on_a_data_folder_take_that_volume() {
        for files in [&[][..], &[IGGY_DATA]] {
            let container = Container::with(files);
            assert_eq!(container.run(&[]).unwrap(), IGGY);
            for word in ["serve", "restore", "recover", "--replica-id=1"] {
                assert_eq!(container.run(&[word]).unwrap(), format!("{IGGY} {word}"));
            }
        }
    }

    #[test]
    fn data_stays_in_the_old_volume_and_is_missed_without_it() {
        let container = Container::with(&[OWN_DATA]);
        assert_eq!(container.run(&[]).unwrap(), "");
        fs::remove_dir_all(container.root.path().join("own/metadata")).unwrap();
        let refusal = container.run(&[]).unwrap_err();
        assert!(
            refusal.contains("a volume that this one lacks"),
            "{refusal}"
        );
        assert_eq!(container.run(&["-f"]).unwrap(), format!("{IGGY} -f"));
        assert_eq!(container.run(&[]).unwrap(), IGGY);
    }

    #[test]
    fn data_in_both_volumes_needs_a_choice() {
        let container = Container::with(&[OWN_DATA, IGGY_DATA]);
        let refusal = container.run(&["--fresh"]).unwrap_err();
        assert!(
            refusal.contains("both /own and /app/local_data"),
            "{refusal}"
        );
        assert_eq!(container.run(&["--data=/own"]).unwrap(), "--data=/own");
        assert_eq!(container.run(&["status"]).unwrap(), "status");
    }

    #[test]
    fn no_node_starts_empty_beside_data_of_another_path() {
        let container = Container::with(&[("own/local_data/metadata/journal.wal", "")]);
        let refusal = container.run(&[]).unwrap_err();
        assert!(refusal.contains("is empty, and the volume"), "{refusal}");
    }

    #[test]
    #[ignore = "slow: scripts/test-thorough"]
    fn an_absolute_path_wins_and_that_of_apache_iggy_means_its_volume() {
        let file = "own/core/server/config.toml";
        for (name, text, expected) in [
            (file, "path = \"/data\"\n", ""),
            (file, "\u{feff}\"path\"='/my data' # here\r\n", ""),
            (file, "path = \"elsewhere\"", ""),
            (
                file,
                "# path = \"/data\"\n[logging]\npath = \"/logs\"",
                IGGY,
            ),
            (file, "path = \"local_data\"\r\n", IGGY),
            (file, "path = './local_data/1'", "/app/local_data/1"),
            (file, r#"path = "local\u005fdata""#, IGGY),
            (file, "path = '''\nlocal_data'''", IGGY),
            (file, "path = '/var/lib/biplane'", ""),
            (
                ".env",
                "NODE=2\nIGGY_PATH=local_data/${NODE}",
                "/app/local_data/2",
            ),
            (".env", "export IGGY_PATH=/data\n", ""),
            (".env", "IGGY_PATH=local_data # here\n", IGGY),
            (".env", "IGGY_CONFIG_PATH=named.toml\n", ""),
        ] {
            let named = ("own/named.toml", "path = '/data'");
            let container = Container::with(&[(name, text), named]);
            assert_eq!(container.run(&[]).unwrap(), expected, "{text}");
            let flag = container.run(&["--config", "named.toml"]).unwrap();
            assert!(name == ".env" || flag == "--config named.toml", "{flag}");
        }
        let container = Container::with(&[(file, "path = '/data")]);
        assert!(container.run(&[]).unwrap_err().contains("invalid TOML"));
    }
}
