//! Log files that logrotate or root has made.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::folders::start_unprivileged;
use crate::backup::site::{Site, assert_says, files};
use crate::support::deployment::{Deployment, LOG_FILES, Setup};
use crate::support::dev_cluster::text;

const NAME: &str = "iggy-server.log";
const WARNING: &str = r#"biplane_warnings{warning="log_file_unwritable"}"#;

#[test]
fn only_the_nodes_own_closed_files_are_removed() {
    let mut node = Deployment::new(Setup {
        sections: format!("{LOG_FILES}max_file_size = \"1 MiB\"\nmax_total_size = \"1 MiB\"\n"),
        ..Setup::new(1)
    });
    let logs = node.data(0).join("logs");
    fs::create_dir_all(&logs).unwrap();
    let file = |suffix: &str| logs.join(format!("{NAME}.{suffix}"));
    let own = "01700000000000";
    let foreign = [
        "1",
        "2.gz",
        "bak",
        "20270104",
        "20270104120000",
        "01700000000000.gz",
    ];
    for suffix in foreign.into_iter().chain([own]) {
        fs::write(file(suffix), vec![b'\n'; 2 << 20]).unwrap();
    }
    node.start(0);
    node.wait_ready(0);
    assert!(!file(own).exists());
    for suffix in foreign {
        assert!(file(suffix).exists(), "{suffix}");
    }
}

/// Puts a file in the place of the log that the node's user cannot write.
fn replace_log(logs: &Path, content: &str) {
    let draft = logs.join("draft");
    fs::write(&draft, content).unwrap();
    fs::set_permissions(&draft, Permissions::from_mode(0o444)).unwrap();
    fs::rename(draft, logs.join(NAME)).unwrap();
}

fn wait_logged(node: &mut Deployment, words: &str) {
    node.wait(words, |node| {
        let logged = fs::read_to_string(node.data(0).join("logs").join(NAME));
        let logged = logged.map_err(|error| error.to_string())?;
        logged.contains(words).then_some(()).ok_or(logged)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_log_file_that_cannot_be_opened_is_renamed_or_reported() {
    let mut site = Site::new(1);
    site.cluster.set(0, "IGGY_LOGGING_FILE_ENABLED", "true");
    let logs = site.cluster.data(0).join("logs");
    fs::create_dir_all(&logs).unwrap();
    replace_log(&logs, "before the start");
    start_unprivileged(&mut site, &[]);
    let node = &mut site.cluster;
    node.wait_ready(0);
    node.renew_token(0);
    wait_logged(node, "the node has renamed it");
    replace_log(&logs, "while it runs");
    wait_logged(node, "the node has renamed it");
    let kept = Vec::from_iter(files(&logs).into_values());
    for content in ["before the start", "while it runs"] {
        assert!(kept.contains(&content.into()), "{content}");
    }

    // The node renames nothing but a file.
    let blocker = logs.join(NAME);
    std::os::unix::fs::symlink(&logs, logs.join("draft")).unwrap();
    fs::rename(logs.join("draft"), &blocker).unwrap();
    let wait_warnings = |node: &mut Deployment, count: f64| {
        node.wait("the warning", |node| {
            let found = node.metric(0, WARNING)?;
            (found == count).then_some(()).ok_or(found.to_string())
        });
    };
    wait_warnings(node, 1.0);
    let named = format!("{NAME} cannot be opened");
    assert_says(&text(&node.status(0)), &named);
    node.wait("the line", |node| {
        let logged = node.log(0);
        logged.contains(&named).then_some(()).ok_or(logged)
    });
    fs::remove_file(&blocker).unwrap();
    wait_warnings(node, 0.0);
    assert!(blocker.is_file());
}
