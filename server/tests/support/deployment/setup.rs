//! What a deployment is set up with, and the configuration files that follow from it.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use super::{LIMIT, RootHash};
use crate::support::ports::ClaimedPort;
use crate::support::server::{self, TIMERS};

/// Brings back the server's own log files, which a deployment turns off.
pub(crate) const LOG_FILES: &str = "[logging]\nfile_enabled = true\n";
/// Short timers imply it.
pub(crate) const QUICK_REDIAL: &str = "[message_bus]\nreconnect_period = \"200ms\"\n";

/// What a node may serve besides TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Http,
    WebSocket,
    Quic,
}

impl Listener {
    pub(crate) const ALL: &[Self] = &[Self::Http, Self::WebSocket, Self::Quic];

    fn key(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::WebSocket => "websocket",
            Self::Quic => "quic",
        }
    }
}

/// The ports of a node.
#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) tcp: ClaimedPort,
    pub(crate) http: ClaimedPort,
    pub(crate) websocket: ClaimedPort,
    pub(crate) quic: ClaimedPort,
    pub(crate) replica: ClaimedPort,
}

impl Ports {
    pub(super) fn claim() -> Self {
        Self {
            tcp: ClaimedPort::any(),
            http: ClaimedPort::any(),
            websocket: ClaimedPort::any(),
            quic: ClaimedPort::any(),
            replica: ClaimedPort::any(),
        }
    }

    fn of(&self, listener: Listener) -> &ClaimedPort {
        match listener {
            Listener::Http => &self.http,
            Listener::WebSocket => &self.websocket,
            Listener::Quic => &self.quic,
        }
    }
}

/// What all nodes are set up with.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// The name of the cluster.
    pub(crate) name: &'static str,
    /// Lines of `[cluster]`.
    pub(crate) timers: &'static str,
    pub(crate) listeners: &'static [Listener],
    /// More of the configuration, with one key on a line. A section may repeat one that the file
    /// has, and then its keys win.
    pub(crate) sections: String,
    /// The nodes authenticate each other with [`super::SECRET`].
    pub(crate) shared_secret: bool,
    /// Even a single node has a roster.
    pub(crate) always_clustered: bool,
    /// Every link between two nodes goes through a proxy.
    pub(crate) proxies: bool,
    /// A node that exits is started again, as a service manager would.
    pub(crate) supervised: bool,
    pub(crate) program: PathBuf,
    pub(crate) root_hash: RootHash,
    /// Arguments of the shell's `ulimit`, for each node.
    pub(crate) ulimit: Option<String>,
    /// Where the deployment's folder is made.
    pub(crate) parent_folder: PathBuf,
    /// Deadline of every wait.
    pub(crate) patience: Duration,
}

impl Setup {
    /// With short timers, TCP and HTTP, of the server under test.
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            name: "operations",
            timers: TIMERS,
            listeners: &[Listener::Http],
            sections: String::new(),
            shared_secret: true,
            always_clustered: false,
            proxies: false,
            supervised: false,
            program: server::program_under_test(),
            root_hash: RootHash::default(),
            ulimit: None,
            parent_folder: std::env::temp_dir(),
            patience: LIMIT,
        }
    }

    /// One node that serves TCP alone, and otherwise has the server's defaults and `sections`.
    pub(crate) fn single(sections: &str) -> Self {
        Self {
            listeners: &[],
            sections: format!("{LOG_FILES}{sections}"),
            shared_secret: false,
            ..Self::new(1)
        }
    }

    pub(super) fn is_clustered(&self) -> bool {
        self.nodes > 1 || self.always_clustered
    }

    /// The file of a node. `roster` has the ports of each node, and where this one dials it.
    pub(super) fn config(&self, own: &Ports, roster: &[(&Ports, u16)], more: &str) -> String {
        let mut text = format!("[tcp]\naddress = \"{}\"\n", own.tcp.address);
        for listener in Listener::ALL {
            let line = if self.listeners.contains(listener) {
                format!("address = \"{}\"", own.of(*listener).address)
            } else {
                "enabled = false".to_owned()
            };
            let _ = writeln!(text, "[{}]\n{line}", listener.key());
        }
        text.push_str("[logging]\nfile_enabled = false\n");
        if self.is_clustered() {
            text.push_str(&self.cluster_sections(roster));
        }
        merged(&[&text, &self.sections, more])
    }

    fn cluster_sections(&self, roster: &[(&Ports, u16)]) -> String {
        let redial = if self.timers.is_empty() {
            ""
        } else {
            QUICK_REDIAL
        };
        let mut text = format!(
            "{redial}[cluster]\nenabled = true\nname = \"{}\"\n{}\n",
            self.name, self.timers
        );
        if self.shared_secret {
            text.push_str("[cluster.auth]\nenabled = true\n");
        }
        for (node, (ports, replica)) in roster.iter().enumerate() {
            let _ = write!(
                text,
                "[[cluster.nodes]]\nname = \"node-{node}\"\nip = \"127.0.0.1\"\n\
                 replica_id = {node}\nports = {{ tcp = {}, ",
                ports.tcp.port()
            );
            for listener in self.listeners {
                let _ = write!(
                    text,
                    "{} = {}, ",
                    listener.key(),
                    ports.of(*listener).port()
                );
            }
            let _ = writeln!(text, "tcp_replica = {replica} }}");
        }
        text
    }
}

/// Joins the sections of one name, and keeps the last value of each key. It works on lines, since
/// tests edit the result as text.
fn merged(parts: &[&str]) -> String {
    let mut sections: Vec<Vec<&str>> = Vec::new();
    for part in parts {
        let mut current = None;
        for line in part.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if line.starts_with('[') {
                let known = sections.iter().position(|section| section[0] == line);
                current = known.filter(|_| !line.starts_with("[["));
                if current.is_none() {
                    current = Some(sections.len());
                    sections.push(vec![line]);
                }
            } else {
                let section = &mut sections[current.expect("a header before the first key")];
                section.retain(|earlier| key_of(earlier) != key_of(line));
                section.push(line);
            }
        }
    }
    sections.concat().join("\n") + "\n"
}

fn key_of(line: &str) -> &str {
    line.split_once('=').map_or(line, |(key, _)| key.trim_end())
}
