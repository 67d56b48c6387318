//! Members of a consumer group that take time for their work, and are replaced one by one.

use biplane_simulator::machine::{Answer, Call, PollCall, PollFrom, Reader};
use biplane_vsr::mutation::Bug;
use biplane_wire::request::{ConsumerGroupRequest, CreateConsumerGroup};
use biplane_wire::response::PolledMessages;
use biplane_wire::{
    ClientId, Codec as _, ConsumerKind, GroupId, Identifier, Name, Operation, Verify,
};

use super::beliefs::assert_caught_with;
use super::{FIRST, Stage, partition};
use crate::requests;

const MESSAGES: u32 = 10;
/// Turns, of about 50 ms each, that a member works on a message.
const WORK_TURNS: u32 = 4;

pub(super) struct Member {
    node: u8,
    group: u32,
    client: ClientId,
    session: u64,
    /// The offset in work, and the turns that it still takes.
    work: Option<(u64, u32)>,
}

impl Member {
    pub(super) fn log_in(stage: &mut Stage) -> Self {
        let node = stage.play.primary(GroupId::METADATA);
        stage.logins.remove(&node);
        let (client, session) = stage.login(node).expect("a login");
        let state = stage.play.machine(node).unwrap().metadata().unwrap();
        let groups = state.streams().topic_by_id(0, 0).unwrap().groups();
        let group = *groups.keys().next().unwrap() as u32;
        Self {
            node,
            group,
            client,
            session,
            work: None,
        }
    }

    fn write(&self, stage: &mut Stage, operation: Operation, body: Vec<u8>) {
        stage.logins.insert(self.node, (self.client, self.session));
        let call = stage.call(self.node, operation, body).expect("a login");
        let token = stage.play.call(self.node, call);
        let answer = stage.wait(token);
        let is_done = matches!(answer, Some(Answer::Replied { code: 0, .. }));
        stage.expect(is_done, &format!("{operation:?} succeeds: {answer:?}"));
    }

    pub(super) fn change(&self, stage: &mut Stage, operation: Operation) {
        let group = Identifier::Numeric(self.group);
        let body = ConsumerGroupRequest {
            stream: FIRST,
            topic: FIRST,
            group,
        };
        self.write(stage, operation, body.encode());
    }

    pub(super) fn poll(&self, stage: &mut Stage) -> Option<u64> {
        let query = PollCall {
            consumer: self.group,
            as_group: true,
            from: PollFrom::Next,
            count: 1,
            auto_commit: false,
            primary_only: false,
        };
        let reader = Reader {
            client: self.client,
            user_id: 0,
        };
        let group = partition();
        let token = stage.play.call(
            self.node,
            Call::Poll {
                group,
                reader,
                query,
            },
        );
        let Some(Answer::Polled { status: 0, body }) = stage.wait(token) else {
            panic!("{}\na poll is refused", stage.play.describe());
        };
        let polled = PolledMessages::decode(&body).expect("messages");
        let batch = polled.batches(Verify::Layout).next()?;
        batch.expect("a batch").offset_last()
    }

    pub(super) fn store(&self, stage: &mut Stage, offset: u64) {
        let body = requests::store_offset(partition(), ConsumerKind::Group, self.group, offset);
        self.write(stage, Operation::StoreConsumerOffset, body);
    }

    /// Polls, works or stores. Returns the offset that it has finished.
    fn take_turn(&mut self, stage: &mut Stage) -> Option<u64> {
        match self.work.take() {
            None => self.work = self.poll(stage).map(|offset| (offset, WORK_TURNS)),
            Some((offset, 0)) => {
                self.store(stage, offset);
                return Some(offset);
            }
            Some((offset, turns)) => self.work = Some((offset, turns - 1)),
        }
        None
    }
}

fn create_group(stage: &mut Stage) {
    stage.create_topic("persisted");
    add_group(stage);
}

pub(super) fn add_group(stage: &mut Stage) {
    stage.write(MESSAGES);
    let name = Name::new("g").expect("a short name");
    let group = CreateConsumerGroup {
        stream: FIRST,
        topic: FIRST,
        name,
    };
    stage.request(Operation::CreateConsumerGroup, &group.encode());
}

fn replace_members(stage: &mut Stage) {
    create_group(stage);
    let mut members = [(); 3].map(|()| Member::log_in(stage));
    for member in &members {
        member.change(stage, Operation::JoinConsumerGroup);
    }
    let mut finished = Vec::new();
    let mut replaced = 0;
    for _ in 0..3 * WORK_TURNS * MESSAGES {
        // Each leave gives the partition to the first of the others, also while the second works.
        let member = &members[[0, 2][replaced % 2]];
        if member.work.is_none() {
            member.change(stage, Operation::LeaveConsumerGroup);
            member.change(stage, Operation::JoinConsumerGroup);
            replaced += 1;
        }
        for member in &mut members {
            finished.extend(member.take_turn(stage));
        }
        if finished.len() >= MESSAGES as usize {
            break;
        }
        stage.play.run(50);
    }
    let is_exact = finished.iter().copied().eq(0..MESSAGES.into());
    stage.expect(is_exact, &format!("each message once: {finished:?}"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn members_that_come_and_go_take_no_work_from_another() {
    // Each message is processed once only while one node leads, and a slow disk would depose it.
    // The runs with drawn faults check O34 across such changes.
    let settings = ["tiny=true", "diskslow=0"];
    assert_caught_with(
        Bug::ServedOffsetsForgotten,
        "O34",
        &settings,
        replace_members,
    );
}

/// A member repeats its store of offset 0, as the official client does, while another has the
/// partition and after its return.
fn repeat_an_old_store(stage: &mut Stage) {
    use Operation::{JoinConsumerGroup, LeaveConsumerGroup};
    create_group(stage);
    let [visitor, former, third] = [(); 3].map(|()| Member::log_in(stage));
    for member in [&visitor, &former, &third] {
        member.change(stage, JoinConsumerGroup);
    }
    let finish = |stage: &mut Stage, member: &Member, offset| {
        let polled = member.poll(stage);
        stage.expect(
            polled == Some(offset),
            &format!("offset {offset} is next: {polled:?}"),
        );
        member.store(stage, offset);
    };
    // Each leave gives the partition to the member in the first place.
    visitor.change(stage, LeaveConsumerGroup);
    finish(stage, &former, 0);
    visitor.change(stage, JoinConsumerGroup);
    third.change(stage, LeaveConsumerGroup);
    for offset in 1..3 {
        finish(stage, &visitor, offset);
        former.store(stage, 0);
    }
    visitor.change(stage, LeaveConsumerGroup);
    former.store(stage, 0);
    finish(stage, &former, 3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_former_owner_undoes_no_progress() {
    let settings = ["tiny=true", "diskslow=0"];
    let oracle = "O34 no progress is undone";
    assert_caught_with(
        Bug::ServedOffsetsForgotten,
        oracle,
        &settings,
        repeat_an_old_store,
    );
}
