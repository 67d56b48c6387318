//! A backup pulls a snapshot and a client table from the primary, in verified chunks.

use biplane_state_transfer::{
    ArtifactSource, ArtifactSpec, Gate, MemorySpool, MetadataGate, OfferSpec, PlaneKind,
    ProvideLimits, ProvideOutput, Provider, ProviderConfig, ProviderView, PullBudget, PullLimits,
    PullOutput, PullView, Puller, PullerConfig, artifact_kind,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{
    ClusterId, GroupId, Message, Op, ReplicaFrame, ReplicaId, View, decode_replica,
};

const CLUSTER: ClusterId = ClusterId(7);
const PRIMARY: ReplicaId = ReplicaId(0);
const BACKUP: ReplicaId = ReplicaId(2);
const COMMITTED: Op = Op(200);
const ARTIFACTS: [(u8, &[u8]); 2] = [
    (artifact_kind::METADATA_SNAPSHOT, &[0xAB; 100]),
    (artifact_kind::CLIENT_TABLE, b"client table"),
];

/// The primary's answers to one frame.
fn serve(provider: &mut Provider, request: Message) -> Vec<ProvideOutput> {
    let (view, commit_max, mut out) = (View(0), COMMITTED, Vec::new());
    match decode_replica(request).expect("a valid frame") {
        ReplicaFrame::RequestStateTransfer(request) => {
            let gate = Gate::Metadata(MetadataGate {
                view,
                commit_max,
                caught_up_primary: true,
                has_checkpoint: true,
            });
            // A ticket asks the caller to describe the state that it offers.
            if let Some(ticket) = provider.on_request(BACKUP, request.header(), &gate, &mut out) {
                let artifacts = ARTIFACTS.map(|(kind, bytes)| ArtifactSpec {
                    kind,
                    frontier: COMMITTED.0,
                    source: ArtifactSource::Memory {
                        bytes: bytes.into(),
                        checksum: None,
                    },
                });
                let spec = OfferSpec {
                    view,
                    commit_op: COMMITTED,
                    commit_max,
                    artifacts: artifacts.into(),
                };
                provider.offer(ticket, spec, &mut out);
            }
        }
        ReplicaFrame::RequestStateChunk(request) => {
            let view = ProviderView { view, commit_max };
            provider.on_chunk_request(BACKUP, request.header(), view, &mut out);
        }
        other => panic!("unexpected frame: {other:?}"),
    }
    out
}

fn main() {
    let mut provider = Provider::new(ProviderConfig {
        cluster: CLUSTER,
        replica: PRIMARY,
        replica_count: 3,
        limits: ProvideLimits::tiny(),
    });
    let mut puller = Puller::new(PullerConfig {
        cluster: CLUSTER,
        group: GroupId::METADATA,
        replica: BACKUP,
        replica_count: 3,
        plane: PlaneKind::Metadata,
        limits: PullLimits::tiny(),
        seed: 42,
    });
    let backup = PullView {
        view: View(0),
        commit_min: Op(5),
        commit_max: COMMITTED,
        absent: ReplicaSet::EMPTY,
    };
    let (mut spool, mut out) = (MemorySpool::default(), Vec::new());
    puller.start(PRIMARY, &mut PullBudget::unlimited(), &mut out);

    let offer = loop {
        let output = out.remove(0);
        spool.apply(&output);
        let request = match output {
            PullOutput::Send { message, .. } => message,
            PullOutput::Fetched(offer) => break offer,
            _ => continue,
        };
        for output in serve(&mut provider, request) {
            let ProvideOutput::Send { message, .. } = output else {
                unreachable!("artifacts in memory need no disk reads");
            };
            let accepted = match decode_replica(message).expect("a valid frame") {
                ReplicaFrame::StateTransferTarget(target) => {
                    puller.on_target(PRIMARY, &target, &backup, &mut out)
                }
                ReplicaFrame::StateChunk(chunk) => puller.on_chunk(PRIMARY, &chunk, &mut out),
                other => panic!("unexpected frame: {other:?}"),
            };
            accepted.expect("an answer to the open request");
        }
    };
    assert_eq!(offer.entries.len(), ARTIFACTS.len());
    for (entry, (kind, bytes)) in offer.entries.iter().zip(ARTIFACTS) {
        assert_eq!(spool.get(entry), Some(bytes));
        println!(
            "fetched and verified artifact {kind}: {} bytes",
            bytes.len()
        );
    }
}

#[test]
fn runs() {
    main();
}
