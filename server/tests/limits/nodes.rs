//! Nodes that serve every transport, and their figures: limits from the metrics, memory from the
//! operating system.

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use crate::support::ports::ClaimedPort;
use crate::support::web::{WebAnswer, WebRequest, send};
use crate::support::{PASSWORD, TestFolder, USER, server, show_logs, wait_until};

pub(crate) const WAIT: Duration = Duration::from_secs(60);
pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const STREAM: &str = "s";

/// How nodes are started.
pub(crate) struct Start<'a> {
    pub(crate) program: PathBuf,
    pub(crate) count: usize,
    /// Sections of the configuration.
    pub(crate) sections: &'a str,
    /// Arguments of `ulimit`.
    pub(crate) ulimit: Option<&'a str>,
    pub(crate) adjust: &'a dyn Fn(&mut Command),
}

impl Default for Start<'_> {
    fn default() -> Self {
        Self {
            program: server::program_under_test(),
            count: 1,
            sections: "",
            ulimit: None,
            adjust: &|_| {},
        }
    }
}

pub(crate) struct Node {
    pub(crate) tcp: SocketAddr,
    pub(crate) websocket: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) process: Child,
    /// Of the root user.
    pub(crate) token: String,
    pub(crate) data: PathBuf,
    log: PathBuf,
}

pub(crate) struct Nodes {
    pub(crate) all: Vec<Node>,
    folder: TestFolder,
    _ports: Vec<ClaimedPort>,
}

