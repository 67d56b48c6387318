//! The HTTP listeners of the nodes, as far as workers and seeks use them.

use std::collections::BTreeMap;
use std::time::Duration;

use biplane_server_core::work_requests::{self, Acknowledgement, Action, Fetched, WorkRequest};
use biplane_server_core::{AS_MANAGER, BEFORE_START};
use biplane_simulator::machine::{Answer, Call, HTTP_CLIENT};
use biplane_wire::request::{GetConsumerOffset, StoreConsumerOffset};
use biplane_wire::v12::Context;
use biplane_wire::{
    AckLevel, ClientId, Codec as _, Command, Consumer, ConsumerKind, Identifier, Operation,
    OptionalPartition, RequestHeader, RequestNumber, Verify,
};

use super::ledger::Ledger;
use crate::stage::groups::add_group;
use crate::stage::{ATTEMPTS, FIRST, Stage, partition};

/// The status of a request that got no answer.
const UNKNOWN: u32 = 57;

/// What a worker has fetched.
#[derive(Clone, Copy)]
pub(super) struct Batch {
    pub(super) user: u32,
    pub(super) secret: u128,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) attempt: u32,
    round: u32,
}

/// A topic of ten messages with a consumer group, and the calls of its workers.
pub(super) struct Scene<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) ledger: Ledger,
    group: u32,
    /// Client and session, by node and user.
    logins: BTreeMap<(u8, u32), (ClientId, u64)>,
}

impl<'a> Scene<'a> {
    pub(super) fn new(stage: &'a mut Stage) -> Self {
        stage.create_topic("persisted");
        add_group(stage);
        stage.settle();
        let state = stage.play.machine(0).unwrap().metadata().unwrap();
        let groups = state.streams().topic_by_id(0, 0).unwrap().groups();
        let group = *groups.keys().next().unwrap() as u32;
        Self {
            stage,
            ledger: Ledger::default(),
            group,
            logins: BTreeMap::new(),
        }
    }

    pub(super) fn primary(&mut self) -> u8 {
        let found = (0..ATTEMPTS).find_map(|_| {
            self.stage.leader(partition()).or_else(|| {
                self.stage.play.run(10);
                None
            })
        });
        found.expect("a primary")
    }

