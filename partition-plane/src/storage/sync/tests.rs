//! Unit test of the sync rounds. `partition(3)` builds an empty partition of three replicas, and
//! `complete` answers its pending disk requests, here with an error.

use biplane_journal::{DiskVerb, SuperblockFile};
use biplane_wire::Op;

use super::*;
use crate::format::segments::BatchMeta;
use crate::log::testing::{complete, partition};
use crate::node::io::Output;
use crate::recovery::{Recovered, RecoveryOutcome};

#[test]
fn after_a_failed_sync_nothing_is_recorded_and_the_bytes_are_read_back() {
    let ((mut part, mut cx), mut syncer) = (partition(3), Syncer::default());
    let (found, mut checkpoints) = (
        Recovered::empty(RecoveryOutcome::Absent),
        Checkpoints::default(),
    );
    // The round needs a superblock, which is built from the recovery of an absent folder.
    let file = SuperblockFile::open(part.paths.dir(), part.queues.files(), &found.superblock);
    let superblock = Superblock::new(file.unwrap(), None, &found, Op::ZERO);
    let batch = BatchMeta {
        base_offset: 0,
        base_timestamp: 1,
        count: 1,
        len: 400,
    };
    part.segments.apply(part.segments.plan(vec![batch]));
    let written = Unsynced {
        since: Some(0),
        bytes: ROUND_BYTES,
    };
    syncer.on_flush(written, &part, &cx);
    assert!(syncer.start(&mut part, &superblock, &mut checkpoints, false, &mut cx));
    for done in complete(&mut cx, Some(DiskErrorKind::Io(None))) {
        assert!(syncer.complete(&done, false, &mut checkpoints, &mut part, &mut cx));
    }
    // The segment manifest still records no synced bytes.
    assert!(cx.out.is_empty() && part.manifest.synced.size == 0);
    assert_eq!(syncer.unsynced().since, Some(0));
    cx.now += 2;
    assert!(syncer.start(&mut part, &superblock, &mut checkpoints, false, &mut cx));
    assert!(matches!(&cx.out[..], [Output::Disk(it)] if it.op.verb() == DiskVerb::Read));
}
