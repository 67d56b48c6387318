//! Nodes that serve every transport, and their figures: limits from the metrics, memory from the
//! operating system.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::process::Pid;

use crate::support::deployment::{
    Deployment, LOG_FILES, Listener, QUICK_REDIAL, RootHash, Setup, memory_of,
};
use crate::support::web::{WebAnswer, WebRequest, send};
use crate::support::{server, wait_until};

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
    pub(crate) pid: Pid,
    /// The HTTP token of the root user.
    pub(crate) token: String,
    pub(crate) data: PathBuf,
}

pub(crate) struct Nodes {
    pub(crate) all: Vec<Node>,
    pub(crate) deployment: Deployment,
}

impl Start<'_> {
    /// Starts the processes and waits for nothing.
    pub(crate) fn launch(&self) -> Nodes {
        let mut deployment = Deployment::new(Setup {
            root_hash: RootHash::Real,
            name: "limits",
            timers: "",
            listeners: &[Listener::Http, Listener::WebSocket],
            sections: format!("{LOG_FILES}{QUICK_REDIAL}{}", self.sections),
            shared_secret: self.count > 1,
            program: self.program.clone(),
            ulimit: self.ulimit.map(str::to_owned),
            patience: WAIT,
            ..Setup::new(self.count)
        });
        let start = |node| {
            deployment.start_adjusted(node, self.adjust);
            let ports = deployment.ports(node);
            Node {
                tcp: ports.tcp.address,
                websocket: ports.websocket.address,
                http: ports.http.address,
                pid: deployment.pid(node),
                token: String::new(),
                data: deployment.data(node),
            }
        };
        let all = (0..self.count).map(start).collect();
        Nodes { all, deployment }
    }

    /// Starts the nodes, waits until they are ready, and creates [`STREAM`].
    pub(crate) fn ready(&self) -> Nodes {
        let mut nodes = self.launch();
        for (index, node) in nodes.all.iter_mut().enumerate() {
            nodes.deployment.wait_ready(index);
            node.token = nodes.deployment.renew_token(index);
        }
        nodes.all[0].ask("POST", "/streams", &format!(r#"{{"name":"{STREAM}"}}"#));
        nodes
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
        let request = WebRequest::new(method, target, Some(&self.token)).with_json(body);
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
        memory_of(self.pid)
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
}
