//! Runs an install step by step, and checks the order of its disk requests. The replica has one
//! message, and the peer's state has none, but a later next offset.

use biplane_journal::{DiskErrorKind, DiskVerb, SuperblockFile};
use biplane_state_transfer::{Offer, PartitionInstallFacts, StoredOffset};
use biplane_wire::{ReplicaId, View};

use super::*;
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::segments::BatchMeta;
use crate::log::state::LogStorage;
use crate::log::testing::{complete, partition};
use crate::node::io::Output;
use crate::recovery::{Recovered, RecoveryOutcome};
use crate::storage::wal::PrepareLog;

/// Offset of the peer's next message.
const NEXT: u64 = 9;
const SEGMENT: &str = "00000000000000000000.log";

struct Fixture {
    install: Install,
    part: Partition,
    storage: Storage,
    cx: Context,
    /// The verb and the file name of every disk request so far.
    requests: Vec<(DiskVerb, String)>,
}

impl Fixture {
    fn new(persisted: bool) -> Self {
        let (mut part, cx) = partition(3);
        let batch = BatchMeta {
            base_offset: 0,
            base_timestamp: 1,
            count: 1,
            len: 400,
        };
        part.segments.apply(part.segments.plan(vec![batch]));
        part.state.committed_next = 1;
        part.state.log_storage = if persisted {
            LogStorage::PrepareLog
        } else {
            LogStorage::Memory
        };
        part.state.offsets.restore(ConsumerKey::Consumer(1), 0);
        let offsets = ConsumerOffsets {
            purge_generation: 0,
            next_offset: NEXT,
            consumers: vec![StoredOffset { id: 2, offset: 50 }],
            groups: Vec::new(),
            // The peer has no records of client requests. `Known` gives the identity of its last
            // applied op, which is zero because its log is empty.
            dedup: Vec::new(),
            checkpoint: Checkpoint::Known {
                checksum: Checksum::ZERO,
                prepare: None,
            },
        };
        let offer = Offer {
            peer: ReplicaId(1),
            view: View(0),
            // The op of the offered state, the peer's commit point, and this replica's.
            commit_op: Op::ZERO,
            commit_max: Op::ZERO,
            commit_max_local: Op::ZERO,
            entries: Vec::new(),
        };
        let plan = transfer::check_partition(&PartitionInstallFacts {
            group: part.id(),
            commit_min: Op::ZERO,
            next_offset: 1,
            // The purge generations that this replica has applied and that the metadata has.
            purge_applied: 0,
            purge_committed: 0,
            persisted,
            offer: &offer,
            segments: &[],
            offsets: &offsets,
        });
        let found = Recovered::empty(RecoveryOutcome::Absent);
        let queue = part.queues.superblock();
        let file = SuperblockFile::open(part.paths.dir(), queue, &found.superblock);
        let superblock = Superblock::new(file.unwrap(), None, &found, Op::ZERO);
        Self {
            install: Install::new(plan.unwrap(), offsets, std::iter::empty(), 0, &part),
            storage: Storage::new(
                superblock,
                PrepareLog::new(None, &part),
                Default::default(),
                &cx,
            ),
            requests: Vec::new(),
            part,
            cx,
        }
    }

    /// Runs the install to its end. The disk request with the index `failing` fails once.
    fn run(mut self, failing: Option<usize>) -> Self {
        for _ in 0..1_000 {
            let part = &mut self.part;
            let storage = &mut self.storage;
            let cx = &mut self.cx;
            if let Some(InstallEvent::Done(_)) = self.install.advance(part, storage, cx) {
                return self;
            }
            storage.superblock.tick(cx);
            let first = self.requests.len();
            self.requests
                .extend(cx.out.iter().filter_map(|it| match it {
                    Output::Disk(it) => Some((it.op.verb(), it.op.path().name().to_owned())),
                    _ => None,
                }));
            assert!(self.requests.len() <= first + 1, "one request at a time");
            for done in complete(
                cx,
                (failing == Some(first)).then_some(DiskErrorKind::Io(None)),
            ) {
                if done.queue == part.queues.files() {
                    self.install.on_file(&done, cx);
                } else if let Some(record) = storage.superblock.on_write(&done, cx) {
                    self.install.on_frontier(record.offset_frontier);
                }
            }
            cx.now += 1;
        }
        panic!("the install ends: {:?}", self.requests);
    }

    fn position(&self, verb: DiskVerb, name: &str) -> Option<usize> {
        let is_it = |it: &(DiskVerb, String)| it.0 == verb && it.1.starts_with(name);
        self.requests.iter().position(is_it)
    }
}

#[test]
fn the_frontier_is_durable_before_a_segment_is_removed() {
    let fixture = Fixture::new(false).run(None);
    let frontier = fixture.position(DiskVerb::Replace, "superblock").unwrap();
    assert!(frontier < fixture.position(DiskVerb::Remove, SEGMENT).unwrap());
    assert_eq!(fixture.storage.superblock.frontier(), NEXT);
    assert_eq!(fixture.part.segments.next_offset(), NEXT);
    assert_eq!(fixture.part.state.committed_next, NEXT);
}

#[test]
fn offsets_are_those_of_the_peer_and_end_with_the_messages() {
    let fixture = Fixture::new(false).run(None);
    assert_eq!(fixture.part.state.offsets.consumers(), [(2, NEXT - 1)]);
    assert!(fixture.position(DiskVerb::Remove, "1").is_some());
    assert!(fixture.position(DiskVerb::Write, "2").is_some());
}

/// The file `INSTALL_BEGUN_FILE` tells a restart that the install has not finished.
#[test]
fn a_marker_file_encloses_an_install_and_its_checkpoint() {
    for persisted in [true, false] {
        let fixture = Fixture::new(persisted).run(None);
        assert_eq!(
            fixture.position(DiskVerb::Replace, INSTALL_BEGUN_FILE),
            Some(0)
        );
        let last = fixture.requests.len() - 1;
        assert_eq!(
            fixture.position(DiskVerb::Remove, INSTALL_BEGUN_FILE),
            Some(last - 1)
        );
        assert_eq!(fixture.requests[last].0, DiskVerb::SyncDir);
        let checkpoint = fixture.position(DiskVerb::Replace, CHECKPOINTS_FILE);
        assert_eq!(checkpoint, (!persisted).then_some(last - 2));
    }
}

#[test]
fn a_request_that_fails_is_repeated_before_the_next() {
    let whole = Fixture::new(true).run(None).requests;
    for failing in 0..whole.len() {
        let mut wanted = whole.clone();
        wanted.insert(failing, whole[failing].clone());
        assert_eq!(Fixture::new(true).run(Some(failing)).requests, wanted);
    }
}

#[test]
fn segments_of_a_diverged_replica_are_quarantined() {
    let mut fixture = Fixture::new(false);
    // `true` says that the replica is detached because it has diverged.
    fixture.part.state.stored_messages.on_detached(true);
    let fixture = fixture.run(None);
    let moved = fixture.position(DiskVerb::Rename, SEGMENT).unwrap();
    assert!(moved < fixture.position(DiskVerb::Remove, SEGMENT).unwrap());
}
