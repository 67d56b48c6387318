//! One, three or five `biplane serve` processes, and what an operator can do to them: start, stop,
//! kill, freeze, wipe and reconfigure.
//!
//! Several deployments run at once. Their processes end with the value, also when a test fails.

mod queries;

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

#[allow(unused_imports, reason = "benchmarks share this module")]
pub(crate) use queries::success;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

use crate::support::outages::Outages;
use crate::support::ports::ClaimedPort;
use crate::support::proxy::Proxy;
use crate::support::server::{self, TIMERS};
use crate::support::{Credential, PASSWORD, TestFolder, USER, show_logs, wait_until};

/// The shared secret that a deployment starts with.
pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// The variable that holds the shared secret.
pub(crate) const SECRET_VARIABLE: &str = "IGGY_CLUSTER_AUTH_SHARED_SECRET";
/// Deadline of every wait. It only ends a test that has failed, so it suits a very slow machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// What all nodes are set up with.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Lines of `[cluster]`.
    pub(crate) timers: &'static str,
    /// Every link between two nodes goes through a proxy.
    pub(crate) proxies: bool,
    /// A node that exits is started again, as a service manager would.
    pub(crate) supervised: bool,
    pub(crate) program: PathBuf,
}

impl Setup {
    /// With short timers, of the server under test.
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            timers: TIMERS,
            proxies: false,
            supervised: false,
            program: server::program_under_test(),
        }
    }
}

/// The ports of a node.
#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) tcp: ClaimedPort,
    pub(crate) http: ClaimedPort,
    pub(crate) replica: ClaimedPort,
}

#[derive(Debug)]
struct Node {
    ports: Ports,
    program: PathBuf,
    /// Variables of its next start.
    environment: Vec<(String, String)>,
    process: Option<Child>,
}

#[derive(Debug)]
struct Link {
    dialer: usize,
    acceptor: usize,
    proxy: Proxy,
    _port: ClaimedPort,
}

/// The nodes, their files and their links.
#[derive(Debug)]
pub(crate) struct Deployment {
    setup: Setup,
    nodes: Vec<Node>,
    links: Vec<Link>,
    /// Nodes that exited by themselves and that the supervisor started again.
    pub(crate) exits: Vec<(usize, ExitStatus)>,
    pub(crate) outages: Outages,
    /// What clients and `biplane status` log in with.
    pub(crate) credential: Credential,
    /// Of the root user, for HTTP.
    token: Option<String>,
    folder: TestFolder,
}

impl Deployment {
    /// Claims ports and writes the configuration; no node runs yet.
    pub(crate) fn new(setup: Setup) -> Self {
        let node = |_| Node {
            ports: Ports {
                tcp: ClaimedPort::any(),
                http: ClaimedPort::any(),
                replica: ClaimedPort::any(),
            },
            program: setup.program.clone(),
            environment: Vec::new(),
            process: None,
        };
        let nodes: Vec<Node> = (0..setup.nodes).map(node).collect();
        let link = |(dialer, acceptor): (usize, usize)| {
            let port = ClaimedPort::any();
            Link {
                dialer,
                acceptor,
                proxy: Proxy::start(port.port(), nodes[acceptor].ports.replica.port()),
                _port: port,
            }
        };
        let links = (0..setup.nodes)
            .flat_map(|low| (low + 1..setup.nodes).map(move |high| (low, high)))
            .filter(|_| setup.proxies)
            .map(link)
            .collect();
        let mut deployment = Self {
            setup,
            nodes,
            links,
            exits: Vec::new(),
            outages: Outages::default(),
            credential: Credential::Password,
            token: None,
            folder: TestFolder::new(),
        };
        for node in deployment.all() {
            deployment.configure(node, &deployment.config_text(node));
        }
        deployment.set_all("IGGY_ROOT_USERNAME", USER);
        deployment.set_all("IGGY_ROOT_PASSWORD", PASSWORD);
        deployment.set_all(SECRET_VARIABLE, SECRET);
        deployment
    }

    fn config_text(&self, node: usize) -> String {
        let own = self.ports(node);
        let mut text = format!(
            "[tcp]\naddress = \"{}\"\n[http]\naddress = \"{}\"\n[websocket]\nenabled = false\n\
             [quic]\nenabled = false\n[logging]\nfile_enabled = false\n",
            own.tcp.address, own.http.address
        );
        if self.len() == 1 {
            return text;
        }
        if !self.setup.timers.is_empty() {
            text.push_str("[message_bus]\nreconnect_period = \"200ms\"\n");
        }
        let _ = write!(
            text,
            "[cluster]\nenabled = true\nname = \"operations\"\n{}\n\
             [cluster.auth]\nenabled = true\n",
            self.setup.timers
        );
        for other in self.all() {
            let ports = self.ports(other);
            let mut links = self.links.iter();
            let link = links.find(|link| (link.dialer, link.acceptor) == (node, other));
            let _ = write!(
                text,
                "[[cluster.nodes]]\nname = \"node-{other}\"\nip = \"127.0.0.1\"\n\
                 replica_id = {other}\nports = {{ tcp = {}, http = {}, tcp_replica = {} }}\n",
                ports.tcp.port(),
                ports.http.port(),
                link.map_or(ports.replica.port(), |link| link.proxy.port())
            );
        }
        text
    }

