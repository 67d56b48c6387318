//! The steps of the procedure, each as the manual gives it.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use super::applications::MESSAGE_BYTES;
use crate::backup::site::{assert_says, files, succeeds};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, Setup};
use crate::support::{PASSWORD, USER};

const SECTIONS: &str =
    "[encryption]\nenabled = true\n[data_maintenance.messages]\ninterval = \"500ms\"\n";
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
pub(super) const FINAL: &str = "It is final";
pub(super) const FOLLOWED: &str = "The standby has generation";

/// Nodes with encryption and a busy cleaner. The first ones may take the addresses of others.
pub(super) fn cluster(setup: Setup, hosts: Option<(&Deployment, usize)>) -> Deployment {
    let mut cluster = Deployment::new(Setup {
        sections: SECTIONS.to_owned(),
        ..setup
    });
    if let Some((other, count)) = hosts {
        cluster.share_ports(other, count);
    }
    cluster.set_all("IGGY_ENCRYPTION_KEY", KEY);
    cluster
}

/// The name in what a run of `backup` has printed last.
pub(super) fn generation_in(told: &str) -> String {
    let (_, rest) = told.rsplit_once("It is generation ").expect("a name");
    rest.split(';').next().expect("a name").to_owned()
}

pub(super) struct Resize {
    pub(super) feed: Option<Background>,
    /// By node.
    pub(super) standbys: Vec<Background>,
    pub(super) old: Deployment,
    pub(super) new: Deployment,
    pub(super) backup: OsString,
    /// Those of a bucket.
    pub(super) variables: Vec<(&'static str, String)>,
    pub(super) interval: &'static str,
}

impl Resize {
    /// The backup is a new directory.
    pub(super) fn new(old: Deployment, setup: Setup, hosts_kept: usize) -> Self {
        let new = cluster(setup, Some((&old, hosts_kept)));
        Self {
            feed: None,
            standbys: Vec::new(),
            backup: old.folder().join("backup").into(),
            variables: Vec::new(),
            interval: "1s",
            old,
            new,
        }
    }

    /// It has none of the variables of whoever runs the test, and no secret of the nodes.
    pub(super) fn program(&self, subcommand: &str) -> Command {
        let mut command = Command::new(self.old.binary(0));
        command.arg(subcommand).env_clear();
        command.envs(self.variables.iter().cloned());
        command.env("IGGY_ENV_PATH", "/dev/null");
        command.env("BIPLANE_HOME", self.old.folder().join("home"));
        command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        command
    }

    /// A command that talks to the old nodes.
    pub(super) fn at_old(&self, subcommand: &str) -> Command {
        let address = |node| self.old.ports(node).http.address.to_string();
        let addresses: Vec<String> = self.old.all().map(address).collect();
        let mut command = self.program(subcommand);
        command.args(["--address", &addresses.join(",")]);
        command
    }

    pub(super) fn backup_command(&self, flags: &[&str]) -> Command {
        let mut command = self.at_old("backup");
        command.arg(&self.backup).args(flags);
        command
    }

    /// `restore` with the arguments of the `serve` of this node.
    pub(super) fn restore(&self, cluster: &Deployment, node: usize, flags: &[&str]) -> Command {
        let config = cluster.folder().join(format!("node-{node}.toml"));
        let mut command = self.program("restore");
        command.arg(&self.backup).args(flags);
        command.args(["--replica-id", &node.to_string()]);
        command.arg("--config").arg(config);
        command.arg("--data").arg(cluster.data(node));
        command
    }

    pub(super) fn start_feed(&mut self) {
        self.feed = None;
        let mut command = self.backup_command(&["--every", self.interval]);
        self.feed = Some(Background::start(&mut command));
    }

    /// Kills those that run.
    pub(super) fn start_standbys(&mut self) {
        self.standbys.clear();
        let start = |node| Background::start(&mut self.restore(&self.new, node, &["--follow"]));
        self.standbys = self.new.all().map(start).collect();
    }

    /// Step 1.
    pub(super) fn follow(&mut self) {
        self.start_feed();
        let feed = self.feed.as_mut().expect("it has started");
        feed.wait_for("It is generation", 1);
        self.start_standbys();
        self.standbys
            .iter_mut()
            .for_each(|standby| standby.wait_for(FOLLOWED, 2));
    }

    /// Step 2.
    pub(super) fn freeze(&self) {
        succeeds(&mut self.at_old("freeze"));
    }

    /// Step 3. Returns the name of the final generation.
    pub(super) fn back_up(&mut self) -> String {
        let told = succeeds(&mut self.backup_command(&[]));
        assert_says(&told, FINAL);
        let name = generation_in(&told);
        if let Some(feed) = self.feed.take() {
            assert_eq!(generation_in(&feed.ends_with(0)), name);
        }
        name
    }

    /// Step 4, on all hosts at once. Returns what each has printed.
    pub(super) fn finish(&mut self, name: &str) -> Vec<String> {
        let flags = ["--generation", name];
        let start = |node| Background::start(&mut self.restore(&self.new, node, &flags));
        let runs: Vec<Background> = self.new.all().map(start).collect();
        let told = runs.into_iter().map(|run| run.ends_with(0)).collect();
        self.standbys
            .drain(..)
            .for_each(|standby| drop(standby.ends_with(0)));
        told
    }

    /// Step 6.
    pub(super) fn switch(&mut self) {
        self.new.start_all();
        self.new.wait_all_ready();
    }

    /// Steps 2 to 6.
    pub(super) fn change_over(&mut self) {
        let began = std::time::Instant::now();
        let done = |step| println!("{step} after {:.1?}", began.elapsed());
        self.freeze();
        done("frozen");
        let name = self.back_up();
        done("backed up");
        self.finish(&name);
        done("finished");
        self.old.stop_all();
        done("old nodes stopped");
        self.switch();
        done("new nodes ready");
    }

    /// For a backup in a directory.
    pub(super) fn assert_encrypted(&self) {
        let plain = " ".repeat(MESSAGE_BYTES / 100);
        for (path, bytes) in files(Path::new(&self.backup)) {
            let is_plain = String::from_utf8_lossy(&bytes).contains(&plain);
            assert!(!is_plain, "{} holds a plain message", path.display());
        }
    }
}
