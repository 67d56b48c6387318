//! A backup that has ops 1 and 2 fetches ops 3 to 10 from the primary, four per request.

use biplane_repair::{
    Budget, Expectation, GroupStatus, GroupView, HeldOp, Ingested, NeedKind, NoHistory, PlaneKind,
    PrepareSource, RepairLimits, RepairNeed, RepairOutput, Requester, RequesterConfig, ServeFacts,
    TransferState, Verdict, serve, verify,
};
use biplane_wire::{
    Checksum, ClusterId, Command, GroupId, Message, Op, Operation, PrepareHeader, ReplicaFrame,
    ReplicaId, View, decode_replica, prepare,
};

const CLUSTER: ClusterId = ClusterId(7);
const COMMITTED: Op = Op(10);

/// A log without gaps, from op 1.
struct Log(Vec<Message>);

impl Log {
    fn up_to(head: Op) -> Self {
        let mut log = Self(Vec::new());
        for op in 1..=head.0 {
            let mut header = PrepareHeader::new(Command::Prepare);
            header.frame.set_cluster(CLUSTER);
            header.set_group(GroupId::METADATA);
            header.set_operation(Operation::CreateStream);
            header.set_op(Op(op));
            header.set_parent(log.last_checksum().unwrap_or(Checksum::ZERO));
            log.0.push(prepare::build_with_body(header, b"body"));
        }
        log
    }

    fn head(&self) -> Op {
        Op(self.0.len() as u64)
    }

    fn last_checksum(&self) -> Option<Checksum> {
        Some(self.0.last()?.header::<PrepareHeader>().frame.checksum())
    }

    /// Where a replica with this log stands, and what it lacks. `biplane-vsr` reports both.
    fn standing(&self) -> (GroupView, Option<RepairNeed>) {
        let group = GroupView {
            status: GroupStatus::Normal,
            view: View(0),
            commit_min: self.head(),
            commit_max: COMMITTED,
            head: self.head(),
            transfer: TransferState::Idle,
            purge_deferred: false,
        };
        let need = (self.head() < COMMITTED).then(|| RepairNeed {
            kind: NeedKind::Gap,
            from: self.head().next(),
            to: COMMITTED,
            sources: Vec::new(),
            view: View(0),
        });
        (group, need)
    }
}

impl PrepareSource for Log {
    fn prepare(&self, op: Op) -> Option<Message> {
        self.0.get(usize::try_from(op.previous()?.0).ok()?).cloned()
    }

    fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        (from <= to.min(self.head())).then_some(from)
    }
}

/// The primary's answer to one `RequestPrepares`.
fn answer(log: &Log, request: &Message) -> Vec<Message> {
    let facts = ServeFacts {
        cluster: CLUSTER,
        replica: ReplicaId(0),
        group: GroupId::METADATA,
        plane: PlaneKind::Metadata,
        status: GroupStatus::Normal,
        transferring: false,
        installing: false,
        purge_deferred: false,
        primary: ReplicaId(0),
        retained_from: Op(1),
        commit_max: COMMITTED,
        head: log.head(),
        chunk_max: 4,
    };
    let mut frames = Vec::new();
    serve(request.header(), &facts, log, |frame| {
        frames.push(frame);
        true
    });
    frames
}

fn main() {
    let (primary, mut backup) = (Log::up_to(COMMITTED), Log::up_to(Op(2)));
    let mut requester = Requester::new(RequesterConfig {
        cluster: CLUSTER,
        group: GroupId::METADATA,
        replica: ReplicaId(2),
        replica_count: 3,
        plane: PlaneKind::Metadata,
        limits: RepairLimits::default(),
        seed: 42,
    });
    let (mut budget, mut out) = (Budget::unlimited(), Vec::new());
    let (group, need) = backup.standing();
    requester.prompt(None);
    budget.begin_tick();
    requester.tick(&group, need.as_ref(), &mut budget, &mut out);

    while !out.is_empty() {
        let RepairOutput::Send { message, .. } = out.remove(0) else {
            continue;
        };
        for frame in answer(&primary, &message) {
            let (group, need) = backup.standing();
            match decode_replica(frame).expect("a valid frame") {
                ReplicaFrame::RepairPrepare(frame) => {
                    let prepare = frame.into_message().repair_to_prepare();
                    requester
                        .admits(&group, prepare.header())
                        .expect("an open session");
                    let expected = Expectation {
                        below: backup.last_checksum(),
                        ..Expectation::of_group(GroupId::METADATA)
                    };
                    assert_eq!(verify(&prepare, &expected), Verdict::Accept);
                    backup.0.push(prepare);
                    requester.on_ingested(backup.head(), Ingested::Stored, HeldOp::Other);
                }
                ReplicaFrame::RepairDone(done) => {
                    println!("the backup holds ops 1 to {}", backup.head());
                    let (need, done) = (need.as_ref(), done.header());
                    requester.on_done(&group, need, done, &NoHistory, &mut budget, &mut out);
                }
                other => panic!("unexpected frame: {other:?}"),
            }
        }
    }
    assert_eq!(backup.last_checksum(), primary.last_checksum());
}

#[test]
fn runs() {
    main();
}
