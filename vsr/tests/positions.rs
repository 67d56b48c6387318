//! Logs in memory: who acknowledges, who votes after a restart, and who is elected without votes.

use std::collections::VecDeque;

use biplane_vsr::{Boot, Input, Output, Replica, Resume};
use biplane_wire::{Command, Message, Op, PrepareHeader, ReplicaFrame, View, decode_replica};

use crate::support::node::TestPlane;
use crate::support::solo::Solo;
use crate::support::{Kind, USED, config, frames};

/// Twelve view change timeouts.
const ABSENT_TICKS: u32 = 600;

/// Replicas without repair or state transfer, whose disks answer at once.
struct Group {
    replicas: Vec<Option<Replica>>,
    plane: TestPlane,
    /// Sender, receiver and kind of the frames that are lost.
    is_lost: fn(usize, usize, Command) -> bool,
    net: VecDeque<(usize, usize, Message)>,
    boots: u64,
}

impl Group {
    fn new(count: u8) -> Self {
        let open = |id| {
            let mut replica =
                Replica::open(config(Kind::Partition, id, count), Boot::fresh()).unwrap();
            replica.resume(member());
            Some(replica)
        };
        let mut plane = TestPlane::new(Kind::Partition);
        plane.counts = false;
        Self {
            replicas: (0..count).map(open).collect(),
            plane,
            is_lost: |_, _, _| false,
            net: VecDeque::new(),
            boots: 0,
        }
    }

    fn at(&mut self, at: usize) -> &mut Replica {
        self.replicas[at].as_mut().unwrap()
    }

    fn call(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Replica, &mut TestPlane, &mut Vec<Output>),
    ) {
        let (Some(replica), mut out) = (&mut self.replicas[at], Vec::new()) else {
            return;
        };
        call(replica, &mut self.plane, &mut out);
        while let Some(prepare) = replica.next_committed() {
            replica.applied(prepare.header::<PrepareHeader>().op());
        }
        replica.check_invariants();
        for output in out {
            match output {
                Output::Send { to, message } => self.net.push_back((at, to.0.into(), message)),
                Output::PersistView {
                    view,
                    log_view,
                    commit_max,
                } => {
                    let persisted = Input::ViewPersisted {
                        view,
                        log_view,
                        commit_max,
                    };
                    self.step(at, persisted);
                }
                _ => {}
            }
        }
    }

    fn step(&mut self, at: usize, input: Input) {
        self.call(at, |it, plane, out| it.step(input, plane, out));
    }

    fn settle(&mut self) {
        while let Some((from, to, message)) = self.net.pop_front() {
            if (self.is_lost)(from, to, message.command()) {
                continue;
            }
            self.call(to, |it, plane, out| {
                match decode_replica(message).unwrap() {
                    ReplicaFrame::RequestStateTransfer(query) => {
                        let message = it.answer_query(query.header(), 0).unwrap();
                        out.push(Output::Send {
                            to: query.header().frame.replica(),
                            message,
                        });
                    }
                    ReplicaFrame::StateTransferTarget(answer) => {
                        it.take_answer(answer.header(), plane, out)
                    }
                    frame => it.step(Input::Frame(frame), plane, out),
                }
            });
        }
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for at in 0..self.replicas.len() {
                self.step(at, Input::Tick { wall_micros: 1 });
            }
            self.settle();
        }
    }

    fn submit(&mut self, at: usize, client: u128) {
        let request = frames::request(client, 1, &client.to_le_bytes());
        self.call(at, |it, plane, out| {
            drop(it.admit(request, 0, 1, plane, out))
        });
        self.settle();
    }

    /// Starts a replica again at its applied op; after a stop with its log.
    fn restart(&mut self, at: usize, has_stopped: bool) {
        let old = self.replicas[at].take().unwrap();
        let (status, mut resume, mut config) = (old.status(), old.suspend(), old.config().clone());
        if !has_stopped {
            (resume.prepares, resume.is_member) = (Vec::new(), false);
        }
        self.boots += 1;
        (config.incarnation, config.seed) = (0, 100 + self.boots);
        let boot = Boot {
            view: status.view,
            log_view: status.log_view,
            commit_min: status.commit_min,
            commit_min_checksum: old.applied_identity(),
            ..Boot::empty(USED)
        };
        self.replicas[at]
            .insert(Replica::open(config, boot).unwrap())
            .resume(resume);
    }

    fn primary(&self) -> Option<usize> {
        self.replicas
            .iter()
            .position(|it| it.as_ref().is_some_and(Replica::is_primary))
    }
}

fn member() -> Resume {
    let mut resume = Resume::default();
    resume.is_member = true;
    resume
}

/// Op 1 is applied everywhere. Replicas 0 and 1 have committed op 2, and only 0 knows that.
fn with_one_op_on_two() -> Group {
    let mut group = Group::new(3);
    group.submit(0, 1);
    group.run(20);
    group.is_lost = |_, to, command| to == 2 || command == Command::Commit;
    group.submit(0, 2);
    assert_eq!([0, 1, 2].map(|at| group.at(at).commit_min().0), [2, 1, 1]);
    group.is_lost = |_, _, _| false;
    group
}

