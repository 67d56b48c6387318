//! `--fresh`, a start and `dev` delete or overwrite only what a node has written.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use biplane_server::core::file_kinds::FILE_KINDS;
use biplane_server::node::DataFolder;

use super::folders::{filled, start_unprivileged};
use crate::backup::site::{assert_says, files, succeeds};
use crate::support::deployment::{Deployment, LOG_FILES, Setup};
use crate::support::dev_cluster::{self, text};
use crate::support::ports::ClaimedPort;
use crate::support::server::program_under_test;

const LOCK: &str = "biplane.lock";
/// A user's files, many with names close to a node's.
const FOREIGN: [&str; 16] = [
    ".git/HEAD",
    ".git/objects/pack.tmp",
    "notes.tmp",
    "purchase.order",
    "photos.kept",
    "garden.fenced",
    "roster.level.bak",
    "commits/list.txt",
    "logs/other.log",
    "metadata/schema.json",
    "state/terraform.tfstate",
    "streams/2024/video.mp4",
    "streams/music/song.ogg",
    "other-node/metadata/journal.wal",
    "runtime/node/biplane.lock",
    "line\nbreak",
];

fn write(folder: &Path, name: &str) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, name).unwrap();
}

#[track_caller]
fn assert_intact(folder: &Path, names: &[&str]) {
    for name in names {
        let found = fs::read_to_string(folder.join(name));
        assert_eq!(found.ok().as_deref(), Some(*name));
    }
}

fn entries(folder: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|it| it.unwrap().file_name().into()).collect()
}

#[track_caller]
fn assert_emptied(folder: &Path) {
    DataFolder::open(folder).unwrap().empty().unwrap();
    let left = entries(folder);
    assert_eq!(left, [LOCK.into()].into(), "{:?}", files(folder).keys());
}

fn run_once(node: &mut Deployment, flags: &[&str]) {
    node.start_with(0, flags);
    node.wait_ready(0);
    node.stop_all();
}

