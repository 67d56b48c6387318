//! Tests that the I/O sequence which removes a partition's folder copes with a missing folder and
//! with a full disk. A removal normally renames the folder first, so that a crash leaves no part of
//! it under the partition's name.

use biplane_journal::DiskErrorKind;

use super::*;
use crate::log::testing::{complete, partition};
use crate::node::io::Output;

#[test]
fn only_a_removal_is_done_when_its_folder_is_missing() {
    for (is_removal, error, expected) in [
        (true, DiskErrorKind::NotFound, Progress::Done),
        (true, DiskErrorKind::NoSpace, Progress::Running),
        (false, DiskErrorKind::NotFound, Progress::Running),
    ] {
        let (part, mut cx) = partition(3);
        let steps = vec![paths::sync_dir(part.paths.parent())];
        let mut sequence = if is_removal {
            IoSequence::start_removal(part.queues, steps, &mut cx)
        } else {
            IoSequence::start(part.queues, steps, &mut cx)
        };
        let done = complete(&mut cx, Some(error)).remove(0);
        assert_eq!(sequence.complete(&done, "a test", &mut cx), expected);
        assert_eq!(sequence.is_failing(), expected == Progress::Running);
    }
}

#[test]
fn a_folder_that_cannot_be_renamed_on_a_full_disk_is_removed_in_place() {
    let (part, mut cx) = partition(3);
    let steps = RemovalReason::Deleted
        .remove_folder(&part.paths, 1)
        .to_vec();
    let mut sequence = IoSequence::start(part.queues, steps, &mut cx);
    for _refused in ["the rename", "the removal marker"] {
        let done = complete(&mut cx, Some(DiskErrorKind::NoSpace)).remove(0);
        sequence.complete(&done, "a test", &mut cx);
    }
    let [Output::Disk(request)] = &cx.out[..] else {
        panic!("one request follows");
    };
    assert!(matches!(&request.op, DiskOp::RemoveTree { path } if path == part.paths.dir()));
    assert!(!sequence.is_failing());
}
