//! Whose the files of a backup are when root and a service take turns.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use super::site::{Site, succeeds};

const SERVICE: u32 = 65_534;

fn give_to_service(folder: &Path) {
    let owner = format!("{SERVICE}:{SERVICE}");
    succeeds(Command::new("chown").args(["-R", &owner]).arg(folder));
}

fn owners_below(folder: &Path) -> BTreeSet<u32> {
    let mut owners = BTreeSet::new();
    for path in fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        owners.insert(fs::metadata(&path).unwrap().uid());
        if path.is_dir() {
            owners.extend(owners_below(&path));
        }
    }
    owners
}

#[test]
#[ignore = "needs root: scripts/test-long disks"]
fn root_keeps_the_owner_of_a_backup_and_gives_no_new_one_away() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    fs::create_dir(&backup).unwrap();
    give_to_service(&backup);
    succeeds(&mut site.backup(&backup));
    assert_eq!(owners_below(&backup), [0].into());

    give_to_service(&backup);
    site.send_to_all(2, 100);
    succeeds(&mut site.backup(&backup));
    assert_eq!(owners_below(&backup), [SERVICE].into());
}
