//! Steps that come too early, too late, twice, or at the wrong place.

use std::time::{Duration, Instant};

use super::applications::Applications;
use super::steps::{FINAL, Resize, generation_in};
use crate::backup::site::{assert_says, ends_with, succeeds};

pub(super) fn at_each_step(resize: &mut Resize, applications: &Applications) {
    before_the_freeze(resize, applications);
    let stale = freeze_and_undo(resize, applications);

    resize.start_feed();
    resize.freeze();
    resize.freeze();
    // The old nodes are stopped before the last run. They come back frozen.
    resize.feed = None;
    resize.old.stop_all();
    let stopped = Instant::now();
    ends_with(1, &mut resize.backup_command(&[]));
    resize.old.start_all();
    resize.old.wait_all_ready();
    let name = resize.back_up();
    assert_ne!(name, stale);

    // Folders that were finished too early are brought up to date.
    let last = resize.new.len() - 1;
    let unknown = ["--generation", "20200101T000000Z-1"];
    ends_with(1, &mut resize.restore(&resize.new, last, &unknown));
    resize.finish(&name);
    resize.finish(&name);

    start_beside_the_old_nodes(resize);
    let late = applications
        .traffic()
        .sent_since(stopped + Duration::from_secs(1));
    assert_eq!(late, 0, "a frozen cluster has acknowledged sends");
    resize.old.stop_all();
    let mut into_old = resize.restore(&resize.old, 0, &["--generation", &name]);
    assert_says(&ends_with(1, &mut into_old), "is not empty");
    resize.switch();
    after_the_switch(resize, &name);
}

fn before_the_freeze(resize: &mut Resize, applications: &Applications) {
    // A standby without a backup, and one on a folder that serves.
    let follow = ["--follow", "--timeout", "1s"];
    ends_with(1, &mut resize.restore(&resize.new, 0, &follow));
    resize.follow();
    ends_with(1, &mut resize.restore(&resize.old, 0, &follow));

    // A node on a folder that is followed, and on one that was.
    let last = resize.new.len() - 1;
    for _ in 0..2 {
        resize.new.start(last);
        assert_eq!(resize.new.wait_exit(last).code(), Some(1));
        resize.standbys.clear();
    }
    ends_with(1, &mut resize.restore(&resize.new, last, &[]));

    // The last run and the finish, without a freeze.
    resize.feed = None;
    let told = succeeds(&mut resize.backup_command(&[]));
    assert!(!told.contains(FINAL), "{told}");
    for told in resize.finish(&generation_in(&told)) {
        assert!(!told.contains("generation is final"), "{told}");
    }
    succeeds(resize.at_old("freeze").arg("--undo"));
    applications.go_on();
}

/// Returns the name of a generation that is no longer final.
fn freeze_and_undo(resize: &mut Resize, applications: &Applications) -> String {
    resize.freeze();
    let name = resize.back_up();
    resize.finish(&name);
    assert_says(&succeeds(resize.at_old("freeze").arg("--undo")), "final");
    applications.go_on();
    assert!(!succeeds(&mut resize.backup_command(&[])).contains(FINAL));
    let list = succeeds(resize.program("backup").arg(&resize.backup).arg("--list"));
    assert!(!list.contains("final"), "{list}");
    let stale = ["--generation", &name];
    ends_with(1, &mut resize.restore(&resize.new, 0, &stale));
    name
}

/// Nodes on hosts that stay find their ports taken. The others find old nodes in their roster.
fn start_beside_the_old_nodes(resize: &mut Resize) {
    resize.new.start_all();
    for node in resize.new.all() {
        if node < resize.old.len() {
            assert_eq!(resize.new.wait_exit(node).code(), Some(1));
            continue;
        }
        let answer = resize
            .new
            .wait("an answer", |new| new.get(node, "/health/ready", None));
        assert_eq!(answer.status, 503, "{}", answer.text());
    }
    std::thread::sleep(Duration::from_secs(2));
    resize.new.stop_all();
}

fn after_the_switch(resize: &mut Resize, name: &str) {
    // The feed and the standbys come back, as after a reboot. The successor has the old address.
    let told = ends_with(1, &mut resize.backup_command(&["--every", "1s"]));
    assert_says(&told, "another");
    for flags in [&["--follow"][..], &["--generation", name]] {
        ends_with(1, &mut resize.restore(&resize.new, 0, flags));
    }
    // So do the old nodes on hosts that have not stayed.
    let others: Vec<usize> = (resize.new.len()..resize.old.len()).collect();
    resize.old.start_each(&others);
    for node in others {
        resize
            .old
            .wait("an answer", |old| old.get(node, "/health/live", None));
    }
}
