//! Generations that one freeze has spanned.

use std::path::Path;

use super::bucket::place;
use super::mock_s3::{Fault, MockS3};
use super::site::{
    STREAM, Site, TOPICS, assert_says, ends_with, listed, messages, program, succeeds,
};
use super::standby::{back_up, finish};
use super::standby_alone::standby_at;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::{server, wait_until};

pub(super) const FINAL: &str = "It is final";

pub(super) fn freeze(site: &Site, flags: &[&str]) {
    let address = site.cluster.ports(site.cluster.running()[0]).http.address;
    succeeds(server::as_root(server::program(), address, &["freeze"]).args(flags));
}

fn list(backup: &Path) -> Vec<String> {
    let told = succeeds(program("backup", backup).arg("--list"));
    told.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_feed_ends_at_a_freeze_with_all_that_was_acknowledged() {
    let mut site = Site::with_topics(3);
    let backup = site.path("backup");
    let flags = ["--every", "1h", "--keep", "3"];
    let mut feed = Background::start(site.backup(&backup).args(flags));
    feed.wait_for("It is generation", 1);
    site.send_to_all(3, 10);
    site.store_offset(TOPICS[1], 1);
    site.create_user("late", |_| true);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.cluster.kill(&[(primary + 1) % 3]);
    freeze(&site, &[]);
    let told = feed.ends_with(0);
    assert_eq!(told.matches(FINAL).count(), 1, "{told}");
    let name = listed(&mut program("backup", &backup)).remove(0);
    assert_says(&told, &format!("--generation {name}"));
    let lines = list(&backup);
    assert!(lines[0].ends_with(", final") && !lines[1].contains("final"));
    Site::restored(1, &backup).assert_holds(&content);

    // Some nodes may have been restored from it already.
    assert_says(&succeeds(&mut site.backup(&backup)), FINAL);
    assert_says(&succeeds(site.backup(&backup).args(flags)), &name);
    assert_eq!(list(&backup), lines);

    freeze(&site, &["--undo"]);
    assert!(!succeeds(&mut site.backup(&backup)).contains(FINAL));
    let lines = list(&backup);
    assert!(
        lines.iter().all(|line| !line.contains("final")),
        "{lines:?}"
    );
    assert_says(&lines[1], "its freeze was undone");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_takes_another_generation_than_the_final_one_only_with_a_flag() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send((TOPICS[0], 0), 1, 10);
    succeeds(site.backup(&backup).args(["--keep", "2"]));
    let early = back_up(|| site.backup(&backup));
    let behind = standby_at(&backup, &early);
    site.send((TOPICS[0], 0), 3, 10);
    freeze(&site, &[]);
    let told = succeeds(&mut site.backup(&backup));
    let last = listed(&mut site.backup(&backup)).remove(0);
    let (before, _) = told.split_once("Deleted from").expect("a deletion");
    assert_says(before, &last);

    let ahead = standby_at(&backup, &last);
    // The last source is a folder that knows nothing of the final generation.
    let own = behind.cluster.data(0);
    for (standby, source) in [(&behind, &backup), (&ahead, &backup), (&ahead, &own)] {
        let told = ends_with(1, &mut finish(standby, 0, source, &early));
        assert_says(&told, &format!("the final generation is {last}"));
    }
    succeeds(finish(&behind, 0, &backup, &early).arg("--accept-loss"));
    succeeds(&mut finish(&behind, 0, &backup, &last));

    freeze(&site, &["--undo"]);
    succeeds(&mut site.backup(&backup));
    let mut undone = finish(&ahead, 0, &backup, &last);
    assert_says(&ends_with(1, &mut undone), "was undone");
    succeeds(undone.arg("--accept-loss"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_is_final_only_if_one_freeze_spans_all_of_it() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let (on, off): (&[&str], &[&str]) = (&[], &["--undo"]);
    for (before, during) in [
        (None, vec![on]),
        (Some(on), vec![off]),
        (Some(on), vec![off, on]),
    ] {
        site.send((TOPICS[0], 0), 1, 10);
        before.inspect(|flags| freeze(&site, flags));
        s3.fail(("PUT", ".batches"), 1, Fault::Hold);
        let run = Background::start(s3.serves(site.backup(place())).args(["--timeout", "1h"]));
        s3.wait_held(1);
        during.iter().for_each(|flags| freeze(&site, flags));
        s3.release();
        assert!(!run.ends_with(0).contains(FINAL), "{before:?}, {during:?}");
        if during.ends_with(&[on]) {
            s3.state().served.clear();
            assert_says(&succeeds(&mut s3.serves(site.backup(place()))), FINAL);
            let served = s3.state().served.clone();
            assert!(served.iter().all(|(_, key)| !key.ends_with(".batches")));
            freeze(&site, off);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_final_generation_keeps_the_next_offset_of_an_empty_partition_and_behind_a_gap() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let (emptied, skipping) = ((TOPICS[0], 0), (TOPICS[1], 0));
    site.send(emptied, 3, 400_000);
    site.send(skipping, 2, 10);
    let topic = format!("/streams/{STREAM}/topics/0");
    wait_until("the deletion of segments", LIMIT, || {
        let target = format!("{topic}/partitions/0?segments_count=9");
        site.call("DELETE", &target, serde_json::json!({}));
        let count = site.get(0, &topic)["messages_count"].clone();
        (count == 0).then_some(()).ok_or(count.to_string())
    });
    // Without its lock file the node takes the next start for one after a power cut.
    site.cluster.kill_all();
    std::fs::rename(site.cluster.data(0).join("biplane.lock"), site.path("old")).unwrap();
    site.start();
    freeze(&site, &[]);
    assert_says(&succeeds(&mut site.backup(&backup)), FINAL);
    freeze(&site, &["--undo"]);

    let next_offsets = |site: &mut Site| {
        site.send(emptied, 1, 10);
        site.send(skipping, 1, 10);
        let primary = site.cluster.primary();
        let content = site.content(primary);
        let first = messages(&content, 0, 0)[0]["header"]["offset"].clone();
        let last = "/streams/0/topics/1/messages?partition_id=0&kind=last&count=1";
        (
            first,
            site.get(primary, last)["messages"][0]["header"]["offset"].clone(),
        )
    };
    let expected = next_offsets(&mut site);
    assert!(
        expected.0 == 3 && expected.1.as_u64() > Some(2),
        "{expected:?}"
    );
    let mut restored = Site::restored_with(3, &backup, |it| _ = it.args(["--jumps", "0"]));
    assert_eq!(next_offsets(&mut restored), expected);
}
