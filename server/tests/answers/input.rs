//! What an operator writes or sends at a boot is taken as it is meant.

use std::process::Command;

use rustix::process::Signal;

use crate::deployment::{Deployment, Setup};
use crate::ready;

#[test]
fn a_name_forges_no_line_in_logs_or_status() {
    let name = ("IGGY_CLUSTER_NAME", "orders\nERROR forged \u{1b}[2J");
    let (mut cluster, _) = ready(
        Setup::new(3),
        &[name, ("IGGY_LOGGING_LEVEL", "Information")],
    );
    cluster.wait_status(0);
    let status = String::from_utf8(cluster.status(0).stdout).unwrap();
    let log = cluster.log(0);
    assert!(log.contains(" INFO "), "{log}");
    for text in [status, log] {
        assert!(text.contains("forged"), "{text}");
        assert!(
            !text.contains("\nERROR") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}

#[test]
fn sigterm_ends_a_boot() {
    let mut cluster = Deployment::new(Setup::new(1));
    // The boot waits for its configuration, for as long as the pipe is open.
    let pipe = cluster.folder().join("node-0.toml");
    std::fs::remove_file(&pipe).unwrap();
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    cluster.start(0);
    let _open = std::fs::File::create(&pipe).unwrap();
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0).code(), Some(0), "it has a handler");
}