    /// Replaces the configuration file of `node`.
    pub(crate) fn configure(&self, node: usize, text: &str) {
        fs::write(self.config(node), text).expect("the configuration file");
    }

    fn config(&self, node: usize) -> PathBuf {
        self.folder().join(format!("node-{node}.toml"))
    }

    /// Sets a variable from the next start of `node` on; an empty value unsets it.
    pub(crate) fn set(&mut self, node: usize, variable: &str, value: &str) {
        let environment = &mut self.nodes[node].environment;
        environment.retain(|(known, _)| known != variable);
        if !value.is_empty() {
            environment.push((variable.to_owned(), value.to_owned()));
        }
    }

    pub(crate) fn set_all(&mut self, variable: &str, value: &str) {
        for node in self.all() {
            self.set(node, variable, value);
        }
    }

    /// Chooses the binary of the next start of `node`.
    pub(crate) fn install(&mut self, node: usize, program: &Path) {
        program.clone_into(&mut self.nodes[node].program);
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn all(&self) -> std::ops::Range<usize> {
        0..self.len()
    }

    /// All nodes, beginning with `first`.
    pub(crate) fn all_from(&self, first: usize) -> Vec<usize> {
        self.all().map(|step| (first + step) % self.len()).collect()
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        let runs = |node: &usize| self.nodes[*node].process.is_some();
        self.all().filter(runs).collect()
    }

    pub(crate) fn ports(&self, node: usize) -> &Ports {
        &self.nodes[node].ports
    }

    /// Client address of `node`.
    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        self.ports(node).tcp.address
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.all().map(|node| self.address(node)).collect()
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        server::data(self.folder(), node)
    }

    /// All that `node` has logged, over all its starts.
    pub(crate) fn log(&self, node: usize) -> String {
        let bytes = fs::read(server::log(self.folder(), node)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.start_with(node, &[]);
    }

    pub(crate) fn start_each(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.start(*node));
    }

    pub(crate) fn start_all(&mut self) {
        self.all().for_each(|node| self.start(node));
    }

    /// Starts `node` with more flags.
    pub(crate) fn start_with(&mut self, node: usize, flags: &[&str]) {
        self.start_by(node, Command::new(&self.nodes[node].program), flags);
    }

    /// The same by a command that runs the server with the arguments that follow.
    pub(crate) fn start_by(&mut self, node: usize, mut command: Command, flags: &[&str]) {
        assert!(self.nodes[node].process.is_none(), "node {node} still runs");
        let config = self.config(node);
        server::prepare(&mut command, self.folder(), &config, node, self.len() > 1);
        command.args(flags);
        command.envs(self.nodes[node].environment.iter().cloned());
        self.nodes[node].process = Some(command.spawn().expect("the server starts"));
    }

    pub(crate) fn pid(&self, node: usize) -> Pid {
        Pid::from_child(self.nodes[node].process.as_ref().expect("the node runs"))
    }

    pub(crate) fn signal(&self, node: usize, signal: Signal) {
        let pid = self.pid(node);
        kill_process(pid, signal).expect("a child can be signalled");
        if signal != Signal::STOP {
            return;
        }
        // On a busy machine the other threads go on answering until one has taken the signal.
        let is_running = |task: fs::DirEntry| {
            let status = fs::read_to_string(task.path().join("status"));
            status.is_ok_and(|text| !text.contains("State:\tT"))
        };
        wait_until("a frozen node", Duration::from_secs(10), || {
            let tasks = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
            match tasks.into_iter().flatten().flatten().any(is_running) {
                true => Err("a thread still runs".to_owned()),
                false => Ok(()),
            }
        });
    }

