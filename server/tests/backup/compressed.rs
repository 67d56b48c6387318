//! `backup --compress`: how long the choice lasts, and backups with files of both forms.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::json::{assert_has, result};
use super::site::{Site, TOPICS, assert_says, ends_with, files, flip, program, succeeds};
use super::standby::{Follower, assert_equal, back_up, finish};
use super::standby_alone::plain_restore;
use crate::support::background::Background;

pub(super) const COMPRESS: &str = "--compress";
/// The flags of a first run for each form of a backup's files.
pub(super) const FORMS: [&[&str]; 2] = [&[], &[COMPRESS]];

/// The files below `folder` whose names have this ending.
pub(super) fn ending_with(folder: &Path, ending: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = files(folder);
    found.retain(|path, _| path.to_string_lossy().ends_with(ending));
    found
}

/// How many plain and how many compressed chunks a backup has.
fn counts(backup: &Path) -> [usize; 2] {
    [".batches", ".batches.zst"].map(|ending| ending_with(backup, ending).len())
}

fn format(backup: &Path) -> String {
    let manifest = fs::read_to_string(backup.join("backup.manifest")).unwrap();
    manifest.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn a_compressed_backup_has_the_same_content_in_less_space() {
    let mut site = Site::with_topics(1);
    site.send_text((TOPICS[1], 0), 10, 5_000);
    let [plain, small] = ["plain", "small"].map(|name| site.path(name));
    let bytes = result(0, &mut site.backup(&plain))["stored_bytes"].clone();
    let report = result(0, site.backup(&small).arg(COMPRESS));
    let (name, frame) = ending_with(&small, ".zst").pop_first().unwrap();
    let expected = json!({ "compress": true, "bytes": bytes, "stored_bytes": frame.len() });
    assert_has(&report, expected.clone());
    let listing = result(0, program("backup", &small).arg("--list"));
    assert_has(&listing["generations"][0], expected);

    let twin = plain.join(name.strip_prefix(&small).unwrap().with_extension(""));
    let twin = fs::read(twin).unwrap();
    assert!(frame.len() < twin.len() / 3, "{} bytes", frame.len());
    assert!(zstd::decode_all(&frame[..]).unwrap() == twin);
    Site::restored(1, &small).assert_holds(&site.content(0));
    let manifest = fs::read_to_string(plain.join("backup.manifest")).unwrap();
    assert!(!manifest.contains("compress") && format(&plain) == "3");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn runs_keep_the_choice_until_one_makes_another() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let run = |site: &mut Site, flags: &[&str]| {
        site.send_text((TOPICS[1], 0), 1, 1_000);
        let told = succeeds(site.backup(&backup).args(flags));
        succeeds(&mut program("verify", &backup));
        told
    };
    run(&mut site, &[]);
    run(&mut site, &[COMPRESS]);
    assert_says(&run(&mut site, &[]), "until one has --no-compress");
    assert_eq!((counts(&backup), format(&backup).as_str()), ([1, 2], "5"));
    // Without a manifest the files show the choice.
    flip(&backup.join("backup.manifest"), 100);
    run(&mut site, &[]);
    assert_eq!(counts(&backup), [1, 3]);

    run(&mut site, &["--no-compress"]);
    assert_says(&run(&mut site, &[]), "older ones are still compressed");
    assert_eq!((counts(&backup), format(&backup).as_str()), ([3, 3], "5"));
    site.purge(TOPICS[1]);
    run(&mut site, &["--keep", "1"]);
    assert_eq!((counts(&backup), format(&backup).as_str()), ([1, 0], "1"));
    for other in ["--no-compress", "--list"] {
        ends_with(2, site.backup(&backup).args([COMPRESS, other]));
    }
}

#[test]
fn a_run_without_the_choice_takes_no_compressed_file_of_an_interrupted_one() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    let before = files(&backup);
    site.send_text((TOPICS[1], 0), 1, 1_000);
    succeeds(site.backup(&backup).arg(COMPRESS));
    for (path, bytes) in before {
        fs::write(path, bytes).unwrap();
    }
    succeeds(&mut site.backup(&backup));
    assert_eq!((counts(&backup), format(&backup).as_str()), ([1, 0], "3"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_damaged_file_returns_in_its_form_and_another_frame_of_the_same_bytes_stays() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    for flags in FORMS {
        site.send_text((TOPICS[1], 0), 2, 1_000);
        succeeds(site.backup(&backup).args(["--keep", "9"]).args(flags));
    }
    let chunks = files(&backup.join("messages"));
    for choice in [COMPRESS, "--no-compress"] {
        for (path, bytes) in &chunks {
            fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
        }
        let told = succeeds(site.backup(&backup).args(["--quick", choice]));
        assert_eq!(told.matches("copying it again").count(), 2, "{told}");
        assert!(files(&backup.join("messages")) == chunks);
    }

    // Another version of zstd may have copied the file again.
    let (path, frame) = ending_with(&backup, ".zst").pop_first().unwrap();
    let other = zstd::encode_all(&zstd::decode_all(&frame[..]).unwrap()[..], -50).unwrap();
    assert_ne!(other.len(), frame.len());
    fs::write(path, other).unwrap();
    let stored: usize = files(&backup.join("messages")).values().map(Vec::len).sum();
    let report = result(0, site.backup(&backup).arg("--quick"));
    assert_has(
        &report,
        json!({ "copied_bytes": 0, "stored_bytes": stored }),
    );
    succeeds(&mut program("verify", &backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_feed_merges_files_of_both_forms_and_a_plain_standby_follows_it() {
    let mut site = Site::with_topics(1);
    let (backup, standby) = (site.path("backup"), Site::new(1));
    for _ in 0..4 {
        site.send_text((TOPICS[1], 0), 1, 1_000);
        succeeds(&mut site.backup(&backup));
    }
    let follower = Follower::start(&standby, standby.restore(0, &backup));
    let mut feed = Background::start(site.backup(&backup).args([COMPRESS, "--every", "50ms"]));
    for messages in 5..12 {
        site.send_text((TOPICS[1], 0), 1, 1_000);
        feed.wait_for(&format!(" {messages} messages, "), 1);
    }
    feed.terminate();
    let name = back_up(|| site.backup(&backup));
    let manifest = fs::read_to_string(backup.join("backup.manifest")).unwrap();
    let named = [".batches\"", ".batches.zst "].map(|it| manifest.matches(it).count());
    assert_eq!(named, [0, 4]);
    follower.wait_to_have(&name);
    succeeds(&mut finish(&standby, 0, &backup, &name));
    assert_equal(&standby, &plain_restore(&backup));
    // Older releases parse the manifest in the record.
    let record = fs::read(standby.cluster.data(0).join("restore.unused")).unwrap();
    let record = String::from_utf8_lossy(&record);
    assert!(record.starts_with("biplane-restore 2 ") && !record.contains(".zst"));
}
