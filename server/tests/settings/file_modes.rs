//! What the other users of a host can read of a node's files, and which of theirs a node reads.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::deployment::{Deployment, LOG_FILES, RootHash, Setup};
use crate::support::dev_cluster::text;
use crate::support::raw_client::RawClient;
use crate::support::{USER, server};

/// Returns the files that a user without rights could read, if that user could enter `folder`.
pub(crate) fn readable_by_others(folder: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(it) if it.is_dir() && it.mode() & 0o001 != 0 => {
                files.extend(readable_by_others(&entry.path()));
            }
            Ok(it) if it.is_file() && it.mode() & 0o004 != 0 => _ = files.insert(entry.path()),
            _ => {}
        }
    }
    files
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

/// A single node without a login for root, whose data folder does not exist yet.
fn node() -> Deployment {
    let mut node = Deployment::new(Setup {
        sections: LOG_FILES.to_owned(),
        root_hash: RootHash::Real,
        ..Setup::new(1)
    });
    node.set_all("IGGY_ROOT_USERNAME", "");
    node.set_all("IGGY_ROOT_PASSWORD", "");
    node
}

fn start(node: &mut Deployment) {
    let mut shell = Command::new("sh");
    shell.args(["-c", "umask 022 && exec \"$0\" \"$@\""]);
    shell.arg(server::program_under_test());
    node.start_by(0, shell, &[]);
    node.wait_ready(0);
}

#[test]
fn a_new_data_folder_is_private_and_has_the_generated_password() {
    let node = &mut node();
    start(node);
    let file = node.data(0).join("root.password");
    assert_eq!((mode(&node.data(0)), mode(&file)), (0o700, 0o600));
    let password = fs::read_to_string(&file).unwrap();
    RawClient::login_as(node.address(0), USER, password.trim()).unwrap();
    node.stop_all();
    let log = node.log(0);
    assert!(log.contains(file.to_str().unwrap()) && !log.contains(password.trim()));
}

#[test]
fn an_existing_folder_is_closed_to_others_and_a_log_folder_outside_is_not() {
    let outside = tempfile::tempdir().unwrap();
    let (node, logs) = (&mut node(), outside.path().join("logs"));
    for folder in [&node.data(0), &logs] {
        fs::create_dir(folder).unwrap();
        fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    }
    symlink(logs, node.data(0).join("logs")).unwrap();
    start(node);
    node.stop_all();
    assert_eq!(mode(&node.data(0)), 0o750);
    assert!(!readable_by_others(outside.path()).is_empty());
}

#[test]
fn a_file_of_another_user_is_read_only_if_it_is_named() {
    // Only root can give a file away.
    if !rustix::process::geteuid().is_root() {
        return;
    }
    for (name, variable) in [
        (".env", "IGGY_ENV_PATH"),
        ("core/server/config.toml", "IGGY_CONFIG_PATH"),
    ] {
        let parent = tempfile::tempdir().unwrap();
        let (file, own) = (parent.path().join(name), parent.path().join("own"));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::create_dir(&own).unwrap();
        fs::write(&file, "").unwrap();
        chown(&file, Some(65534), None).unwrap();
        let mut command = Command::new(server::program_under_test());
        command
            .args(["config", "path"])
            .env_clear()
            .current_dir(own);
        let output = command.output().unwrap();
        assert!(!output.status.success(), "{name}");
        assert!(
            text(&output).contains("belongs to user 65534"),
            "{output:?}"
        );
        let output = command.env(variable, file).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
    }
}
