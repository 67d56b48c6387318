//! Clients and nodes: calls on their way, answers on theirs, and connections that break.

use biplane_wire::{Codec as _, Op, Operation, PrepareHeader, ReplyHeader, RequestNumber};

use biplane_wire::response::PolledMessages;

use super::outages::Moment;
use super::{Event, Phase, World};
use crate::client::Action;
use crate::machine::{Answer, Call, Cause, GroupFacts, PollFrom};
use crate::options::MachineKind;
use crate::oracle::GroupKey;
use crate::oracle::acknowledged::Acknowledgement;
use crate::oracle::messages::Reading;
use crate::oracle::sends;
use crate::report::describe_answer;
use crate::time::Nanos;

/// A call that has been sent.
#[derive(Clone, Debug)]
pub(crate) struct UnderWay {
    /// Who waits; `None` once the client gave the attempt up.
    pub(crate) client: Option<usize>,
    pub(crate) call: Call,
    /// What its node knew of the group when it arrived.
    pub(crate) facts: Option<GroupFacts>,
}

impl World {
    pub(crate) fn on_wake(&mut self, client: usize) {
        let now = self.queue.now();
        if self.clients[client].wake_at.is_some_and(|at| at <= now) {
            self.clients[client].wake_at = None;
        }
        let action = self.clients[client].wake(now);
        self.act(client, action);
    }

    fn act(&mut self, client: usize, action: Action) {
        let now = self.queue.now();
        match action {
            Action::Wait { until } => self.wake_client(client, until),
            Action::Call {
                node,
                call,
                deadline,
            } => {
                let token = self.note_call(Some(client), &call);
                self.history.invoked(client, now, &call);
                let old = self.clients[client].sent(token);
                if let Some(under_way) = old.and_then(|old| self.calls.get_mut(&old)) {
                    under_way.client = None;
                }
                let arrives = !self.loses_request(client, node);
                if let Some(late) = self.clients[client].travel().filter(|_| arrives) {
                    let call = Box::new(call);
                    if self.phase == Phase::Safety && self.clients[client].sends_twice() {
                        self.counters.add("sends that came twice", 1);
                        let token = self.note_call(None, &call);
                        let call = call.clone();
                        self.queue.after(late, Event::Call { node, token, call });
                    }
                    self.queue.after(late, Event::Call { node, token, call });
                }
                self.wake_client(client, deadline);
            }
            Action::Nothing => {}
        }
    }

    /// Whether a lone replica confirms a retry with the op that it had before its ops began anew.
    fn is_of_earlier_start(&self, node: u8, key: GroupKey, reply: &ReplyHeader) -> bool {
        let log_of = |boot| GroupKey::of_log(key.group, key.incarnation, 1, boot);
        let committed = &self.oracles.committed;
        let boots = 0..self.nodes[usize::from(node)].boot;
        let mut prepares =
            boots.filter_map(|boot| committed.canon(log_of(boot))?.header(reply.op()));
        self.options.replicas == 1
            && prepares.any(|prepare| {
                (prepare.client(), prepare.request()) == (reply.client(), reply.request())
            })
    }

    /// Gives a call its token.
    pub(super) fn note_call(&mut self, client: Option<usize>, call: &Call) -> u64 {
        if let Call::Request {
            group,
            client,
            request,
            session,
            ..
        } = *call
        {
            let number = RequestNumber(request);
            self.oracles.exactly_once.sends(group, client, number);
            if group.is_metadata() {
                self.oracles.fencing.sends(client, number, session);
            }
        }
        if let Call::Http { group, header, .. } = call {
            self.oracles
                .exactly_once
                .sends(*group, header.client(), header.request());
        }
        let token = self.next_token;
        let call = call.clone();
        let facts = None;
        self.next_token += 1;
        self.calls.insert(
            token,
            UnderWay {
                client,
                call,
                facts,
            },
        );
        token
    }

