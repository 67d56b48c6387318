//! A feed of backups that runs beside a load.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::nodes::{Nodes, Side};
use crate::support::background::Background;
use crate::support::{PASSWORD, USER};

const INTERVAL: &str = "10s";
/// How a feed reports each run after its first.
const RUN: &str = "Generation ";

/// The process and its store go with the value.
pub(crate) struct Feed {
    process: Background,
    _store: TempDir,
}

impl Feed {
    pub(crate) fn start(side: &Side, nodes: &Nodes, parent_folder: &Path) -> Self {
        let store = TempDir::new_in(parent_folder).expect("a folder below --feed");
        let mut command = Command::new(&side.program);
        command.arg("backup").arg(store.path());
        command.args(["--every", INTERVAL]);
        command.args(["--address", &nodes.http_address().to_string()]);
        command.args(["--username", USER, "--password", PASSWORD]);
        Self {
            process: Background::start(&mut command),
            _store: store,
        }
    }

    /// Prints the number of runs, and fails if the feed has ended or has completed none.
    pub(crate) fn finish(mut self) {
        let told = self.process.told();
        let runs = told.matches(RUN).count();
        assert!(runs > 0 && self.process.exit().is_none(), "{told}");
        println!("    runs of the feed: {runs}");
    }
}
