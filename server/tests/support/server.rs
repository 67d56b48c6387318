//! The server's program, its short timers, and the names of a node's files in a test's folder.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{PASSWORD, USER};

/// Timers at the short end of what chapter 09 section 5.2 allows.
pub(crate) const TIMERS: &str = r#"
heartbeat_timeout = "2s"
commit_broadcast_interval = "100ms"
prepare_retransmit_interval = "100ms"
view_change_retransmit_interval = "200ms"
view_change_status_timeout = "2s"
request_start_view_retransmit_interval = "300ms"
repair_retry_interval = "300ms"
repair_gap_debounce_interval = "500ms"
"#;

/// The server of this build.
pub(crate) fn program() -> Command {
    Command::new(built())
}

/// Makes `program` run these words as root, against the node with this HTTP address.
pub(crate) fn as_root(mut program: Command, address: SocketAddr, words: &[&str]) -> Command {
    program
        .args(words)
        .arg("--address")
        .arg(address.to_string());
    program.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
    program.env_remove("BIPLANE_TOKEN");
    program
}

/// Another workspace is told by `BIPLANE_BINARY`.
fn built() -> PathBuf {
    let own = option_env!("CARGO_BIN_EXE_biplane").map(PathBuf::from);
    let found = own.or_else(|| std::env::var_os("BIPLANE_BINARY").map(PathBuf::from));
    found.expect("set BIPLANE_BINARY, or run scripts/sdk-0.12")
}

/// The server under test: `BIPLANE_TEST_PROGRAM`, else the one of this build.
pub(crate) fn program_under_test() -> PathBuf {
    std::env::var_os("BIPLANE_TEST_PROGRAM").map_or_else(built, PathBuf::from)
}

/// A build of the previous release. A test that needs one fails without it.
#[allow(dead_code, reason = "benchmarks share this module")]
pub(crate) fn old_program() -> PathBuf {
    let path = std::env::var_os("BIPLANE_TEST_OLD_PROGRAM");
    path.expect("set BIPLANE_TEST_OLD_PROGRAM, or run scripts/rolling-upgrade")
        .into()
}

/// The data folder of a node.
pub(crate) fn data(folder: &Path, node: usize) -> PathBuf {
    folder.join(format!("data-{node}"))
}

/// The file a node logs to.
pub(crate) fn log(folder: &Path, node: usize) -> PathBuf {
    folder.join(format!("node-{node}.log"))
}
