//! The fixture of all tests and benchmarks with `biplane serve` processes, and what an operator can
//! do to them: start, stop, kill, freeze, wipe and reconfigure.
//!
//! Several deployments run at once. Their processes end with the value, also when a test fails.

mod queries;
mod root;
mod setup;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

#[allow(unused_imports, reason = "benchmarks share this module")]
pub(crate) use queries::success;
pub(crate) use root::RootHash;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
#[allow(unused_imports, reason = "benchmarks share this module")]
pub(crate) use setup::{LOG_FILES, Listener, Ports, QUICK_REDIAL, Setup};

use crate::support::outages::Outages;
use crate::support::ports::ClaimedPort;
use crate::support::proxy::Proxy;
use crate::support::{Credential, PASSWORD, TestFolder, USER, server, show_logs, wait_until};

/// The shared secret that a deployment starts with.
pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// The variable that holds the shared secret.
pub(crate) const SECRET_VARIABLE: &str = "IGGY_CLUSTER_AUTH_SHARED_SECRET";
/// Default deadline of a wait. It only ends a test that has failed, so it suits a slow machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const PROBE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Node {
    ports: Arc<Ports>,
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
    /// The HTTP token of the root user.
    token: Option<String>,
    folder: TestFolder,
}

impl Deployment {
    /// Claims ports and writes the configuration; no node runs yet.
    pub(crate) fn new(setup: Setup) -> Self {
        let node = |_| Node {
            ports: Arc::new(Ports::claim()),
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
        let folder = TestFolder::within(&setup.parent_folder);
        let mut deployment = Self {
            setup,
            nodes,
            links,
            exits: Vec::new(),
            outages: Outages::default(),
            credential: Credential::Password,
            token: None,
            folder,
        };
        for node in deployment.all() {
            deployment.configure_with(node, "");
        }
        deployment.set_all("IGGY_ROOT_USERNAME", USER);
        deployment.set_all("IGGY_ROOT_PASSWORD", PASSWORD);
        if deployment.setup.shared_secret {
            deployment.set_all(SECRET_VARIABLE, SECRET);
        }
        deployment
    }

    /// Gives up to `count` nodes the ports of those of `other`, as on hosts that stay.
    pub(crate) fn share_ports(&mut self, other: &Self, count: usize) {
        for (node, earlier) in self.nodes.iter_mut().zip(&other.nodes).take(count) {
            node.ports = Arc::clone(&earlier.ports);
        }
        self.all().for_each(|node| self.configure_with(node, ""));
    }

    /// Writes the file of `node` anew, with `sections` on top of those of the setup.
    pub(crate) fn configure_with(&self, node: usize, sections: &str) {
        self.configure_routed(node, sections, |peer| {
            self.proxy(node, peer).map(Proxy::port)
        });
    }

    /// The same for a node that dials a peer at the port of `detour`, where it gives one.
    pub(crate) fn configure_routed(
        &self,
        node: usize,
        sections: &str,
        detour: impl Fn(usize) -> Option<u16>,
    ) {
        let entry = |other| {
            let ports = self.ports(other);
            (ports, detour(other).unwrap_or(ports.replica.port()))
        };
        let roster: Vec<_> = self.all().map(entry).collect();
        self.configure(
            node,
            &self.setup.config(self.ports(node), &roster, sections),
        );
    }

    /// Replaces the file of each node by what `edit` makes of it.
    pub(crate) fn edit_configs(&self, edit: impl Fn(String) -> String) {
        for node in self.all() {
            let text = fs::read_to_string(self.config(node)).expect("the configuration file");
            self.configure(node, &edit(text));
        }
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

    /// Makes the next start of `node` load a library, by the variables that it needs.
    pub(crate) fn preload(&mut self, node: usize, variables: &[(&str, String)]) {
        for (variable, value) in variables {
            self.set(node, variable, value);
        }
    }

    pub(crate) fn preload_all(&mut self, variables: &[(&str, String)]) {
        self.all().for_each(|node| self.preload(node, variables));
    }

    /// Chooses the binary of the next start of `node`.
    pub(crate) fn install(&mut self, node: usize, program: &Path) {
        program.clone_into(&mut self.nodes[node].program);
    }

    pub(crate) fn binary(&self, node: usize) -> &Path {
        &self.nodes[node].program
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
        if self.setup.root_hash == RootHash::Cheap && self.is_new_with_usual_root(node) {
            root::store_cheap(&self.data(node), self.ports(node).tcp.port());
        }
        self.start_with(node, &[]);
    }

    /// A wiped node is not new: its folder must stay empty.
    fn is_new_with_usual_root(&self, node: usize) -> bool {
        let environment = &self.nodes[node].environment;
        let is_set = |name: &str, value: &str| environment.contains(&(name.into(), value.into()));
        is_set("IGGY_ROOT_USERNAME", USER)
            && is_set("IGGY_ROOT_PASSWORD", PASSWORD)
            && !self.data(node).exists()
            && !server::log(self.folder(), node).exists()
    }

    pub(crate) fn start_each(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.start(*node));
    }

    pub(crate) fn start_all(&mut self) {
        self.all().for_each(|node| self.start(node));
    }

    /// Starts `node` with more flags.
    pub(crate) fn start_with(&mut self, node: usize, flags: &[&str]) {
        self.start_by(node, self.launcher(node), flags);
    }

    /// The same by a command that runs the server with the arguments that follow.
    pub(crate) fn start_by(&mut self, node: usize, command: Command, flags: &[&str]) {
        self.spawn(node, command, |command| _ = command.args(flags));
    }

    /// Starts `node` after `adjust` has had the last word on its command.
    pub(crate) fn start_adjusted(&mut self, node: usize, adjust: impl FnOnce(&mut Command)) {
        self.spawn(node, self.launcher(node), adjust);
    }

    fn launcher(&self, node: usize) -> Command {
        let Some(limits) = &self.setup.ulimit else {
            return Command::new(self.binary(node));
        };
        let mut shell = Command::new("sh");
        let script = format!("ulimit {limits} && exec \"$0\" \"$@\"");
        shell.arg("-c").arg(script).arg(self.binary(node));
        shell
    }

    fn spawn(&mut self, node: usize, mut command: Command, adjust: impl FnOnce(&mut Command)) {
        assert!(self.nodes[node].process.is_none(), "node {node} still runs");
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(server::log(self.folder(), node))
            .expect("a log");
        command.args(["serve", "--supervised"]);
        if self.setup.is_clustered() {
            command.arg("--replica-id").arg(node.to_string());
        }
        command
            .arg("--config")
            .arg(self.config(node))
            .arg("--data")
            .arg(self.data(node))
            .env_remove("IGGY_CONFIG_PATH")
            .env_remove("IGGY_ROOT_USERNAME")
            .env_remove("IGGY_ROOT_PASSWORD")
            .env("IGGY_ENV_PATH", "/dev/null")
            .env("IGGY_DISPLAY_CONFIG", "0")
            .envs(self.nodes[node].environment.iter().cloned())
            // A supervised node stops when this pipe closes, so it cannot outlive a test process
            // that is itself killed.
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        adjust(&mut command);
        self.nodes[node].process = Some(command.spawn().expect("the server starts"));
    }

    /// Resident bytes of `node`.
    pub(crate) fn memory(&self, node: usize) -> u64 {
        memory_of(self.pid(node)).0
    }

    /// [`Self::pid`] as a number.
    pub(crate) fn process_id(&self, node: usize) -> u32 {
        self.pid(node).as_raw_nonzero().get().unsigned_abs()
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
        wait_until("a frozen node", LIMIT, || {
            let tasks = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
            if tasks.into_iter().flatten().flatten().any(is_running) {
                Err("a thread still runs".to_owned())
            } else {
                Ok(())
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

    pub(crate) fn kill_all(&mut self) {
        self.kill(&self.running());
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

    /// Closes the standard input of `node`, and waits for the clean exit that follows.
    pub(crate) fn hang_up(&mut self, node: usize) {
        let process = self.nodes[node].process.as_mut().expect("the node runs");
        process.stdin = None;
        let status = self.wait_exit(node);
        assert!(status.success(), "node {node} stopped with {status}");
    }

    /// Waits for an exit that the test expects.
    pub(crate) fn wait_exit(&mut self, node: usize) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.reap(node) {
                return status;
            }
            assert!(
                start.elapsed() < self.setup.patience,
                "node {node} does not exit"
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// How `node` has exited, if it has since the last look.
    pub(crate) fn reap(&mut self, node: usize) -> Option<ExitStatus> {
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
        self.link(from, to).corrupt_frame();
    }

    /// The proxy between a node and a later one.
    pub(crate) fn link(&self, low: usize, high: usize) -> &Proxy {
        self.proxy(low, high).expect("a proxy")
    }

    fn proxy(&self, dialer: usize, acceptor: usize) -> Option<&Proxy> {
        let mut links = self.links.iter();
        let found = links.find(|link| (link.dialer, link.acceptor) == (dialer, acceptor));
        found.map(|link| &link.proxy)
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
    /// After [`Setup::patience`], with the probe's last error.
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
                    start.elapsed() < self.setup.patience,
                    "timed out waiting for {what}: {reason}\n{}",
                    self.readiness()
                ),
            }
            thread::sleep(PROBE_PAUSE);
        }
    }
}

/// Resident bytes of a process, now and at most so far.
pub(crate) fn memory_of(pid: Pid) -> (u64, u64) {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()));
    let status = status.expect("the node runs");
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.expect("the node runs") << 10
    };
    (bytes("VmRSS:"), bytes("VmHWM:"))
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