impl Start<'_> {
    /// Starts the processes and waits for nothing.
    pub(crate) fn launch(&self) -> Nodes {
        let folder = TestFolder::new();
        let ports: Vec<_> = (0..4 * self.count).map(|_| ClaimedPort::any()).collect();
        let config = folder.path().join("nodes.toml");
        fs::write(&config, self.config(&ports)).expect("the configuration file");
        let start = |(node, ports): (usize, &[ClaimedPort])| {
            let mut command = Command::new("sh");
            let ulimit = self.ulimit.map(|it| format!("ulimit {it} && "));
            let script = format!("{}exec \"$0\" \"$@\"", ulimit.unwrap_or_default());
            command.arg("-c").arg(script).arg(&self.program);
            server::prepare(&mut command, folder.path(), &config, node, self.count > 1);
            (self.adjust)(command.arg("--with-default-root-credentials"));
            Node {
                tcp: ports[0].address,
                websocket: ports[1].address,
                http: ports[2].address,
                process: command.spawn().expect("the server starts"),
                token: String::new(),
                data: server::data(folder.path(), node),
                log: server::log(folder.path(), node),
            }
        };
        Nodes {
            all: ports.chunks(4).enumerate().map(start).collect(),
            folder,
            _ports: ports,
        }
    }

    /// Starts the nodes, waits until they are ready, and creates [`STREAM`].
    pub(crate) fn ready(&self) -> Nodes {
        let mut nodes = self.launch();
        let login = format!(r#"{{"username":"{USER}","password":"{PASSWORD}"}}"#);
        for node in &mut nodes.all {
            let answer = wait_until("a ready node", WAIT, || {
                node.check_alive();
                node.try_ask("GET", "/health/ready", "")
                    .and_then(succeeded)?;
                node.try_ask("POST", "/users/login", &login)
                    .and_then(succeeded)
            });
            let token = &answer.json()["access_token"]["token"];
            node.token = token.as_str().expect("a token").to_owned();
        }
        nodes.all[0].ask("POST", "/streams", &format!(r#"{{"name":"{STREAM}"}}"#));
        nodes
    }

    fn config(&self, ports: &[ClaimedPort]) -> String {
        let [tcp, websocket, http] = [0, 1, 2].map(|at| ports[at].address);
        let mut text = format!(
            "[tcp]\naddress = \"{tcp}\"\n[websocket]\naddress = \"{websocket}\"\n\
             [http]\naddress = \"{http}\"\n[quic]\nenabled = false\n{}\n",
            self.sections
        );
        if self.count > 1 {
            text.push_str(
                "[message_bus]\nreconnect_period = \"200ms\"\n\
                 [cluster]\nenabled = true\nname = \"limits\"\n\
                 [cluster.auth]\nenabled = true\n\
                 shared_secret = \"0123456789abcdef0123456789abcdef\"\n",
            );
            for (node, ports) in ports.chunks(4).enumerate() {
                let [tcp, websocket, http, replica] = [0, 1, 2, 3].map(|at| ports[at].port());
                let _ = writeln!(
                    text,
                    "[[cluster.nodes]]\nname = \"node-{node}\"\nip = \"127.0.0.1\"\n\
                     replica_id = {node}\nports = {{ tcp = {tcp}, websocket = {websocket}, \
                     http = {http}, tcp_replica = {replica} }}"
                );
            }
        }
        text
    }
}

fn succeeded(answer: WebAnswer) -> Result<WebAnswer, String> {
    match answer.status {
        200..300 => Ok(answer),
        status => Err(format!("{status} {}", answer.text())),
    }
}

impl Node {
    pub(crate) fn try_ask(
        &self,
        method: &str,
        target: &str,
        body: &str,
    ) -> Result<WebAnswer, String> {
        let request = WebRequest {
            method,
            target,
            bearer: Some(&self.token),
            content_type: Some("application/json"),
            body: Some(body.as_bytes()),
            ..WebRequest::default()
        };
        send(self.http, &request)
    }

    /// An HTTP request of the root user, which must succeed.
    pub(crate) fn ask(&self, method: &str, target: &str, body: &str) -> WebAnswer {
        let answer = self.try_ask(method, target, body).and_then(succeeded);
        answer.unwrap_or_else(|error| panic!("{method} {target}: {error}"))
    }

    /// A `size_max` of 0 keeps all messages.
    pub(crate) fn create_topic(&self, name: &str, partitions: u32, size_max: u64) {
        let body = format!(
            r#"{{"name":"{name}","partitions_count":{partitions},"compression_algorithm":"none",
            "message_expiry":0,"max_topic_size":{size_max},
            "options":{{"segment_size":"8388608"}}}}"#
        );
        self.ask("POST", &format!("/streams/{STREAM}/topics"), &body);
    }

    pub(crate) fn metrics(&self) -> String {
        self.ask("GET", "/metrics", "").text()
    }

    /// `figure` is `""`, `"_used"` or `"_reached_total"`.
    pub(crate) fn limit(&self, name: &str, figure: &str) -> u64 {
        let series = format!("biplane_limit{figure}{{limit=\"{name}\"}} ");
        let metrics = self.metrics();
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        value.expect(&series).parse().expect("a number")
    }

    pub(crate) fn reached(&self, name: &str) -> u64 {
        self.limit(name, "_reached_total")
    }

    /// Waits until a figure of a limit is at least `least`.
    pub(crate) fn wait_for(&self, name: &str, figure: &str, least: u64) {
        wait_until(&format!("{name}{figure} at {least}"), WAIT, || {
            let now = self.limit(name, figure);
            (now >= least).then_some(()).ok_or(now.to_string())
        });
    }

    /// Resident bytes, now and at most so far.
    pub(crate) fn memory(&self) -> (u64, u64) {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()));
        let status = status.expect("the node runs");
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let kib = line.and_then(|line| line.split_whitespace().next());
            kib.expect("the node runs")
                .parse::<u64>()
                .expect("a number")
                << 10
        };
        (bytes("VmRSS:"), bytes("VmHWM:"))
    }

    /// The memory in use by share, in MiB.
    pub(crate) fn shares(&self) -> String {
        let metrics = self.metrics();
        let share = |line: &str| {
            let line = line.strip_prefix("biplane_limit_used{limit=\"memory_")?;
            let (name, bytes) = line.split_once("\"} ")?;
            Some(format!("{name} {}", bytes.parse::<u64>().ok()? / MIB))
        };
        metrics
            .lines()
            .filter_map(share)
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Waits until fewer than `bytes` are resident.
    pub(crate) fn wait_for_memory_below(&self, bytes: u64) {
        wait_until("memory to return to the system", WAIT, || {
            match self.memory().0 {
                now if now < bytes => Ok(()),
                now => Err(format!("{} MiB: {}", now / MIB, self.shares())),
            }
        });
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("a log")
    }

    pub(crate) fn check_alive(&mut self) {
        let status = self.process.try_wait().expect("a child can be asked");
        assert_eq!(status, None, "the node ended by itself");
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in &mut self.all {
            let _ = node.process.kill();
            let _ = node.process.wait();
        }
        if std::thread::panicking() {
            show_logs(self.folder.path());
        }
    }
}
