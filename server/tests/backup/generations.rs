//! `biplane backup --keep`: earlier states of a cluster, which share their files.

use std::fs;
use std::path::{Path, PathBuf};

use super::site::{
    Site, TOPICS, assert_says, ends_with, files, flip, interrupt, listed, program, succeeds,
};

fn chunks(backup: &Path) -> Vec<PathBuf> {
    files(&backup.join("messages")).into_keys().collect()
}

fn names(backup: &Path) -> Vec<String> {
    listed(&mut program("backup", backup))
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn what_a_purge_erased_is_restored_from_an_earlier_generation() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    site.store_offset(TOPICS[0], 2);
    let told = succeeds(site.backup(&backup).args(["--keep", "3"]));
    let (monday, first) = (site.content(0), names(&backup).remove(0));
    assert_says(&told, &format!("It is generation {first};"));

    // Releases that would remove the files of earlier generations refuse this format.
    let manifest = || fs::read_to_string(backup.join("backup.manifest")).unwrap();
    assert!(manifest().starts_with("biplane-backup 3 "));

    site.purge(TOPICS[0]);
    site.send((TOPICS[0], 0), 4, 20);
    // The number holds for runs that do not repeat it.
    succeeds(&mut site.backup(&backup));
    succeeds(&mut site.backup(&backup));
    assert_eq!(names(&backup)[2], first);
    assert_eq!(chunks(&backup).len(), 5, "files are shared");
    let choice = ["--generation", &first];
    let mut earlier = Site::restored_with(1, &backup, |restore| {
        restore.args(choice);
    });
    earlier.assert_holds(&monday);
    Site::restored(1, &backup).assert_holds(&site.content(0));
    let latest = ["--generation", &names(&backup)[0]];
    succeeds(program("verify", &backup).args(latest));

    succeeds(&mut site.backup(&backup));
    assert_eq!((names(&backup).len(), chunks(&backup).len()), (3, 3));
    let told = ends_with(1, Site::new(1).restore(0, &backup).args(choice));
    assert_says(&told, "has no generation");
    let told = ends_with(1, program("verify", &site.cluster.data(0)).args(choice));
    assert_says(&told, "--generation does not apply");
    ends_with(2, program("verify", &backup).args(["--generation", "../a"]));
    ends_with(2, site.backup(&backup).args(["--keep", "0"]));

    succeeds(site.backup(&backup).args(["--keep", "1"]));
    fs::remove_dir_all(backup.join("restores")).unwrap();
    assert_eq!(files(&backup).len(), 3 + 3);
    assert!(manifest().starts_with("biplane-backup 1 "));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn damage_to_one_generation_costs_no_other() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 3, 10);
    site.send((TOPICS[1], 0), 3, 10);
    succeeds(site.backup(&backup).args(["--keep", "5"]));
    let [purged, shared] = chunks(&backup).try_into().unwrap();
    site.purge(TOPICS[0]);
    succeeds(&mut site.backup(&backup));
    let [latest, first] = names(&backup).try_into().unwrap();

    flip(&purged, 300);
    assert_says(&ends_with(3, &mut program("verify", &backup)), &first);
    succeeds(program("verify", &backup).args(["--generation", &latest]));
    flip(&purged, 300);

    // A shared file is repaired for all, although its partition has grown.
    flip(&shared, 300);
    site.send((TOPICS[1], 0), 1, 10);
    assert_says(&succeeds(&mut site.backup(&backup)), "copying it again");
    succeeds(&mut program("verify", &backup));

    // Nobody knows which files a damaged manifest names.
    let manifest = backup.join(format!("generations/{first}.manifest"));
    flip(&manifest, 100);
    assert_says(&succeeds(&mut site.backup(&backup)), "earlier run remain");
    let told = ends_with(1, program("backup", &backup).arg("--list"));
    assert_says(&told, &latest);
    flip(&manifest, 100);

    fs::remove_file(backup.join("backup.manifest")).unwrap();
    succeeds(program("verify", &backup).args(["--generation", &first]));
    succeeds(&mut site.backup(&backup));
    site.send((TOPICS[1], 1), 2, 300_000);
    interrupt(&site.backup(&backup));
    let told = succeeds(&mut program("verify", &backup));
    assert_eq!(told.matches("is intact").count(), 4, "{told}");
}

#[test]
fn no_generation_overwrites_the_folder_of_a_plain_restore() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    for _ in 0..2 {
        site.send((TOPICS[0], 0), 3, 10);
        succeeds(site.backup(&backup).args(["--keep", "2"]));
    }
    let target = Site::new(1);
    succeeds(&mut target.restore(0, &backup));
    // A follower that comes too late does not make it a standby.
    succeeds(&mut target.follow(0, &backup));
    let restored = files(&target.cluster.data(0));
    for name in names(&backup).iter().rev() {
        let told = ends_with(1, target.restore(0, &backup).args(["--generation", name]));
        assert_says(&told, "is not empty");
        assert!(files(&target.cluster.data(0)) == restored, "{name}");
    }
}
