//! File systems that cannot keep a node's promises.

use std::path::PathBuf;

use rustix::io::Errno;
use serde_json::json;

use crate::backup::site::{STREAM, Site, assert_says, ends_with, succeeds};
use crate::support::deployment::{Deployment, Setup};
use crate::support::shim::Shim;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_persisted_topic_on_a_tmpfs_gets_a_warning() {
    let mut site = Site::new(1);
    site.cluster = Deployment::new(Setup {
        parent_folder: PathBuf::from("/dev/shm"),
        ..Setup::new(1)
    });
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    site.create_topic("replicated");
    site.create_topic("persisted");
    let warning = site.cluster.wait_warning(0, "folder_in_memory");
    assert_says(&warning, "topic \"persisted\"");
    site.cluster.wait_status(0);
    site.cluster.stop_all();
    assert_says(&site.cluster.log(0), "tmpfs");
}

#[test]
fn a_file_system_that_cannot_sync_folders_is_told_from_a_failing_disk() {
    let shim = Shim::new();
    for (error, has_run) in [
        (Errno::INVAL, false),
        (Errno::NOTSUP, true),
        (Errno::IO, false),
    ] {
        let mut site = Site::new(1);
        if has_run {
            site.start();
            site.cluster.stop_all();
        }
        site.cluster.preload_all(&shim.variables());
        let code = error.raw_os_error().to_string();
        site.cluster.set_all("SHIM_FOLDER_SYNCS", &code);
        site.cluster.start(0);
        assert_eq!(site.cluster.wait_exit(0).code(), Some(1));
        let log = site.cluster.log(0);
        assert_eq!(log.contains("is failing"), error == Errno::IO, "{log}");
        assert_eq!(log.contains("sync a folder"), error != Errno::IO, "{log}");
    }
}

#[test]
fn backup_and_restore_name_a_file_system_that_cannot_sync_folders() {
    let (shim, site, target) = (Shim::new(), Site::with_topics(1), Site::new(1));
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    for mut command in [site.backup(&site.path("share")), target.restore(0, &backup)] {
        command.envs(shim.variables());
        command.env("SHIM_FOLDER_SYNCS", Errno::INVAL.raw_os_error().to_string());
        assert_says(&ends_with(1, &mut command), "cannot sync a folder");
    }
}
