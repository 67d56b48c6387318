//! `biplane init`, and nodes that are started as it says.

use std::fs;
use std::process::{Command, Output};

use futures_rustls::pki_types::CertificateDer;
use futures_rustls::pki_types::pem::PemObject as _;
use serde_json::Value;

use super::site::{assert_fails, feed, isolate, printed};
use crate::backup::site::files;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::files::compile_library;
use crate::support::ports::HeldPorts;
use crate::support::{TestFolder, server, wait_until};

/// A folder, and the variables of the commands that run there.
struct Desk(TestFolder, Vec<(&'static str, String)>);

impl Desk {
    fn new() -> Self {
        Self(TestFolder::new(), Vec::new())
    }

    /// A line for a shell that finds the program under test, in a folder of the desk.
    fn shell(&self, folder: &str, line: &str) -> Command {
        let program = server::program_under_test();
        let path = format!("{}:/usr/bin:/bin", program.parent().unwrap().display());
        let mut shell = Command::new("sh");
        isolate(shell.args(["-c", line]), &self.0.path().join("home"));
        shell
            .env("PATH", path)
            .envs(self.1.iter().cloned())
            .current_dir(self.0.path().join(folder));
        shell
    }

    fn output(&self, line: &str) -> Output {
        self.shell(".", line).output().unwrap()
    }

    fn init(&self, words: &str) -> Value {
        let output = self.output(&format!("biplane init {words} --json"));
        serde_json::from_str(&printed(output)).unwrap()
    }

    fn until_success(&self, line: &str) -> String {
        wait_until(line, LIMIT, || {
            let output = self.output(line);
            output
                .status
                .success()
                .then(|| text(&output))
                .ok_or(text(&output))
        })
    }

    /// Runs the commands that `init` prints for these hosts.
    fn set_up(&self, hosts: &[&str]) -> Vec<Background> {
        self.set_up_at(hosts, HeldPorts::any(5).ports[0])
    }

    fn set_up_at(&self, hosts: &[&str], port: u16) -> Vec<Background> {
        let report = self.init(&format!("{} --first-port {port}", hosts.join(" ")));
        let commands = report["commands"].as_array().unwrap().iter();
        let mut commands = commands.map(|it| it.as_str().unwrap());
        let start = |(host, line): (&&str, &str)| {
            let folder = format!("cluster/{host}");
            let check = "IGGY_ENV_PATH=secrets.env biplane config check --strict cluster.toml";
            printed(self.shell(&folder, check).output().unwrap());
            let line = line.replace("biplane serve", "exec biplane serve --supervised");
            Background::start(&mut self.shell(&folder, &line))
        };
        let nodes = hosts.iter().zip(&mut commands).map(start).collect();
        commands.for_each(|line| drop(self.until_success(line)));
        printed(feed(
            &mut self.shell(".", "biplane produce s t --create"),
            b"first\n",
        ));
        assert_eq!(printed(self.output("biplane consume s t")), "first\n");
        nodes
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }
}

#[test]
fn the_printed_commands_run_a_single_node() {
    Desk::new().set_up(&["127.0.0.1"]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_nodes_run_as_printed_and_reload_renewed_certificates() {
    let (desk, hosts) = (Desk::new(), ["127.0.0.1", "127.0.0.2", "127.0.0.3"]);
    let mut nodes = desk.set_up(&hosts);
    desk.init("--renew cluster");
    for host in hosts {
        printed(desk.output(&format!(
            "cp cluster/renewal-1/{host}/node.* cluster/{host}"
        )));
    }
    // Four listeners for clients, and the replica links.
    nodes
        .iter_mut()
        .for_each(|node| node.wait_for("reloaded", 5));
    assert_eq!(printed(desk.output("biplane consume s t")), "first\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_grows_to_three_with_the_ca_and_the_password_that_its_clients_have() {
    let desk = Desk(TestFolder::new(), Vec::new());
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
    let port = HeldPorts::any(5).ports[0];
    let mut single = desk.set_up_at(&hosts[..1], port);
    assert!(single[0].terminate().success());

    let manual = include_str!("../../../docs/deployment.md");
    let (_, steps) = manual.split_once("## From one node to three").unwrap();
    let line = |start: &str| {
        let line = steps
            .lines()
            .map(str::trim)
            .find(|it| it.starts_with(start));
        line.unwrap().replace("10.0.0.", "127.0.0.")
    };
    printed(desk.output(&format!("{} --first-port {port}", line("biplane init"))));
    let start = |(id, host)| {
        let node = format!("--config cluster.toml --data data --replica-id {id}");
        let line = format!(
            "export IGGY_ENV_PATH=secrets.env; \
             biplane restore ../../cluster/127.0.0.1/data {node} --jumps first && \
             exec biplane serve --supervised {node}"
        );
        Background::start(&mut desk.shell(&format!("next/{host}"), &line))
    };
    let _nodes = Vec::from_iter(hosts.iter().enumerate().map(start));
    desk.until_success(&format!(
        "BIPLANE_PASSWORD=$(cat next/client/root.password) biplane login --username iggy \
         --address https://127.0.0.2:{} --cert-file cluster/client/ca.pem",
        port + 1
    ));
    desk.until_success("biplane status");
    assert_eq!(printed(desk.output("biplane consume s t")), "first\n");
}

#[test]
fn a_new_folder_keeps_the_names_and_a_changed_password_of_an_earlier_one() {
    let desk = Desk(TestFolder::new(), Vec::new());
    desk.init("a.example --name balancer.example");
    fs::write(
        desk.0.path().join("cluster/client/root.password"),
        "a #b$c\n",
    )
    .unwrap();
    desk.init("b.example --from cluster --out next");
    assert_eq!(desk.read("next/client/root.password"), b"a #b$c\n");
    let line = ". next/b.example/secrets.env; echo \"$IGGY_ROOT_PASSWORD\"";
    assert_eq!(printed(desk.output(line)), "a #b$c\n");
    let der = CertificateDer::from_pem_slice(&desk.read("next/b.example/node.pem")).unwrap();
    assert!(String::from_utf8_lossy(&der).contains("balancer.example"));
}

#[test]
fn a_renewal_keeps_the_ca_and_the_names_and_changes_no_file() {
    let desk = Desk::new();
    desk.init("a.example b.example c.example --name balancer.example");
    let before = files(desk.0.path());
    assert_fails(
        desk.output("biplane init 10.0.0.1"),
        1,
        "nothing is overwritten",
    );
    desk.init("--renew cluster moved.example");
    desk.init("--renew cluster");
    let after = files(desk.0.path());
    assert!(before.iter().all(|(name, bytes)| after[name] == *bytes));
    for (run, host) in [(1, "moved"), (2, "moved"), (2, "a"), (2, "c")] {
        let folder = format!("cluster/renewal-{run}/{host}.example");
        assert_eq!(
            desk.read(&format!("{folder}/ca.pem")),
            desk.read("cluster/client/ca.pem")
        );
        let pem = desk.read(&format!("{folder}/node.pem"));
        let der = CertificateDer::from_pem_slice(&pem).unwrap();
        let der = String::from_utf8_lossy(&der);
        assert!(der.contains("balancer.example") && der.contains(&format!("{host}.example")));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_name_is_served_over_ipv6_and_ipv4_and_on_a_kernel_without_ipv6() {
    let world = TestFolder::new();
    let folder = world.path().display().to_string();
    compile_library("surroundings/shim.c", &world.path().join("names.so"));
    compile_library("commands/failing.c", &world.path().join("failing.so"));
    fs::create_dir(world.path().join("names")).unwrap();
    for (address, failing) in [("::1", ""), ("127.0.0.1", ""), ("127.0.0.1", "ipv6")] {
        fs::write(world.path().join("names/node.example"), address).unwrap();
        let variables = vec![
            (
                "LD_PRELOAD",
                format!("{folder}/names.so {folder}/failing.so"),
            ),
            ("SURROUNDINGS", folder.clone()),
            ("FAILING", failing.to_owned()),
        ];
        let desk = Desk(TestFolder::new(), variables);
        let nodes = desk.set_up(&["node.example"]);
        assert!(
            nodes[0].told().contains("transport=\"quic\""),
            "{}",
            nodes[0].told()
        );
    }
}

#[test]
fn git_takes_no_file_of_a_run_or_of_a_renewal() {
    let desk = Desk::new();
    desk.init("10.0.0.1");
    desk.init("--helm shop --out chart");
    let added = "git init -q && git add -A && git ls-files";
    assert_eq!(printed(desk.output(added)), "");
    // The folder of an older release has no such file.
    printed(desk.output("rm cluster/.gitignore"));
    desk.init("--renew cluster");
    assert!(!printed(desk.output(added)).contains("renewal"));
}

#[test]
fn a_certificate_spans_at_most_the_825_days_that_apple_accepts() {
    // Each begins a day before the run.
    for (flags, days) in [
        ("", 825),
        ("--days 825", 825),
        ("--days 1", 2),
        ("--days 900", 901),
    ] {
        let desk = Desk::new();
        desk.init(&format!("10.0.0.1 {flags}"));
        let der = CertificateDer::from_pem_slice(&desk.read("cluster/10.0.0.1/node.pem")).unwrap();
        // The validity is the only sequence of two times.
        let times =
            |bytes| yasna::parse_der(bytes, |it| it.collect_sequence_of(|it| it.read_utctime()));
        let times = der.windows(32).find_map(|bytes| times(bytes).ok()).unwrap();
        let span = (*times[1].datetime() - *times[0].datetime()).whole_seconds();
        assert_eq!(span, days * 86_400 - i64::from(days == 825), "{flags}");
    }
}

#[test]
fn bad_input_writes_nothing() {
    let desk = Desk::new();
    for (words, code, reason) in [
        ("a b", 1, "1, 3 or 5"),
        ("a b a", 1, "twice"),
        ("a b 127.0.0.1", 1, "loopback"),
        ("10.0.0.1:8090", 2, "port"),
        ("../a", 2, "../a"),
        ("0.0.0.0", 2, "0.0.0.0"),
        ("node_1", 2, "no underscore"),
        ("a --name '*.example'", 2, "without a wildcard"),
        ("--renew missing", 1, "missing"),
        ("a --from missing", 1, "missing"),
        ("--helm Shop", 2, "small letters"),
    ] {
        assert_fails(desk.output(&format!("biplane init {words}")), code, reason);
    }
    assert_eq!(fs::read_dir(desk.0.path()).unwrap().count(), 0);
}
