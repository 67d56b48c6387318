//! `biplane recover` on a data folder: what it refuses, which files it leaves, and that only the
//! next start sees them.

use std::fs;
use std::path::{Path, PathBuf};

use biplane_journal::{Identity, SuperblockRecord, encode_superblock};
use biplane_wire::{ClusterId, ReplicaId};

use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::{TestFolder, server, wait_until};

/// Exit code, and all that was printed.
fn recover(words: &[&str], flag: &str, path: &Path) -> (Option<i32>, String) {
    let output = server::program()
        .arg("recover")
        .args(words)
        .arg(flag)
        .arg(path)
        .env("IGGY_ENV_PATH", "/dev/null")
        .output()
        .expect("the command runs");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    (output.status.code(), text)
}

fn assert_refused(words: &[&str], data: &Path, reason: &str) {
    let (code, text) = recover(words, "--data", data);
    assert!(code == Some(1) && text.contains(reason), "{code:?} {text}");
}

/// The folder of replica 0 of `replica_count`, as far as the command reads it.
fn stopped_node(folder: &TestFolder, replica_count: u8) -> PathBuf {
    let data = folder.path().join("data");
    fs::create_dir_all(data.join("metadata")).unwrap();
    let record = SuperblockRecord::fresh(Identity {
        cluster: ClusterId(7),
        replica: ReplicaId(0),
        replica_count,
    });
    let superblock = encode_superblock(&record, 1);
    fs::write(data.join("metadata/superblock.b"), superblock).unwrap();
    data
}

#[test]
fn a_folder_without_data_is_refused_and_left_alone() {
    let folder = TestFolder::new();
    let data = folder.path().join("data");
    for action in ["rejoin", "force-lead"] {
        assert_refused(&[action], &data, "does not exist");
        assert!(!data.exists());
        assert_refused(&[action], folder.path(), "holds no node's data");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}

#[test]
fn rejoin_marks_the_folder_and_drops_what_vouches_for_it() {
    let folder = TestFolder::new();
    let data = stopped_node(&folder, 3);
    let vouching = ["partitions.known", "stopped.cleanly"].map(|name| data.join(name));
    for path in &vouching {
        fs::write(path, "").unwrap();
    }
    assert_refused(&["rejoin", "--replica-id", "1"], &data, "to replica 0");
    assert!(vouching.iter().all(|path| path.exists()));
    // The secret that this file asks for is in the service's environment only.
    let config = folder.path().join("cluster.toml");
    let text = format!("path = {data:?}\n[cluster.auth]\nenabled = true\n");
    fs::write(&config, text).unwrap();
    for _ in 0..2 {
        let (code, text) = recover(&["rejoin"], "--config", &config);
        assert_eq!(code, Some(0), "{text}");
    }
    assert_eq!(fs::read(data.join("metadata/recovering")).unwrap(), b"");
    assert!(!vouching.iter().any(|path| path.exists()));
}

#[test]
fn a_single_node_cannot_rejoin() {
    let folder = TestFolder::new();
    let data = stopped_node(&folder, 1);
    assert_refused(&["rejoin"], &data, "single node");
    assert!(!data.join("metadata/recovering").exists());
}

#[test]
fn force_lead_adds_groups_and_warns() {
    let folder = TestFolder::new();
    let data = stopped_node(&folder, 3);
    let force = |group: &[&str]| recover(&[&["force-lead"], group].concat(), "--data", &data);
    let (code, text) = force(&["shop/orders/0"]);
    assert!(code == Some(2) && text.contains("by number"), "{text}");
    assert!(!data.join("force-lead.order").exists());
    force(&["1/2/3"]);
    let (code, text) = force(&["metadata"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("1/2/3, metadata") && text.contains("LOST"));
    assert!(force(&[]).1.contains("every group"));
}

fn start(node: &mut Deployment, starts: usize) {
    node.start(0);
    wait_until("the node to be ready", LIMIT, || {
        let log = node.log(0);
        let ready = log.matches("the node is ready").count();
        (ready == starts).then_some(()).ok_or(log)
    });
}

#[test]
fn order_and_clean_stop_hold_for_one_start() {
    let mut node = Deployment::new(Setup::single(""));
    let data = node.data(0);
    let markers = ["force-lead.order", "stopped.cleanly"].map(|name| data.join(name));
    start(&mut node, 1);
    assert_refused(&["force-lead"], &data, "stop it first");
    node.hang_up(0);
    assert_refused(&["rejoin"], &data, "single node");
    assert_eq!(recover(&["force-lead"], "--data", &data).0, Some(0));
    assert!(markers.iter().all(|path| path.exists()));
    for starts in 2..=3 {
        start(&mut node, starts);
        node.kill_all();
        assert!(!markers.iter().any(|path| path.exists()));
    }
    assert_eq!(node.log(0).matches("applying the order of").count(), 1);
}
