//! What a node tells its service manager, heard on a socket of the test.

use std::os::unix::net::UnixDatagram;

use super::deploy;
use crate::support::deployment::{Deployment, LIMIT, Setup};

/// The messages of a node with these variables, up to a stop after `before_stop` of them.
fn heard(
    bind: impl FnOnce(&Deployment) -> (UnixDatagram, String),
    variables: &[(&str, &str)],
    before_stop: usize,
) -> Vec<String> {
    let mut node = Deployment::new(Setup::new(1));
    let (socket, name) = bind(&node);
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    node.set(0, "NOTIFY_SOCKET", &name);
    variables.iter().for_each(|it| node.set(0, it.0, it.1));
    node.start(0);
    let receive = || {
        let mut bytes = [0; 64];
        let length = socket.recv(&mut bytes).expect("a message");
        String::from_utf8_lossy(&bytes[..length]).trim().to_owned()
    };
    let mut heard: Vec<String> = (0..before_stop).map(|_| receive()).collect();
    let live = node.get(0, "/health/live", None);
    assert_eq!(live.expect("a node that is ready listens").status, 200);
    node.signal(0, rustix::process::Signal::TERM);
    while heard.last().is_none_or(|it| it != "STOPPING=1") {
        heard.push(receive());
    }
    assert!(node.wait_exit(0).success());
    heard
}

fn at_path(node: &Deployment) -> (UnixDatagram, String) {
    let path = node.folder().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    (socket, path.display().to_string())
}

#[test]
fn the_unit_waits_for_the_node_and_watches_it() {
    let unit = deploy("biplane@.service");
    assert!(unit.contains("\nType=notify\n") && unit.contains("\nWatchdogSec="));
    let mut heard = heard(at_path, &[("WATCHDOG_USEC", "1000000")], 4);
    heard.dedup();
    assert_eq!(heard, ["READY=1", "WATCHDOG=1", "STOPPING=1"]);
}

#[test]
fn the_watchdog_of_another_process_is_not_fed() {
    let variables = [("WATCHDOG_USEC", "1000"), ("WATCHDOG_PID", "1")];
    assert_eq!(heard(at_path, &variables, 1), ["READY=1", "STOPPING=1"]);
}

#[cfg(target_os = "linux")]
#[test]
fn an_abstract_socket_is_told_too() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;

    let bind = |node: &Deployment| {
        let name = node.folder().display().to_string();
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        (
            UnixDatagram::bind_addr(&address).unwrap(),
            format!("@{name}"),
        )
    };
    assert_eq!(heard(bind, &[], 1), ["READY=1", "STOPPING=1"]);
}

#[test]
fn the_manual_restores_into_the_folder_that_the_unit_serves() {
    let folder = |line: &str| Some(line.split_once(" --data ")?.1.replace("%i", "0"));
    let of_unit = |unit| deploy(unit).lines().find_map(folder).expect("--data");
    let [served, followed] = ["biplane@.service", "biplane-standby@.service"].map(of_unit);
    let pages = ["../docs/backup.md", "../docs/reference/standbys.md"];
    let manual = pages.map(deploy).concat();
    let mut restored: Vec<String> = manual.lines().filter_map(folder).collect();
    restored.dedup();
    assert!(manual.contains(&format!("numbered {followed} {served}\n")));
    assert_eq!(restored, [served, followed]);
}

#[test]
fn the_manual_creates_the_user_of_the_unit() {
    let unit = deploy("biplane@.service");
    let user = unit.lines().find_map(|line| line.strip_prefix("User="));
    let manual = deploy("../docs/deployment.md");
    let useradd = manual.lines().find(|line| line.starts_with("useradd "));
    assert_eq!(useradd.expect("a command").rsplit(' ').next(), user);
}

/// The node would run without these, but slower, or with offsets that jump after a kill.
#[test]
fn the_sandbox_leaves_the_node_what_it_would_miss_in_silence() {
    let unit = deploy("biplane@.service");
    let mut filters = unit
        .lines()
        .filter_map(|line| line.strip_prefix("SystemCallFilter="));
    assert!(!filters.clone().any(|filter| filter.contains("@resources")));
    assert!(filters.any(|filter| !filter.starts_with('~') && filter.contains("cachestat")));
    assert!(!unit.contains("\nProcSubset="));
}