#[test]
fn a_fresh_start_leaves_and_names_the_files_of_others() {
    let mut site = filled(1);
    let data = site.cluster.data(0);
    for name in FOREIGN {
        write(&data, name);
    }
    site.cluster.start_with(0, &["--fresh"]);
    site.cluster.wait_all_ready();
    assert!(site.cluster.raw(0).streams().unwrap().is_empty());
    site.cluster.stop_all();
    assert_intact(&data, &FOREIGN);
    assert!(!data.join("streams/0").exists());
    for name in [".git", "other-node", "logs/other.log", "line\nbreak"] {
        assert_says(&site.cluster.log(0), &format!("{name:?}"));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nothing_stays_of_the_folders_of_this_and_all_earlier_releases() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operations");
    let mut emptied = 0;
    for archive in entries(&fixtures) {
        let name = archive.to_str().unwrap();
        if !name.ends_with(".tar.gz") || name.starts_with("backup") {
            continue;
        }
        let folder = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(fixtures.join(name));
        succeeds(tar.current_dir(&folder));
        let nodes = entries(folder.path()).into_iter();
        let mut nodes = nodes.map(|it| folder.path().join(it));
        if let Some(node) = nodes.find(|it| it.join(LOCK).exists()) {
            assert_emptied(&node);
            emptied += 1;
        }
    }
    assert!(emptied >= 17, "{emptied}");

    let mut site = filled(1);
    site.start();
    site.send_to_all(1, 1);
    site.cluster.kill_all();
    assert_emptied(&site.cluster.data(0));
}

#[test]
fn nothing_stays_of_any_kind_of_file() {
    let folder = tempfile::tempdir().unwrap();
    let patterns = FILE_KINDS.iter().flat_map(|kind| kind.pattern.split(' '));
    // That marker protects a user's files, and so outlasts the node's.
    for pattern in patterns.filter(|it| *it != "runtime/shared-with-other-files") {
        // A leading `**` stands for the name of another kind.
        let name = match pattern.strip_prefix("**") {
            Some(suffix) => format!("P/owner{suffix}"),
            None => pattern.to_owned(),
        };
        let name = name.replace("P/", "streams/1/topics/2/partitions/3/");
        write(folder.path(), &name.replace(['*', '#'], "7"));
    }
    for name in [
        "state/log",
        "logs/iggy-server.log.2026-01-01",
        "roster.level.tmp",
        "restore.tmp",
        "metadata/journal.wal.4096-00000000000000ab.fenced",
        "streams/0/topics/0/partitions/0/prepares-1/of-apache-iggy",
    ] {
        write(folder.path(), name);
    }
    assert_emptied(folder.path());
}

#[test]
fn a_fresh_start_empties_the_configured_folders_and_follows_no_link() {
    let mut node = Deployment::new(Setup {
        sections: format!("{LOG_FILES}path = \"var/log\"\n[runtime]\npath = \"var/run\"\n"),
        ..Setup::new(1)
    });
    let (data, target) = (node.data(0), node.folder().join("target"));
    run_once(&mut node, &[]);
    let own = ["var/log/iggy-server.log.01", "var/run/left"];
    let foreign = ["var/mail", "var/log/other.log", "runtime/main.c"];
    for name in own.iter().chain(&foreign) {
        write(&data, name);
    }
    let segment = "0/topics/0/partitions/0/00000000000000000000.log";
    write(&target, segment);
    let _ = fs::remove_dir_all(data.join("streams"));
    symlink(&target, data.join("streams")).unwrap();
    run_once(&mut node, &["--fresh"]);
    assert!(own.iter().all(|name| !data.join(name).exists()));
    assert_intact(&data, &foreign);
    assert_intact(&target, &[segment]);
    assert!(!data.join("streams").is_symlink());
    assert_says(&node.log(0), "removed the symbolic link \"streams\"");
}

#[test]
fn a_runtime_folder_that_had_other_files_keeps_them() {
    let mut node = Deployment::new(Setup::new(1));
    let data = node.data(0);
    let foreign = ["runtime/format.rs", "runtime/src/main.c", "runtime/a.tmp"];
    for name in foreign {
        write(&data, name);
    }
    for flags in [&[][..], &[], &["--fresh"], &[]] {
        run_once(&mut node, flags);
        assert_intact(&data, &foreign);
    }
    assert_says(&node.log(0), "\"runtime/src\"");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_node_starts_on_a_folder_that_was_partly_deleted() {
    let mut site = filled(1);
    let data = site.cluster.data(0);
    // This stops the deletion behind the metadata and the first topic.
    let locked = data.join("streams/0/topics/1/partitions/0");
    succeeds(Command::new("chmod").arg("500").arg(&locked));
    start_unprivileged(&mut site, &["--fresh"]);
    assert!(!site.cluster.wait_exit(0).success());
    succeeds(Command::new("chmod").arg("700").arg(&locked));
    assert!(!data.join("streams/0/topics/0").exists());

    site.cluster.start(0);
    assert!(!site.cluster.wait_exit(0).success());
    assert_says(&site.cluster.log(0), "start with --fresh again");
    let mut verify = Command::new(program_under_test());
    let refused = verify.arg("verify").arg(&data).output().unwrap();
    assert_says(&text(&refused), "--fresh was interrupted");

    run_once(&mut site.cluster, &["--fresh"]);
    run_once(&mut site.cluster, &[]);
    assert!(!data.join("streams/0").exists());
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_fresh_start_empties_only_the_nodes_own_mount_points() {
    let mut site = filled(1);
    let data = site.cluster.data(0);
    let script = r#"cd "$DATA" && cp -a streams ../saved && mkdir -p disk logs runtime/disk &&
        for point in streams logs disk runtime/disk; do mount -t tmpfs none $point; done &&
        cp -a ../saved/. streams && mount -t tmpfs none streams/0/topics/0/partitions/0 &&
        touch disk/file runtime/disk/file logs/iggy-server.log.1 \
            streams/0/topics/0/partitions/0/owner && exec "$0" "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script]);
    command.arg(std::path::absolute(program_under_test()).unwrap());
    command.env("DATA", &data);
    site.cluster.start_by(0, command, &["--fresh"]);
    site.cluster.wait_all_ready();
    let inside = format!(
        "/proc/{}/root{}",
        site.cluster.process_id(0),
        data.display()
    );
    let exists = |name: &str| Path::new(&inside).join(name).exists();
    assert!(exists("disk/file") && exists("runtime/disk/file"));
    assert!(!exists("logs/iggy-server.log.1") && !exists("streams/0/topics/1"));
    assert!(!exists("streams/0/topics/0/partitions/0/owner"));
}

#[test]
fn dev_overwrites_only_its_own_configuration() {
    let folder = tempfile::tempdir().unwrap();
    // A taken port ends each run behind the checks of the folder.
    let claimed = ClaimedPort::any();
    let port = claimed.port();
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let run = || text(&dev_cluster::refusal(1, port, folder.path()));
    write(folder.path(), "cluster.toml");
    assert_says(&run(), "cluster.toml that `biplane dev` has not written");
    assert_eq!(entries(folder.path()), ["cluster.toml".into()].into());
    assert_intact(folder.path(), &["cluster.toml"]);

    write(folder.path(), "lock");
    let of_every_release = "# Written by `biplane dev` at each start; edits are lost.\n[tcp]\n";
    for own in [of_every_release, ""] {
        fs::write(folder.path().join("cluster.toml"), own).unwrap();
        assert_says(&run(), "is taken");
    }
    assert_intact(folder.path(), &["lock"]);
}
