//! Offers by sums, between a real puller and a real provider.

use biplane_state_transfer::{
    ArtifactSource, ArtifactSpec, Flush, Gate, OfferDefect, OfferSpec, PartitionGate, PlaneKind,
    ProvideLimits, ProvideOutput, Provider, ProviderConfig, ProviderView, PullBudget, PullIgnored,
    PullLimits, PullOutput, PullView, Puller, PullerConfig, artifact_kind,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{
    ClusterId, GroupId, Message, Op, ReplicaFrame, ReplicaId, View, decode_replica,
};

const PRIMARY: ReplicaId = ReplicaId(0);
const BACKUP: ReplicaId = ReplicaId(2);
const COMMITTED: Op = Op(200);
const GIB: u64 = 1 << 30;

struct Pair {
    puller: Puller,
    provider: Provider,
    out: Vec<PullOutput>,
    artifacts: Vec<ArtifactSpec>,
    /// Bytes that the provider has read.
    read: u64,
}

impl Pair {
    /// The provider offers by sums, whatever it is asked for.
    fn new(segments: u64, len: u64, asks_for_sums: bool) -> Self {
        let segment = |frontier| ArtifactSpec {
            kind: artifact_kind::SUMMED_SEGMENT,
            frontier,
            source: ArtifactSource::Stored {
                len,
                checksum: Some(frontier),
            },
        };
        let offsets = ArtifactSpec {
            kind: artifact_kind::CONSUMER_OFFSETS,
            frontier: COMMITTED.0,
            source: ArtifactSource::Memory {
                bytes: [1; 9].into(),
                checksum: None,
            },
        };
        let mut pair = Self {
            puller: Puller::new(PullerConfig {
                cluster: ClusterId(7),
                group: GroupId::partition(1, 2, 3).unwrap(),
                replica: BACKUP,
                replica_count: 3,
                plane: PlaneKind::Partition,
                limits: PullLimits::new(1_000, 1 << 20, GIB),
                seed: 42,
            }),
            provider: Provider::new(ProviderConfig {
                cluster: ClusterId(7),
                replica: PRIMARY,
                replica_count: 3,
                limits: ProvideLimits::new(1_000, 1 << 20, GIB, GIB),
            }),
            out: Vec::new(),
            artifacts: (0..segments).map(segment).chain([offsets]).collect(),
            read: 0,
        };
        pair.puller.ask_for_sums(asks_for_sums);
        pair.puller
            .start(PRIMARY, &mut PullBudget::unlimited(), &mut pair.out);
        pair
    }

    fn run(&mut self) -> Result<(), PullIgnored> {
        while let Some(output) = self.out.pop() {
            if let PullOutput::Send { message, .. } = output {
                self.deliver(message)?;
            }
        }
        self.puller.check_invariants();
        Ok(())
    }

    fn deliver(&mut self, message: Message) -> Result<(), PullIgnored> {
        let view = View(0);
        let commit_max = COMMITTED;
        let mut served = Vec::new();
        match decode_replica(message).unwrap() {
            ReplicaFrame::RequestStateTransfer(request) => {
                let gate = Gate::Partition(PartitionGate {
                    view,
                    commit_max,
                    caught_up_primary: true,
                    has_directory: true,
                    repairing: false,
                    purge_deferred: false,
                    frontier_installed: true,
                    segments: 1,
                    next_offset: 1,
                    purge_generation: 0,
                    flush: Flush::Clean,
                });
                let ticket = self
                    .provider
                    .on_request(BACKUP, request.header(), &gate, &mut served);
                let spec = OfferSpec {
                    view,
                    commit_op: COMMITTED,
                    commit_max,
                    artifacts: self.artifacts.clone(),
                };
                self.provider.offer(ticket.unwrap(), spec, &mut served);
            }
            ReplicaFrame::RequestStateChunk(request) => {
                let view = ProviderView { view, commit_max };
                self.provider
                    .on_chunk_request(BACKUP, request.header(), view, &mut served);
            }
            ReplicaFrame::StateTransferTarget(target) => {
                let view = PullView {
                    view,
                    commit_min: Op(5),
                    commit_max,
                    absent: ReplicaSet::EMPTY,
                };
                self.puller
                    .on_target(PRIMARY, &target, &view, &mut self.out)?;
            }
            ReplicaFrame::StateChunk(chunk) => {
                self.puller.on_chunk(PRIMARY, &chunk, &mut self.out)?
            }
            other => panic!("{other:?}"),
        }
        while let Some(output) = served.pop() {
            match output {
                ProvideOutput::Send { message, .. } => self.deliver(message)?,
                ProvideOutput::Read { token, len, .. } => {
                    self.read += u64::from(len);
                    self.provider
                        .on_read(token, Ok(&vec![0; len as usize]), &mut served);
                }
            }
        }
        Ok(())
    }

    fn pull_behind(&mut self, held: impl Fn(u64) -> u64) {
        self.run().unwrap();
        assert_eq!(self.read, 0);
        self.puller
            .plan(|entry| held(entry.frontier), &mut self.out);
        self.run().unwrap();
        assert!(self.puller.is_fetched());
    }
}

#[test]
fn more_segments_than_a_manifest_holds_are_pulled() {
    let mut pair = Pair::new(66_000, 10, true);
    pair.pull_behind(|_| 0);
    assert_eq!(pair.read, 660_000);
}

#[test]
fn of_terabytes_only_what_is_missing_is_read() {
    for segments in [2_000, 66_000] {
        let mut pair = Pair::new(segments, GIB, true);
        pair.pull_behind(|frontier| GIB - if frontier + 1 == segments { 500 } else { 0 });
        assert_eq!(pair.read, 500);
    }
}

#[test]
fn a_tail_that_does_not_fit_is_pulled_whole_from_the_same_offer() {
    let mut pair = Pair::new(1, 1_000, true);
    pair.pull_behind(|_| 900);
    let entry = pair.puller.offer().unwrap().entries[0];
    pair.puller.pull_whole(&entry, &mut pair.out);
    assert!(!pair.puller.is_fetched());
    pair.run().unwrap();
    assert!(pair.puller.is_fetched() && pair.read == 1_100);
}

#[test]
fn sums_are_refused_unasked_and_listed_segments_keep_their_cap() {
    let ignored = |defect| Err(PullIgnored::Offer(defect));
    assert_eq!(
        Pair::new(1, 10, false).run(),
        ignored(OfferDefect::UnknownKind)
    );
    assert_eq!(
        Pair::new(1, GIB + 1, true).run(),
        ignored(OfferDefect::ArtifactTooLarge)
    );
    let mut pair = Pair::new(20_000, GIB + 1, true);
    pair.run().unwrap();
    assert!(pair.puller.offer().is_none() && pair.puller.is_scheduled());
}

#[test]
fn a_segment_waits_for_its_admission_without_a_timeout() {
    let mut pair = Pair::new(3, 10, true);
    pair.puller.ask_before_segments(true);
    pair.run().unwrap();
    // The owner has the first segment, so that needs no admission.
    let held = |frontier| if frontier == 0 { 10 } else { 0 };
    pair.puller
        .plan(|entry| held(entry.frontier), &mut pair.out);
    let view = PullView {
        view: View(0),
        commit_min: Op(5),
        commit_max: COMMITTED,
        absent: ReplicaSet::EMPTY,
    };
    for admitted in 1..=2 {
        for _ in 0..10_000 {
            let budget = &mut PullBudget::unlimited();
            pair.puller.tick(&view, budget, &mut pair.out);
        }
        pair.run().unwrap();
        assert_eq!(pair.puller.progress().unwrap().bytes_done, 10 * admitted);
        pair.puller
            .admit_segments(|entry| entry.frontier == admitted, &mut pair.out);
        pair.run().unwrap();
    }
    assert!(pair.puller.is_fetched());
}
