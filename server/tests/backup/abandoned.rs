//! What a run that is under way leaves undone at a freeze, since applications wait for the next.

use std::thread;
use std::time::Duration;

use super::bucket::place;
use super::finals::freeze;
use super::mock_s3::{Fault, MockS3};
use super::site::{Site, assert_says, program, succeeds};
use crate::support::background::Background;

/// Freezes the cluster while the first run of a feed waits for a request about a chunk.
fn freeze_at(site: &Site, s3: &MockS3, method: &'static str) {
    s3.fail((method, ".batches"), usize::MAX, Fault::Hold);
    let flags = ["--every", "1h", "--timeout", "1h", "--quick"];
    let feed = Background::start(s3.serves(site.backup(place())).args(flags));
    s3.wait_held(1);
    freeze(site, &[]);
    // The run asks the nodes again only when its last answer is at least this old.
    thread::sleep(Duration::from_millis(250));
    s3.release();
    assert_says(&feed.ends_with(0), "It is final");
    succeeds(&mut s3.serves(program("verify", place())));
    freeze(site, &["--undo"]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_abandons_merges_and_removals_at_a_freeze() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    for _ in 0..8 {
        site.send_to_all(1, 10);
        succeeds(s3.serves(site.backup(place())).arg("--quick"));
    }
    let small = s3.keys(".batches");
    freeze_at(&site, &s3, "GET");
    assert_eq!(s3.keys(".batches"), small);

    for number in 0..64 {
        let key = format!("prod/messages/9-9-9/{number}.batches");
        s3.state().objects.insert(key, (Vec::new(), 0));
    }
    freeze_at(&site, &s3, "DELETE");
    assert!(s3.keys("9-9-9").len() >= 48);
    succeeds(&mut s3.serves(site.backup(place())));
    assert_eq!(s3.keys("9-9-9"), [""; 0]);
}
