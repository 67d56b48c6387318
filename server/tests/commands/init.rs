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
use crate::support::ports::HeldPorts;
use crate::support::{TestFolder, server, wait_until};

struct Desk(TestFolder);

impl Desk {
    /// A line for a shell that finds the program under test, in a folder of the desk.
    fn shell(&self, folder: &str, line: &str) -> Command {
        let program = server::program_under_test();
        let path = format!("{}:/usr/bin:/bin", program.parent().unwrap().display());
        let mut shell = Command::new("sh");
        isolate(shell.args(["-c", line]), &self.0.path().join("home"));
        shell
            .env("PATH", path)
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
        let port = HeldPorts::any(5).ports[0];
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
    Desk(TestFolder::new()).set_up(&["127.0.0.1"]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_nodes_run_as_printed_and_reload_renewed_certificates() {
    let (desk, hosts) = (
        Desk(TestFolder::new()),
        ["127.0.0.1", "127.0.0.2", "127.0.0.3"],
    );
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
fn a_renewal_keeps_the_ca_and_the_names_and_changes_no_file() {
    let desk = Desk(TestFolder::new());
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
fn bad_input_writes_nothing() {
    let desk = Desk(TestFolder::new());
    for (words, code, reason) in [
        ("a b", 1, "1, 3 or 5"),
        ("a b a", 1, "twice"),
        ("a b 127.0.0.1", 1, "loopback"),
        ("10.0.0.1:8090", 2, "10.0.0.1:8090"),
        ("../a", 2, "../a"),
        ("0.0.0.0", 2, "0.0.0.0"),
        ("--renew missing", 1, "missing"),
        ("--helm Shop", 2, "small letters"),
    ] {
        assert_fails(desk.output(&format!("biplane init {words}")), code, reason);
    }
    assert_eq!(fs::read_dir(desk.0.path()).unwrap().count(), 0);
}