    fn named(&self, partition: Option<u32>) -> GetConsumerOffset<'static> {
        GetConsumerOffset {
            consumer: Consumer {
                kind: ConsumerKind::Group,
                id: Identifier::Numeric(self.group),
            },
            stream: FIRST,
            topic: FIRST,
            partition: OptionalPartition(partition),
        }
    }

    pub(super) fn log_in(&mut self, node: u8, user_id: u32) -> Option<(ClientId, u64)> {
        if !self.logins.contains_key(&(node, user_id)) {
            let client = ClientId(HTTP_CLIENT | u128::from(self.stage.next()));
            let token = self
                .stage
                .play
                .call(node, Call::Register { client, user_id });
            if let Answer::Registered { session, .. } = self.stage.wait(token)? {
                self.logins.insert((node, user_id), (client, session));
            }
        }
        self.logins.get(&(node, user_id)).copied()
    }

    /// Sends a request, and returns its token. `context` is `None` for a read.
    fn begin(
        &mut self,
        (node, user): (u8, u32),
        context: Option<Context>,
        body: Vec<u8>,
    ) -> Option<u64> {
        let (client, session) = self.log_in(node, user)?;
        let mut header = Box::new(RequestHeader::new(Command::Request));
        header.set_client(client);
        header.set_session(session);
        header.set_request(RequestNumber(self.stage.next()));
        match context {
            Some(context) => {
                header.set_operation(Operation::StoreConsumerOffset);
                context.put(&mut header);
            }
            None => {
                header.set_operation(Operation::NonReplicated);
                header.set_code(work_requests::CODE);
            }
        }
        let group = partition();
        Some(self.stage.play.call(
            node,
            Call::Http {
                group,
                header,
                body,
            },
        ))
    }

    /// Waits for the status and the body of a reply.
    pub(super) fn finish(&mut self, token: Option<u64>) -> (u32, Vec<u8>) {
        match token.and_then(|token| self.stage.wait(token)) {
            Some(Answer::Polled { status, body }) => (status, body),
            _ => {
                self.logins.clear();
                self.stage.play.run(10);
                (UNKNOWN, Vec::new())
            }
        }
    }

    fn act(&mut self, at: (u8, u32), partition: Option<u32>, action: Action) -> (u32, Vec<u8>) {
        let named = self.named(partition);
        let token = self.begin(at, None, WorkRequest { named, action }.encode());
        self.finish(token)
    }

    /// Fetches at any node, and goes on to the primary if that node says so.
    pub(super) fn fetch_at(&mut self, node: u8, count: u32, lease: Duration) -> Option<Batch> {
        let secret = self.stage.next().into();
        let fetch = |wait| Action::Fetch {
            secret,
            count,
            wait,
            lease,
        };
        let (_, mut body) = self.act((node, 0), None, fetch(Duration::from_millis(200)));
        if let Some(Fetched::Elsewhere(partition)) = Fetched::decode(&body) {
            let primary = self.primary();
            (_, body) = self.act((primary, 0), Some(partition), fetch(Duration::ZERO));
        }
        let Some(Fetched::Batch { attempt, polled }) = Fetched::decode(&body) else {
            return None;
        };
        let mut offsets = Vec::new();
        for batch in polled.batches(Verify::Checksums) {
            let batch = batch.expect("a batch");
            offsets.extend(batch.frames().map(|frame| batch.offset_of(&frame)));
        }
        if let Err(rule) = self.ledger.deliver(&offsets) {
            self.stage.expect(false, &rule);
        }
        let (first, last, round) = (offsets[0], offsets[offsets.len() - 1], self.ledger.round);
        Some(Batch {
            user: 0,
            secret,
            first,
            last,
            attempt,
            round,
        })
    }

    pub(super) fn handle(&mut self, batch: Batch, last: u64) {
        self.ledger.handle(batch.round, batch.first..=last);
    }

    pub(super) fn begin_ack(&mut self, batch: Batch, offset: Option<u64>) -> Option<u64> {
        let (named, secret) = (self.named(Some(0)), batch.secret);
        let body = Acknowledgement {
            named,
            offset,
            secret,
        }
        .encode();
        let primary = self.primary();
        self.begin((primary, batch.user), Some(Context::default()), body)
    }

    pub(super) fn ack(&mut self, batch: Batch, offset: Option<u64>) -> u32 {
        let token = self.begin_ack(batch, offset);
        self.finish(token).0
    }

    pub(super) fn extend(&mut self, batch: Batch, lease: Duration) -> u32 {
        let (secret, primary) = (batch.secret, self.primary());
        self.act(
            (primary, batch.user),
            Some(0),
            Action::Extend { secret, lease },
        )
        .0
    }

    pub(super) fn begin_seek(&mut self, next: u64) -> Option<u64> {
        let GetConsumerOffset {
            consumer,
            stream,
            topic,
            partition: named,
        } = self.named(Some(0));
        let store = StoreConsumerOffset {
            consumer,
            stream,
            topic,
            partition: named,
            offset: next.checked_sub(1).unwrap_or(BEFORE_START),
            ack: AckLevel::Quorum,
        };
        let primary = self.primary();
        let state = self.stage.play.machine(primary)?.metadata()?;
        let incarnation = state.streams().partition(partition())?.1.incarnation();
        let context = Context::new(incarnation, AS_MANAGER, 0);
        self.begin((primary, 0), Some(context), store.encode())
    }

    /// Repeats a seek until it is confirmed.
    pub(super) fn seek(&mut self, next: u64) {
        let is_done = (0..ATTEMPTS).any(|_| {
            let token = self.begin_seek(next);
            let is_done = self.finish(token).0 == 0;
            self.stage.play.run(10);
            is_done
        });
        self.stage.expect(is_done, "the seek succeeds");
        self.ledger.restart_at(next);
    }
}
