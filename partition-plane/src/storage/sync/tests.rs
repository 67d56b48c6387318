//! Unit test of the sync rounds.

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
    let found = Recovered::empty(RecoveryOutcome::Absent);
    let mut checkpoints = Checkpoints::default();
    // The round needs a superblock. This one is that of a partition that has no folder yet.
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
    // The arguments `false` say that the node is not stopping, and that files may be written.
    assert!(syncer.start(&mut part, &superblock, &mut checkpoints, false, &mut cx));
    for done in complete(&mut cx, Some(DiskErrorKind::Io(None))) {
        assert!(syncer.complete(&done, false, &mut checkpoints, &mut part, &mut cx));
    }
    // The segment manifest still records no synced bytes.
    assert!(cx.out.is_empty() && part.manifest.synced.size == 0);
    assert_eq!(syncer.unsynced().since, Some(0));
    // After a failed sync, the operating system may have dropped the bytes and still report the
    // next sync as a success. So once the backoff is over, the next round reads them in order to
    // write them again.
    cx.now += 2;
    assert!(syncer.start(&mut part, &superblock, &mut checkpoints, false, &mut cx));
    assert!(matches!(&cx.out[..], [Output::Disk(it)] if it.op.verb() == DiskVerb::Read));
}