    /// A node is about to take a call.
    pub(super) fn note_arrival(&mut self, node: u8, token: u64, call: &Call) {
        if let Some(machine) = self.nodes[usize::from(node)].machine.as_deref() {
            self.rights.called(machine, token, call);
            self.cursors.called(token, call);
            let work = self.work.entry(node).or_default();
            work.called(machine, token, call);
            if let Some(under_way) = self.calls.get_mut(&token) {
                under_way.facts = call.group().and_then(|group| machine.facts(group));
            }
        }
    }

    pub(crate) fn wake_client(&mut self, client: usize, at: Nanos) {
        if self.clients[client].wake_at.is_none_or(|known| known > at) {
            self.clients[client].wake_at = Some(at);
            self.queue.schedule(at, Event::Wake { client });
        }
    }

    pub(crate) fn on_call(&mut self, node: u8, token: u64, call: Box<Call>) {
        let called = self.nodes.get(usize::from(node));
        if called.is_none_or(|it| it.machine.is_none()) {
            // Connection refused: the client knows that nothing happened.
            let answer = Answer::Transient {
                maybe: false,
                code: 58,
            };
            return self.send_answer(crate::time::MILLISECOND, token, answer);
        }
        if let Some(mutation) = self.options.mutation {
            let head = |group| {
                self.replica(node, group)
                    .map_or(Op::ZERO, |it| it.op_head())
            };
            if let Some(answer) = mutation.early_answer(&call, head) {
                self.answer(node, token, answer);
                return;
            }
        }
        self.give(node, Cause::Call { token, call });
    }

    /// A node answers. The oracles check the answer, and then it goes to the client unless that is
    /// cut off.
    pub(crate) fn answer(&mut self, node: u8, token: u64, answer: Answer) {
        let answer = match self.options.mutation {
            Some(mutation) => mutation.answer(answer),
            None => answer,
        };
        self.judge_answer(node, token, &answer);
        if let Some(machine) = self.nodes[usize::from(node)].machine.as_deref() {
            let judged = self
                .rights
                .answered(machine, (token, &answer), &self.oracles.committed);
            let is_gone = |group, offset| self.oracles.messages.is_gone(machine, group, offset);
            let judged = judged.and(self.cursors.answered((node, token), &answer, is_gone));
            let group = self.calls.get(&token).and_then(|open| open.call.group());
            let key =
                group.and_then(|group| Some(self.log_key(node, group, &machine.facts(group)?)));
            let log = key.and_then(|key| self.oracles.committed.canon(key));
            let work = self.work.entry(node).or_default();
            let judged = judged.and(work.answered(machine, token, &answer, log));
            self.judge(judged);
        }
        self.mark_answer(token, &answer);
        self.log(|| format!("n{node} answers {token} {}", describe_answer(&answer)));
        let client = self.calls.get(&token).and_then(|call| call.client);
        let Some(client) = client else {
            self.calls.remove(&token);
            self.audit_answer(token, &answer);
            self.completed += u64::from(self.script.answers.contains_key(&token));
            self.script
                .answers
                .entry(token)
                .and_modify(|it| *it = Some(answer));
            return;
        };
        let arrives = !self.loses_answer(client, node);
        if let Some(late) = self.clients[client].travel().filter(|_| arrives) {
            self.send_answer(late, token, answer);
        }
    }

    fn send_answer(&mut self, late: Nanos, token: u64, answer: Answer) {
        let answer = Box::new(answer);
        self.queue.after(late, Event::Answer { token, answer });
    }