#[test]
fn backup_acknowledges_nothing_above_a_hole() {
    let mut group = with_one_op_on_two();
    group.replicas[1] = None;
    group.restart(2, true);
    group.run(30);
    assert_eq!(group.at(2).op_head(), Op(2));
    group.call(0, |it, plane, out| {
        let (replica, connected) = (biplane_wire::ReplicaId(1), false);
        it.step(Input::Peer { replica, connected }, plane, out);
    });
    group.submit(0, 3);
    group.run(30);
    assert!(group.at(2).log().contains(Op(3)));
    assert_eq!(group.at(0).commit_max(), Op(2));

    let missing = group.at(0).log().get(Op(2)).unwrap().clone();
    group.call(2, |it, plane, out| {
        it.ingest_repaired(missing, plane, out);
    });
    group.settle();
    assert_eq!(group.at(0).commit_max(), Op(3));
}

#[test]
fn stopped_replica_votes_with_the_op_that_it_acknowledged() {
    let mut group = with_one_op_on_two();
    group.replicas[0] = None;
    group.restart(1, true);
    group.run(200);
    assert_eq!((group.primary(), group.at(1).op_head()), (Some(1), Op(2)));
    assert!(
        group
            .at(1)
            .take_election()
            .is_none_or(|it| !it.may_have_lost)
    );
}

#[test]
fn crashed_replica_and_stale_member_wait_for_the_third_and_then_report_the_loss() {
    let mut group = with_one_op_on_two();
    group.is_lost = |from, to, _| from == 0 || to == 0;
    group.restart(1, false);
    group.run(ABSENT_TICKS);
    assert!(!group.at(1).is_normal() && !group.at(2).is_normal());
    group.run(ABSENT_TICKS / 2);
    let winner = (1..3).find(|at| group.at(*at).is_primary()).unwrap();
    assert!(group.at(winner).take_election().unwrap().may_have_lost);

    group.is_lost = |_, _, _| false;
    group.run(100);
    assert!(group.at(0).is_detached() && !group.at(0).is_member());
}

#[test]
fn connected_replica_gets_time_to_answer_although_the_wait_has_ended_in_an_earlier_view() {
    let mut group = with_one_op_on_two();
    group.replicas[0] = None;
    group.restart(1, false);
    group.run(ABSENT_TICKS / 2);
    group.is_lost = |_, _, command| command == Command::StateTransferTarget;
    group.run(ABSENT_TICKS);
    let mut ticks_in_view = 0;
    let is_elected = (0..ABSENT_TICKS).any(|_| {
        let view = group.at(2).view();
        group.run(1);
        ticks_in_view += 1;
        if group.at(2).view() != view {
            group.is_lost = |_, _, _| false;
            ticks_in_view = 1;
        }
        (1..3).any(|at| group.at(at).take_election().is_some())
    });
    assert!(is_elected);
    assert!(ticks_in_view >= group.at(2).config().timers.request_start_view);
}

/// Such an election commits ops without a quorum, which only a view that starts may do.
#[test]
fn election_that_is_won_in_the_tick_of_its_timeout_starts_its_view() {
    for phase in 0..150 {
        let mut group = with_one_op_on_two();
        group.replicas[0] = None;
        group.restart(1, false);
        group.is_lost = |_, _, command| command == Command::StateTransferTarget;
        group.run(100 + phase);
        group.is_lost = |_, _, _| false;
        let winner = (0..2 * ABSENT_TICKS).find_map(|tick| {
            (1..3).for_each(|at| group.step(at, Input::Tick { wall_micros: 1 }));
            if tick % 7 == 0 {
                group.settle();
            }
            (1..3).find(|at| group.at(*at).take_election().is_some())
        });
        let log_view = group.at(winner.unwrap()).status().log_view;
        assert!(log_view > View(0), "phase {phase}");
    }
}

#[test]
fn highest_position_leads_as_soon_as_all_crashed_replicas_answer() {
    let mut group = with_one_op_on_two();
    (0..3).for_each(|at| group.restart(at, false));
    group.run(60);
    assert_eq!((group.primary(), group.at(0).op_head()), (Some(0), Op(2)));
    assert!(group.at(0).take_election().unwrap().was_complete);
}

#[test]
fn one_member_of_two_replicas_has_every_committed_op() {
    let mut group = Group::new(2);
    group.submit(0, 1);
    group.restart(0, false);
    group.run(100);
    let primary = group.primary().unwrap();
    assert_eq!(group.at(primary).op_head(), Op(1));
    assert!(!group.at(primary).take_election().unwrap().may_have_lost);
}

#[test]
fn replica_that_detaches_while_its_vote_waits_for_the_disk_does_not_vote() {
    let mut solo = Solo::normal(2, 0);
    solo.replica.resume(member());
    solo.disk_works = false;
    solo.feed(frames::start_view_change(1, 1));
    solo.replica.detach(&mut solo.plane, &mut solo.out);
    solo.confirm_writes();
    assert_eq!(solo.replica.status().view_durable, View(1));
    assert!(solo.sent(Command::DoViewChange).is_empty());
}