    /// Kills these nodes at the same moment. They stay down until they are started.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        self.supervise();
        for node in nodes {
            self.signal(*node, Signal::KILL);
        }
        for node in nodes {
            self.wait_exit(*node);
        }
    }

    /// Sends SIGTERM to these nodes at the same moment, and waits for their clean exits.
    pub(crate) fn stop(&mut self, nodes: &[usize]) {
        self.supervise();
        for node in nodes {
            self.signal(*node, Signal::TERM);
        }
        for node in nodes {
            let status = self.wait_exit(*node);
            assert!(status.success(), "node {node} stopped with {status}");
        }
    }

    pub(crate) fn stop_all(&mut self) {
        self.stop(&self.running());
    }

    /// Waits for an exit that the test expects.
    pub(crate) fn wait_exit(&mut self, node: usize) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.reap(node) {
                return status;
            }
            assert!(start.elapsed() < LIMIT, "node {node} does not exit");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn reap(&mut self, node: usize) -> Option<ExitStatus> {
        let process = self.nodes[node].process.as_mut()?;
        let status = process.try_wait().expect("a child can be asked")?;
        self.nodes[node].process = None;
        self.note_down();
        if !status.success() {
            self.outages.note_forgetting();
        }
        Some(status)
    }

    fn note_down(&self) {
        let down = self
            .all()
            .filter(|node| self.nodes[*node].process.is_none());
        self.outages.note_down(down, self.len());
    }

    /// The folder of a node that is down may lack something that the node has acknowledged.
    pub(crate) fn note_forgetting(&self) {
        self.note_down();
        self.outages.note_forgetting();
    }

    /// Handles nodes that have exited by themselves. Without a supervisor that fails the test.
    pub(crate) fn supervise(&mut self) {
        for node in self.all() {
            if let Some(status) = self.reap(node) {
                assert!(self.setup.supervised, "node {node} exited with {status}");
                self.exits.push((node, status));
                self.start(node);
            }
        }
    }

    /// Deletes the data directory of `node`, which is down.
    pub(crate) fn wipe(&self, node: usize) {
        assert!(self.nodes[node].process.is_none(), "node {node} still runs");
        self.note_forgetting();
        fs::remove_dir_all(self.data(node)).expect("the data directory can be removed");
    }

    /// Lets no file of `node` grow beyond `bytes`, which the server takes for a full disk.
    pub(crate) fn limit_file_size(&self, node: usize, bytes: Option<u64>) {
        let own = getrlimit(Resource::Fsize);
        let limit = Rlimit {
            current: bytes.or(own.current),
            maximum: own.maximum,
        };
        prlimit(Some(self.pid(node)), Resource::Fsize, limit).expect("the limit of a child");
    }

    /// Holds back everything that is sent to these nodes, and lets all else through.
    pub(crate) fn block_inbound(&self, nodes: &[usize]) {
        self.hold_links(|_, to| nodes.contains(&to));
    }

    /// Holds back what one node sends to another if `is_held` says so, and lets all else through.
    pub(crate) fn hold_links(&self, is_held: impl Fn(usize, usize) -> bool) {
        assert!(self.setup.proxies, "the links have no proxies");
        for link in &self.links {
            let (low, high) = (link.dialer, link.acceptor);
            link.proxy.hold(is_held(low, high), is_held(high, low));
        }
    }

    /// Keeps those links closed for which `is_down` says so, by lower and higher node.
    /// All others may connect.
    pub(crate) fn sever_links(&self, is_down: impl Fn(usize, usize) -> bool) {
        assert!(self.setup.proxies, "the links have no proxies");
        for link in &self.links {
            if is_down(link.dialer, link.acceptor) {
                // To the node at its other end, it is as good as down.
                self.outages
                    .note_down([link.dialer].into_iter(), self.len());
                // Nobody listens at port 0.
                link.proxy.redirect(0);
                link.proxy.reset_all();
            } else {
                link.proxy
                    .redirect(self.ports(link.acceptor).replica.port());
            }
        }
    }

    /// Flips a bit in the next frame from one node to a later one.
    #[allow(dead_code, reason = "for the tests of alerts")]
    pub(crate) fn corrupt_frame(&self, from: usize, to: usize) {
        let link = self
            .links
            .iter()
            .find(|it| (it.dialer, it.acceptor) == (from, to));
        link.expect("a proxy").proxy.corrupt_frame();
    }

    /// Resets the links of these nodes, which drops what was held back.
    pub(crate) fn reset_links(&self, nodes: &[usize]) {
        for link in &self.links {
            if nodes.contains(&link.acceptor) || nodes.contains(&link.dialer) {
                link.proxy.reset_all();
            }
        }
    }

    /// Repeats `probe` until it succeeds, supervising the nodes meanwhile.
    ///
    /// # Panics
    /// After [`LIMIT`], with the probe's last error.
    pub(crate) fn wait<T>(
        &mut self,
        what: &str,
        mut probe: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> T {
        let start = Instant::now();
        loop {
            self.supervise();
            match probe(self) {
                Ok(found) => return found,
                Err(reason) => assert!(
                    start.elapsed() < LIMIT,
                    "timed out waiting for {what}: {reason}\n{}",
                    self.readiness()
                ),
            }
            thread::sleep(PROBE_PAUSE);
        }
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process {
                let _ = process.kill();
                let _ = process.wait();
            }
        }
        if thread::panicking() {
            println!("exits under the supervisor: {:?}", self.exits);
            show_logs(self.folder.path());
        }
    }
}
