//! A deployment in which each node runs either server.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;

use iggy::prelude::{IggyClient, IggyError, IggyExpiry, PersonalAccessTokenClient as _};

use crate::operations::workload::{self, RUNTIME};
use crate::support::deployment::{Deployment, RootHash, Setup};
use crate::support::sdk::Application;
use crate::support::{Credential, server};

/// Both servers read the same file.
const SECTIONS: &str = r#"
[sharding]
cpu_allocation = 1
pin_cores = false
[memory_pool]
enabled = false
[partition]
prepare_queue_depth = 32
[data_maintenance.messages]
interval = "1s"
"#;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Server {
    Iggy,
    Biplane,
}

pub(super) struct Site {
    nodes: Deployment,
    /// What each node runs from its next start on.
    pub(super) servers: Vec<Server>,
    admin: Application,
}

impl Deref for Site {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.nodes
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.nodes
    }
}

fn iggy_program() -> PathBuf {
    let path = std::env::var_os("BIPLANE_TEST_IGGY_PROGRAM");
    path.expect("set BIPLANE_TEST_IGGY_PROGRAM to the server of Apache Iggy 0.9.0")
        .into()
}

impl Site {
    /// Starts a node for each of `servers`, with short timers.
    pub(super) fn start(servers: &[Server], sections: &str) -> Self {
        Self::start_with(servers, sections, Setup::new(servers.len()))
    }

    pub(super) fn start_with(servers: &[Server], sections: &str, setup: Setup) -> Self {
        assert!(iggy_program().is_file(), "no server of Apache Iggy");
        let nodes = Deployment::new(Setup {
            sections: format!("{SECTIONS}{sections}"),
            root_hash: RootHash::Real,
            ..setup
        });
        let mut site = Self {
            admin: nodes.application(0),
            servers: servers.to_vec(),
            nodes,
        };
        site.launch_each(&Vec::from_iter(site.all()));
        // Later logins then cost no password hash.
        let token = site.call(async |client| {
            let _ = client.delete_personal_access_token("test").await;
            let token = client.create_personal_access_token("test", IggyExpiry::NeverExpire);
            Ok(token.await?.token)
        });
        site.credential = Credential::Token(token);
        site.renew_admin();
        site
    }

    /// Starts these nodes, and waits until they serve.
    pub(super) fn launch_each(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.launch(*node));
        self.wait_each(nodes);
    }

    fn wait_each(&mut self, nodes: &[usize]) {
        for &node in nodes {
            match self.servers[node] {
                Server::Biplane => self.wait_ready(node),
                // Apache Iggy has no route for readiness.
                Server::Iggy => drop(self.raw(node)),
            }
        }
    }

    fn launch(&mut self, node: usize) {
        if self.servers[node] == Server::Biplane {
            return self.nodes.start(node);
        }
        // The shell drops Biplane's arguments, and the signal stands in for `--supervised`.
        let script = r#"IGGY_CONFIG_PATH=$1 IGGY_PATH=$2 exec "$0" --replica-id "$3""#;
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "sh", "-c", script]);
        command.arg(iggy_program()).current_dir(self.folder());
        command.arg(self.folder().join(format!("node-{node}.toml")));
        command.arg(self.data(node)).arg(node.to_string());
        self.start_by(node, command, &[]);
    }

    /// Stops `node`, waits until another leads, and starts `server` on an empty folder there.
    pub(super) fn replace(&mut self, node: usize, server: Server) {
        self.replace_with(node, server, |_| ());
    }

    /// The same, with a step between the start and the wait until the node serves.
    pub(super) fn replace_with(&mut self, node: usize, server: Server, step: impl Fn(&mut Self)) {
        println!("== node {node} becomes {server:?}");
        self.stop(&[node]);
        self.leader();
        self.wipe(node);
        self.servers[node] = server;
        self.launch(node);
        step(self);
        self.wait_each(&[node]);
    }

    /// The metadata primary that all running nodes name, which is one of them.
    pub(super) fn leader(&mut self) -> usize {
        self.wait("a primary", |nodes| {
            let named_by = |node: &usize| {
                let roster = nodes.login(*node).and_then(|mut it| it.cluster_metadata());
                let roster = roster.map_err(|error| format!("node {node}: {error}"))?;
                Ok(roster.iter().position(|entry| entry.is_primary))
            };
            let running = nodes.running();
            let named: Vec<_> = running
                .iter()
                .map(named_by)
                .collect::<Result<_, String>>()?;
            let is_agreed = |primary: &usize| named.iter().all(|it| *it == Some(*primary));
            let primary = running.into_iter().find(is_agreed);
            primary.ok_or(format!("they name {named:?}"))
        })
    }

    /// Repeats a call of the official client until it succeeds.
    pub(super) fn call<T>(&mut self, call: impl AsyncFn(&IggyClient) -> Result<T, IggyError>) -> T {
        workload::call(&mut self.nodes, &mut self.admin, "a call", call)
    }

    /// Makes the next [`Self::call`] with a new client.
    pub(super) fn renew_admin(&mut self) {
        RUNTIME.block_on(self.admin.close());
        self.admin = self.application(self.running()[0]);
    }

    /// A command of Biplane that talks to `node`.
    pub(super) fn command(&self, node: usize, words: &str) -> Command {
        let program = Command::new(server::program_under_test());
        let words = Vec::from_iter(words.split(' '));
        server::as_root(program, self.ports(node).http.address, &words)
    }
}
