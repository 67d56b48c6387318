//! A scheduled run costs what has changed, and a share of the checks.

use std::collections::BTreeSet;

use super::bucket::place;
use super::compressed::FORMS;
use super::mock_s3::MockS3;
use super::site::{Site, TOPICS, assert_says, program, succeeds};

/// The keys with this part that were asked for with `method`.
fn served(s3: &MockS3, method: &str, part: &str) -> Vec<String> {
    let requests = s3.state().served.clone().into_iter();
    let wanted = requests.filter(|request| request.0 == method && request.1.contains(part));
    wanted.map(|(_, key)| key).collect()
}

fn flip_middle(s3: &MockS3, key: &str) {
    let mut state = s3.state();
    let bytes = &mut state.objects.get_mut(key).unwrap().0;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn runs_check_the_files_in_turns() {
    FORMS.into_iter().for_each(check_in_turns);
}

fn check_in_turns(flags: &[&str]) {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    // Enough for a cycle of four runs.
    for _ in 0..2 {
        site.send_to_all(1, 400_000);
        succeeds(s3.serves(site.backup(place())).args(flags));
    }
    let chunks = s3.keys(".batches");
    let damage = |key: &String| flip_middle(&s3, key);
    damage(&chunks[5]);
    s3.state().served.clear();
    for _ in 0..4 {
        succeeds(&mut s3.serves(site.backup(place())));
    }
    let read = served(&s3, "GET", ".batches");
    assert_eq!(read.len(), chunks.len());
    assert_eq!(BTreeSet::from_iter(read).len(), chunks.len());
    assert_eq!(served(&s3, "PUT", ".batches"), chunks[5..6]);

    // What the listing shows does not wait for its turn.
    s3.state().objects.retain(|key, _| !chunks.contains(key));
    succeeds(&mut s3.serves(site.backup(place())));
    chunks.iter().for_each(damage);
    succeeds(s3.serves(site.backup(place())).arg("--check-all"));
    succeeds(&mut s3.serves(program("verify", place())));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn small_files_are_merged_and_every_generation_stays_whole() {
    FORMS.into_iter().for_each(merge_small_files);
}

fn merge_small_files(form: &[&str]) {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let back_up =
        |site: &Site, flags: &[&str]| succeeds(s3.serves(site.backup(place())).args(flags));
    let damage = |key: &String| flip_middle(&s3, key);
    for run in 0..20 {
        // The merge finds it, and waits for the new copy.
        if run == 8 {
            damage(&s3.keys(".batches")[3]);
        }
        site.send((TOPICS[1], 0), 1, 10);
        let told = back_up(&site, &[&["--keep", "18", "--quick"], form].concat());
        assert_eq!(told.contains("copying it again"), run == 8, "{told}");
    }
    let told = succeeds(&mut s3.serves(program("verify", place())));
    assert_eq!(told.matches("is intact").count(), 18, "{told}");

    s3.state().served.clear();
    for _ in 0..2 {
        assert_says(&back_up(&site, &[]), "this run: 0 B");
    }
    assert_eq!(served(&s3, "PUT", ".batches"), [""; 0]);
    assert!(served(&s3, "GET", ".manifest").len() < 2 * 16);

    back_up(&site, &["--keep", "1"]);
    let chunks = s3.keys(".batches");
    assert!(chunks.len() < 8, "{chunks:?}");
    damage(&chunks[0]);
    assert_says(&back_up(&site, &[]), "copying it again");
    assert_eq!(s3.keys(".batches"), chunks);
    let content = site.content(0);
    Site::restored_with(1, place(), |restore| s3.configure(restore)).assert_holds(&content);
}