    /// Success names an op: the canonical log must hold the request there.
    fn judge_answer(&mut self, node: u8, token: u64, answer: &Answer) {
        let Some(under_way) = self.calls.get(&token) else {
            return;
        };
        let call = &under_way.call;
        if let (&Call::Register { client, .. }, Answer::Registered { session, .. }) = (call, answer)
        {
            let log = self.oracles.committed.canon(GroupKey::METADATA);
            let judged = self.oracles.fencing.registered(client, *session, log);
            return self.judge(judged);
        }
        let first_id = sends::first_id_of(call);
        let by_time = match call {
            Call::Poll { query, .. } => matches!(query.from, PollFrom::Timestamp(_)),
            _ => false,
        };
        let known = under_way.facts.clone();
        let Some(group) = call.group() else {
            return;
        };
        let facts = self.machine(node).and_then(|machine| machine.facts(group));
        // A closed replica excuses a reply only if its partition was deleted since the call.
        let incarnation = known.as_ref().map(|known| known.incarnation);
        let is_closed =
            matches!(answer, Answer::Replied { .. }) && self.replica(node, group).is_none();
        let Some(facts) =
            facts.filter(|facts| !is_closed || incarnation == Some(facts.incarnation))
        else {
            if let Answer::Replied { message, code: 0 } = answer {
                self.history.answered_and_deleted(group, message.header());
            }
            return;
        };
        if matches!(answer, Answer::Replied { code: 0, .. })
            && self.memory_only(node, group).is_some()
        {
            self.apply_flush_bounds(node);
        }
        let key = GroupKey::of(group, &facts);
        let known = known.filter(|known| known.incarnation == key.incarnation);
        let purges = known.map_or(0, |known| known.purges);
        let judged = match answer {
            Answer::Replied { message, code } => {
                let header: &ReplyHeader = message.header();
                let operation = header.operation_byte();
                let planes = self.options.machine == MachineKind::Planes;
                // A repetition that a partition recognised is answered without its prepare's time.
                let sent = operation == Operation::SendMessages.as_u8();
                let repeated =
                    !sent || header.timestamp() == 0 || self.is_of_earlier_start(node, key, header);
                let what = Acknowledgement {
                    client: header.client(),
                    request: header.request(),
                };
                if sent && planes && *code == 0 {
                    let messages = &mut self.oracles.messages;
                    let judged = if repeated {
                        messages.confirmed_again(node, key, (what.client, what.request, first_id))
                    } else {
                        messages.confirmed(node, key, header.op(), purges)
                    };
                    self.judge(judged);
                    if repeated {
                        self.on_moment(node, Moment::Duplicate);
                    }
                }
                let is_it = |it: &PrepareHeader| {
                    (it.op(), it.client(), it.request()) == (header.op(), what.client, what.request)
                };
                if planes && !group.is_metadata() && repeated
                    || self.has_lost_ops(node, group) && self.losses.all_lost(key).any(is_it)
                {
                    return;
                }
                let key = self.log_key(node, group, &facts);
                let oracles = &mut self.oracles;
                let op = header.op();
                oracles
                    .acknowledged
                    .answer(node, key, op, what, &oracles.committed)
                    .and_then(|()| {
                        oracles
                            .exactly_once
                            .answers(key, what.client, what.request, op)
                    })
            }
            Answer::Polled { status: 0, body } if is_resync(body) => return,
            Answer::Polled { status: 0, body } => {
                let is_timed = by_time && has_messages(body);
                self.counters
                    .add("polls by time with messages", u64::from(is_timed));
                let has_lost_ops = self.has_lost_ops(node, group);
                let reading = Reading {
                    purges,
                    has_lost_ops,
                };
                self.oracles.messages.served(node, key, body, reading)
            }
            _ => return,
        };
        self.judge(judged);
    }

    pub(crate) fn on_answer(&mut self, token: u64, answer: Answer) {
        let Some(client) = self.calls.remove(&token).and_then(|call| call.client) else {
            return;
        };
        let now = self.queue.now();
        let before = self.clients[client].completed();
        let action = self.clients[client].answered(now, token, &answer);
        let done = self.clients[client].completed() - before;
        self.completed += done;
        if done > 0 {
            self.history.completed(client, now, &answer);
        }
        self.act(client, action);
    }

    /// A node went down: some of its clients notice at once.
    pub(crate) fn connections_lost(&mut self, node: u8) {
        self.work.remove(&node);
        let now = self.queue.now();
        for client in 0..self.clients.len() {
            if self.clients[client].lost_connection(node) {
                self.wake_client(client, now + crate::time::MILLISECOND);
            }
        }
    }
}

/// Whether a poll was turned down because the reader does not own the partition.
fn is_resync(body: &[u8]) -> bool {
    body.starts_with(&PolledMessages::RESYNC.to_le_bytes())
}

/// Whether the answer to a poll brings anything.
fn has_messages(body: &[u8]) -> bool {
    PolledMessages::decode(body).is_ok_and(|answer| answer.messages_count > 0)
}
