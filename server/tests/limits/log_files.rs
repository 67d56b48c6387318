//! A node's own log files: how much of a volume they take, and what an operator may do to them.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::nodes::{MIB, Node, Start, WAIT};
use super::output::log_lines;
use crate::faults::full_disks::SmallDisk;
use crate::support::deployment::{Deployment, LOG_FILES, Setup};
use crate::support::{ensure, wait_until};

const NAME: &str = "iggy-server.log";
const WARNING: &str = r#"biplane_warnings{warning="log_files_large"}"#;
const VOLUME: u64 = 20 * MIB;

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn delete_files(folder: &Path) {
    for file in files_in(folder) {
        fs::remove_file(file).unwrap();
    }
}

/// Waits until the file has exactly `count` of the lines of [`log_lines`].
fn wait_lines(file: &Path, count: usize) {
    wait_until("the lines in the log file", WAIT, || {
        let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
        let found = text.matches("dropped a client frame").count();
        ensure(found == count, found.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_line_is_lost_after_the_file_was_deleted_or_moved() {
    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    let logs = node.data.join("logs");
    let (file, moved) = (logs.join(NAME), nodes.deployment.folder().join("moved"));
    let changes: [&dyn Fn(); 5] = [
        &|| delete_files(&logs),
        &|| fs::remove_dir_all(&logs).unwrap(),
        &|| fs::rename(&file, &moved).unwrap(),
        // The two ways of logrotate: `create` and `copytruncate`.
        &|| {
            fs::rename(&file, &moved).unwrap();
            fs::File::options()
                .create(true)
                .append(true)
                .open(&file)
                .unwrap();
        },
        &|| fs::write(&file, "").unwrap(),
    ];
    for sends_signal in [false, true] {
        for change in changes {
            change();
            if sends_signal {
                nodes.deployment.signal(0, Signal::HUP);
            }
            log_lines(node, 200);
            wait_lines(&file, 200);
        }
    }
    assert_eq!(node.reached("log_queue"), 0);
}

/// Starts a node on a small volume whose log folder has `old` closed files of 1 MiB.
fn on_small_volume(keys: &str, old: u64) -> (Deployment, SmallDisk, PathBuf) {
    let mut nodes = Deployment::new(Setup {
        sections: format!("{LOG_FILES}{keys}"),
        ..Setup::new(1)
    });
    let disk = SmallDisk::mount_of((VOLUME / MIB) as u32, nodes.data(0));
    let logs = PathBuf::from(disk.file("logs"));
    fs::create_dir(&logs).unwrap();
    for number in 0..old {
        let closed = logs.join(format!("{NAME}.{number:014}"));
        fs::write(closed, vec![b'\n'; MIB as usize]).unwrap();
    }
    nodes.start_by(0, disk.server(), &[]);
    nodes.wait_ready(0);
    (nodes, disk, logs)
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn the_files_take_a_twentieth_of_a_small_volume() {
    let (mut nodes, _disk, logs) = on_small_volume("", 10);
    let token = nodes.renew_token(0);
    let ports = nodes.ports(0);
    let node = Node {
        tcp: ports.tcp.address,
        websocket: ports.websocket.address,
        http: ports.http.address,
        pid: nodes.pid(0),
        token,
        data: nodes.data(0),
    };
    let size = |file: &PathBuf| file.metadata().map_or(0, |it| it.len());
    let taken = || files_in(&logs).iter().map(size).sum::<u64>();
    assert!(taken() <= VOLUME / 20, "{}", taken());
    assert_eq!(node.limit("log_files", ""), VOLUME / 20);
    log_lines(&node, 15_000);
    node.wait_for("log_files", "_reached_total", 12);
    node.wait_for("log_files", "_used", VOLUME / 40);
    assert_eq!(nodes.metric(0, WARNING), Ok(0.0));
    nodes.stop_all();
    let taken = taken();
    assert!((VOLUME / 40..=VOLUME / 20).contains(&taken), "{taken}");
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn files_that_fill_a_volume_are_named_and_deleting_them_frees_it() {
    // The node logs too little for a line to be what closes the deleted file.
    let (mut nodes, _disk, logs) = on_small_volume("max_total_size = \"0\"\nlevel = \"warn\"\n", 2);
    nodes.renew_token(0);
    assert_eq!(nodes.metric(0, WARNING), Ok(0.0));
    let mut current = fs::File::options()
        .append(true)
        .open(logs.join(NAME))
        .unwrap();
    std::io::copy(&mut std::io::repeat(b'\n'), &mut current).expect_err("the volume is full");
    // With some space left, which `status` needs for its login.
    let length = current.metadata().unwrap().len();
    current.set_len(length - MIB / 2).unwrap();
    drop(current);
    let named = format!(
        "the log files in {} take",
        nodes.data(0).join("logs").display()
    );
    nodes.wait("status to name the files", |nodes| {
        let told = String::from_utf8_lossy(&nodes.status(0).stdout).into_owned();
        let is_named = told.contains("(disk_full)") && told.contains(&named);
        ensure(is_named && nodes.log(0).contains(&named), told)
    });
    assert_eq!(nodes.metric(0, WARNING), Ok(1.0));

    delete_files(&logs);
    nodes.wait_ready(0);
    nodes.wait("the end of the warning", |nodes| {
        let count = nodes.metric(0, WARNING)?;
        (count == 0.0).then_some(()).ok_or_else(String::new)
    });
    assert_eq!(files_in(&logs), [logs.join(NAME)]);
}
