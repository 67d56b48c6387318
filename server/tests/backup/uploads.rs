//! An upload counts only when the store has the bytes that were sent.

use super::bucket::place;
use super::mock_s3::{Checksums, Fault, MockS3};
use super::site::{Site, TOPICS, assert_says, ends_with, program, succeeds};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_upload_that_is_changed_or_dropped_is_repeated() {
    let mut site = Site::with_topics(1);
    site.send((TOPICS[0], 0), 2, 10);
    for checksums in [Checksums::Checked, Checksums::Ignored, Checksums::Refused] {
        for fault in [
            Fault::Flip,
            Fault::Plain(200),
            Fault::Status(200, "InternalError"),
        ] {
            for ending in [".batches", "backup.manifest"] {
                let s3 = MockS3::start();
                s3.state().checksums = checksums;
                s3.fail(("PUT", ending), 2, fault);
                succeeds(&mut s3.serves(site.backup(place())));
                succeeds(&mut s3.serves(program("verify", place())));
            }
        }
    }
}

#[test]
fn a_store_that_demands_checksums_gets_them_and_is_not_read_back() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    site.send((TOPICS[0], 0), 2, 10);
    s3.state().checksums = Checksums::Demanded;
    s3.fail(("GET", ".batches"), 1, Fault::Status(403, "AccessDenied"));
    succeeds(&mut s3.serves(site.backup(place())));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_upload_that_keeps_failing_ends_the_run_with_the_reason_of_the_store() {
    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    // More than the sockets hold.
    site.send((TOPICS[1], 0), 9, 900_000);
    for fault in [
        Fault::Early("QuotaExceeded"),
        Fault::Status(200, "QuotaExceeded"),
    ] {
        s3.fail(("PUT", ".batches"), usize::MAX, fault);
        let told = ends_with(1, &mut s3.serves(site.backup(place())));
        assert_says(&told, "QuotaExceeded");
        assert_eq!(s3.keys("backup.manifest"), [""; 0]);
    }
}

#[test]
fn a_conflict_of_conditional_writes_is_repeated_with_its_condition() {
    let site = Site::with_topics(1);
    let s3 = MockS3::start();
    // The first manifest must be absent, and the second must replace a known one.
    for _ in 0..2 {
        let mut conflict = Some(Fault::Status(409, "ConditionalRequestConflict"));
        s3.inject(move |request| {
            if request.is("PUT", "backup.manifest") {
                if request.is_conditional() {
                    conflict.take().unwrap_or(Fault::None)
                } else {
                    Fault::Status(403, "ConditionMissing")
                }
            } else {
                Fault::None
            }
        });
        succeeds(&mut s3.serves(site.backup(place())));
    }
}
