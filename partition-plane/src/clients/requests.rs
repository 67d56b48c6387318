//! Clients of a group: requests on the way to a prepare and the answers they wait for.
//!
//! On a replicated group an operation is answered when it is applied. A group without peers has
//! only its own files to keep an acknowledged operation, so its answers wait until the operation
//! is written; for a persisted policy that write is synced (chapter 06 section 7.3). The answer to
//! a retry promises the same as the first answer, so it waits for the same write.

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::DiskCompletion;
use biplane_vsr as vsr;
use biplane_wire::v12::{self, Producer};
use biplane_wire::{
    FrameBuffer, Message, Op, Operation, PrepareHeader, ReplyHeader, RoutedRequestHeader,
};

use super::roll::Roller;
use crate::format::cipher::{self, Cipher};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::{self, OWN_TOKEN};
use crate::format::reply::{self, Origin};
use crate::format::status;
use crate::log::admission::{self, Check, LogSpace};
use crate::log::commit::Applied;
use crate::log::dedup::Verdict;
use crate::log::partition::Partition;
use crate::log::receipts::{Judgement, Place};
use crate::node::context::Context;
use crate::node::fingerprints::Fingerprint;
use crate::node::io::Output;
use crate::node::terms::Terms;

/// Ticks between two warnings of a request number that was used again.
const REUSE_WARNING_TICKS: u64 = 100;

/// What the answer to an applied request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The segments must end at or after this offset.
    Flush(u64),
    /// The file of this key must be written.
    Store(ConsumerKey),
    /// The write of that file with this token is under way.
    Storing(ConsumerKey, u64),
}

/// A confirmation that is not true yet.
#[derive(Debug)]
struct Waiting {
    wait: Wait,
    token: u64,
    request: RoutedRequestHeader,
    reply: Message,
}

/// What became of a submitted request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Submitted {
    /// It was answered before the replica saw it.
    Answered,
    /// The replica prepared, queued or refused it, and may have outputs.
    Proposed,
}

/// What the group says of a request before it is checked.
pub(crate) struct Gate {
    pub(crate) refusal: Option<u32>,
    pub(crate) space: Option<LogSpace>,
    /// That of its terms.
    pub(crate) created_after: Option<u64>,
}

/// Requests and answers under way.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// Headers of admitted requests, for the answers that are not built from a prepare.
    admitted: VecDeque<(u64, RoutedRequestHeader)>,
    waiting: VecDeque<Waiting>,
    /// Keys with an auto-commit under way, and the newest offset that follows it.
    auto_commits: BTreeMap<ConsumerKey, Option<u64>>,
    roller: Roller,
}

impl Clients {
    /// A client operation.
    pub(crate) fn submit(
        &mut self,
        (token, mut request): (u64, FrameBuffer),
        gate: Gate,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Submitted {
        let converted = admission::convert(&mut request, part.key);
        let header = *request.header::<RoutedRequestHeader>();
        let lacks_space = cx.is_disk_full && header.operation() == Operation::SendMessages;
        let cipher = cipher_for(header.operation(), cx);
        let lacks_key = cipher.is_some_and(|it| !it.is_trusted());
        let growth = (cipher.and(converted.ok())).map_or(0, |()| cipher::growth(request.body()));
        let check = match converted.and(gate.refusal.map_or(Ok(()), Err)) {
            Err(status) => Check::Refuse(status),
            Ok(()) if lacks_space || lacks_key => Check::Refuse(status::NOT_ACCEPTED),
            // Peers would not take the prepare.
            Ok(()) if growth > 0 && request.size() + growth > cx.limits.message_bytes_max => {
                Check::Refuse(status::INVALID_MESSAGES_SIZE)
            }
            Ok(()) => match self.find_copy(&header, request.body(), &gate, part, cx) {
                Err(status) => Check::Refuse(status),
                Ok(Some(place)) => {
                    self.confirm_copy(token, header, place, part, cx);
                    return Submitted::Answered;
                }
                Ok(None) => {
                    let space = gate.space.map(|it| it.less(growth));
                    admission::check(&part.state, &header, request.body(), space)
                }
            },
        };
        match check {
            Check::Refuse(status) => reject(token, &header, status, part, cx),
            Check::Duplicate if is_reused(&header, request.body(), part, cx) => {
                reject(token, &header, status::INVALID_COMMAND, part, cx);
            }
            Check::Duplicate => self.answer_retry(token, header, part, cx),
            Check::Admit => {
                // Of the plain batch: a retry has the same one, and would get other nonces.
                let fingerprint = Fingerprint::of(&header, request.body());
                let stored = match cipher_for(header.operation(), cx) {
                    Some(cipher) => cipher::encrypt_request(cipher, request, growth),
                    None => Some(request),
                };
                let Some(request) = stored else {
                    reject(token, &header, status::CANNOT_ENCRYPT, part, cx);
                    return Submitted::Answered;
                };
                let preceded = match header.operation() {
                    Operation::SendMessages => self.roller.precede(request.body().len(), part, cx),
                    _ => Ok(()),
                };
                match preceded.and_then(|()| propose(token, request, part, cx)) {
                    Ok(()) => {
                        cx.fingerprints.note(fingerprint);
                        self.admitted.push_back((token, header));
                    }
                    Err(status) => reject(token, &header, status, part, cx),
                }
                return Submitted::Proposed;
            }
        }
        Submitted::Answered
    }

    /// Where the batch of a 0.12 session is already, if it is.
    fn find_copy(
        &self,
        header: &RoutedRequestHeader,
        batch: &[u8],
        gate: &Gate,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Judgement {
        let (client, user, state) = (header.client(), header.user_id(), &part.state);
        if !v12::is_key(client) {
            return Ok(None);
        }
        let copy = state
            .receipts
            .judge(header, gate.created_after, &state.dedup)?;
        if copy.is_some() && is_reused(header, batch, part, cx) {
            return Err(status::INVALID_COMMAND);
        }
        let is_new = || state.dedup.check(client.0, user, header.request().0) == Verdict::New;
        let producer = Producer::unpack(header.request_checksum());
        let Some(producer) = producer.filter(|_| copy.is_none() && is_new()) else {
            return Ok(copy);
        };
        let logged = unapplied(&part.replica).map(Message::header::<PrepareHeader>);
        let logged = logged.filter(|_| !vsr::mutated!(InheritedProducerForgotten));
        let admitted = self
            .admitted
            .iter()
            .map(|(_, it)| (it.user_id(), it.request_checksum()));
        let is_busy = admitted
            .chain(logged.map(|it| (it.user_id(), it.request_checksum())))
            .any(|(other, packed)| {
                Producer::unpack(packed).is_some_and(|sender| {
                    sender == producer || other == user && sender.id == producer.id
                })
            });
        match is_busy {
            true => Err(status::NOT_ACCEPTED),
            false => part
                .state
                .receipts
                .judge_producer(user, producer, batch, cx.now),
        }
    }

    fn confirm_copy(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        Place { op, base_offset }: Place,
        part: &Partition,
        cx: &mut Context,
    ) {
        let reply = reply::repeated(&request, &origin(part, cx), part.key, op, base_offset);
        let is_first = |it: &Waiting| it.reply.header::<ReplyHeader>().op() == op;
        self.answer_after(is_first, token, request, reply, cx);
    }

    /// Answers a request that must not be executed again.
    fn answer_retry(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        part: &Partition,
        cx: &mut Context,
    ) {
        let name = |it: &RoutedRequestHeader| (it.client().0, it.request().0);
        if !part.state.dedup.is_in_window(name(&request)) {
            // Its first attempt may have been refused.
            return reject(token, &request, status::NOT_COMMITTED, part, cx);
        }
        let reply = reply::duplicate(&request, &origin(part, cx));
        self.answer_after(
            |it| name(&it.request) == name(&request),
            token,
            request,
            reply,
            cx,
        );
    }

    /// Confirms no sooner than the first attempt is confirmed.
    fn answer_after(
        &mut self,
        is_first: impl Fn(&Waiting) -> bool,
        token: u64,
        request: RoutedRequestHeader,
        reply: Message,
        cx: &mut Context,
    ) {
        match self.waiting.iter().find(|it| is_first(it)) {
            None => cx.out.push(Output::reply(token, 0, reply)),
            Some(&Waiting { wait, .. }) => self.waiting.push_back(Waiting {
                wait,
                token,
                request,
                reply,
            }),
        }
    }

    /// Answers the operation that was just applied, if this node admitted it.
    pub(crate) fn on_applied(
        &mut self,
        prepare: &PrepareHeader,
        applied: &Applied,
        part: &Partition,
        cx: &mut Context,
    ) {
        if let Some(cipher) = cipher_for(prepare.operation(), cx)
            && let Some(newest) = part.state.resident.back()
        {
            cipher.on_committed(newest.message.body());
        }
        let Some(token) = applied.token.filter(|token| *token != OWN_TOKEN) else {
            return;
        };
        let confirmations = &mut cx.scratch.confirmations;
        let reply = reply::committed(prepare, part.key, applied.base_offset, confirmations);
        let request = self.take_admitted(token);
        let wait = if cx.is_replicated() {
            None
        } else if prepare.operation() == Operation::SendMessages {
            (!part.is_flushed()).then_some(Wait::Flush(part.state.committed_next))
        } else {
            applied_key(prepare, part).and_then(|key| self.pending_store(key, part))
        };
        match (wait, request) {
            (None, _) => cx.out.push(Output::reply(token, 0, reply)),
            (Some(wait), Some(request)) => self.waiting.push_back(Waiting {
                wait,
                token,
                request,
                reply,
            }),
            // It was answered when it left the admitted ones.
            (Some(_), None) => {}
        }
    }

    /// The write that brings the file of `key` up to date. An operation that changes nothing, as a
    /// second delete, depends on the write of the one before it.
    fn pending_store(&self, key: ConsumerKey, part: &Partition) -> Option<Wait> {
        if part.state.offsets.is_behind(key) {
            return Some(Wait::Store(key));
        }
        let mut waits = self.waiting.iter().map(|it| it.wait);
        waits.rfind(|wait| matches!(wait, Wait::Storing(other, _) if *other == key))
    }

    fn take_admitted(&mut self, token: u64) -> Option<RoutedRequestHeader> {
        let at = self.admitted.iter().position(|it| it.0 == token)?;
        self.admitted.remove(at).map(|(_, header)| header)
    }

    /// A queued request will not be executed.
    pub(crate) fn on_denied(
        &mut self,
        (token, request): (u64, &Message),
        status: u32,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let header = request.header::<RoutedRequestHeader>();
        let (client, number) = (header.client().0, header.request().0);
        part.state.dedup.ended(client, number);
        if let Some(key) = admission::stored_key(header.operation(), request.body()) {
            part.state.offsets.release_promise(key);
            if token == OWN_TOKEN {
                self.auto_commits.remove(&key);
            }
        }
        if token != OWN_TOKEN {
            self.take_admitted(token);
            reject(token, header, status, part, cx);
        }
    }

    /// A prepared operation may or may not commit in another view.
    pub(crate) fn on_canceled(&mut self, token: u64, part: &Partition, cx: &mut Context) {
        if let Some(header) = self.take_admitted(token) {
            reject(token, &header, status::NOT_COMMITTED, part, cx);
        }
    }

    /// A primary answers for what its log holds uncommitted, also if another node admitted it: a
    /// retry of such a request must not be executed beside it.
    pub(crate) fn on_role_change(&mut self, is_primary: bool, part: &mut Partition) {
        let Partition { replica, state, .. } = part;
        state.dedup.forget_in_flight();
        state.offsets.forget_promises();
        state.drops.proposed = 0;
        self.roller = Roller::default();
        self.auto_commits.clear();
        if !is_primary {
            return;
        }
        for prepare in unapplied(replica) {
            let header = prepare.header::<PrepareHeader>();
            state.dedup.began(header.client().0, header.request().0);
            if let Some(key) = admission::stored_key(header.operation(), prepare.body()) {
                state.offsets.promise(key);
            }
        }
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        self.waiting
            .iter()
            .any(|it| matches!(it.wait, Wait::Flush(_)))
    }

    pub(crate) fn awaits_store(&self) -> bool {
        self.waiting
            .iter()
            .any(|it| matches!(it.wait, Wait::Store(_)))
    }

    pub(crate) fn on_flushed(&mut self, on_disk: u64, cx: &mut Context) {
        self.release(cx, |it| matches!(it, Wait::Flush(next) if next <= on_disk));
    }

    pub(crate) fn on_store_started(&mut self, key: ConsumerKey, token: u64) {
        self.replace(Wait::Store(key), Wait::Storing(key, token));
    }

    /// After a failed write its answers wait for the next one.
    pub(crate) fn on_stored(&mut self, key: ConsumerKey, done: &DiskCompletion, cx: &mut Context) {
        let storing = Wait::Storing(key, done.token);
        match done.result {
            Ok(_) => self.release(cx, |wait| wait == storing),
            Err(_) => self.replace(storing, Wait::Store(key)),
        }
    }

    fn replace(&mut self, old: Wait, new: Wait) {
        let waits = self.waiting.iter_mut().filter(|it| it.wait == old);
        waits.for_each(|it| it.wait = new);
    }

    fn release(&mut self, cx: &mut Context, is_ready: impl Fn(Wait) -> bool) {
        for _ in 0..self.waiting.len() {
            match self.waiting.pop_front() {
                Some(it) if is_ready(it.wait) => cx.out.push(Output::reply(it.token, 0, it.reply)),
                other => self.waiting.extend(other),
            }
        }
    }

    /// The files are purged: no answer waits for them any more.
    pub(crate) fn on_files_gone(&mut self, cx: &mut Context) {
        self.auto_commits.clear();
        self.roller = Roller::default();
        self.release(cx, |_| true);
    }

    /// The group ends: every request is answered, also those that were `held` before admission.
    /// What is not written by now may never be, so it is not confirmed.
    pub(crate) fn close(
        &mut self,
        held: Vec<(u64, FrameBuffer, Terms)>,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.auto_commits.clear();
        for it in self.waiting.drain(..) {
            reject(it.token, &it.request, status::NOT_COMMITTED, part, cx);
        }
        for (token, request, _) in held {
            reject(token, request.header(), status::NOT_ACCEPTED, part, cx);
        }
        for (token, header) in self.admitted.drain(..) {
            reject(token, &header, status::NOT_COMMITTED, part, cx);
        }
    }

    /// Stores the offset that an auto-commit poll reached, through the log. The error is the status
    /// that the poll is rejected with; the consumer gets no messages then, so its offset stays.
    pub(crate) fn auto_commit(
        &mut self,
        (key, offset): (ConsumerKey, u64),
        may_propose: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Result<(), u32> {
        let offsets = &part.state.offsets;
        if offsets.committed(key) >= Some(offset) {
            return Ok(());
        }
        if !offsets.has_room(key) {
            return Err(status::TOO_MANY_OFFSETS);
        }
        if vsr::mutated!(OffsetRaisedBeforeRefusal) {
            part.state.offsets.raise_eager(key, offset);
        }
        if part.replica.is_primary() {
            if !may_propose {
                return Err(status::NOT_ACCEPTED);
            }
            if let Some(next) = self.auto_commits.get_mut(&key) {
                *next = Some(offset).max(*next);
            } else {
                let request = own_request::frame(part.id(), 1, key, Some(offset));
                propose(OWN_TOKEN, request, part, cx)?;
                self.auto_commits.insert(key, None);
            }
        }
        part.state.offsets.raise_eager(key, offset);
        Ok(())
    }

    /// A request of the server itself was just applied; the auto-commit of its key that is next.
    pub(crate) fn next_auto_commit(
        &mut self,
        prepare: &PrepareHeader,
        part: &Partition,
    ) -> Option<(ConsumerKey, u64)> {
        let key = applied_key(prepare, part)?;
        Some((key, self.auto_commits.remove(&key)??))
    }
}

fn unapplied(replica: &vsr::Replica) -> impl Iterator<Item = &Message> {
    let ops = replica.commit_min().0 + 1..=replica.op_head().0;
    ops.filter_map(|op| replica.log().get(Op(op)))
}

/// The node's cipher, for an operation that carries messages.
fn cipher_for(operation: Operation, cx: &Context) -> Option<&dyn Cipher> {
    let cipher = cx.options.cipher.as_ref()?;
    (operation == Operation::SendMessages).then(|| cipher.get())
}

/// Whether a request that looks like a retry differs from the one that committed under its number.
fn is_reused(
    header: &RoutedRequestHeader,
    body: &[u8],
    part: &Partition,
    cx: &mut Context,
) -> bool {
    let differs = cx.fingerprints.differs(Fingerprint::of(header, body));
    if differs && cx.now >= cx.fingerprints.quiet_until {
        cx.fingerprints.quiet_until = cx.now + REUSE_WARNING_TICKS;
        tracing::warn!(
            group = %part.id(), user = header.user_id(), request = header.request().0,
            "refused a request whose number the client has used for other content; \
             upgrade the client's SDK"
        );
    }
    differs
}

/// Hands a request to the replica. The error is the status that it is rejected with.
pub(crate) fn propose(
    token: u64,
    request: FrameBuffer,
    part: &mut Partition,
    cx: &mut Context,
) -> Result<(), u32> {
    let header = request.header::<RoutedRequestHeader>();
    let (client, number) = (header.client().0, header.request().0);
    let key = admission::stored_key(header.operation(), request.body());
    let (state, out) = (&mut part.state, &mut cx.scratch.vsr);
    let admission = part
        .replica
        .admit(request, token, cx.wall_micros, state, out);
    if let vsr::Admission::Refused { reason, .. } = admission {
        return Err(reason.code());
    }
    if let Some(key) = key {
        state.offsets.promise(key);
    }
    state.dedup.began(client, number);
    Ok(())
}

/// The consumer key of the operation that was applied last.
fn applied_key(prepare: &PrepareHeader, part: &Partition) -> Option<ConsumerKey> {
    let body = part.state.resident.back()?.message.body();
    Some(OffsetRequest::decode(prepare.operation(), body).ok()?.key)
}

fn origin(part: &Partition, cx: &Context) -> Origin {
    Origin {
        cluster: cx.identity.cluster,
        view: part.replica.view(),
        replica: cx.identity.replica,
        commit_max: part.replica.commit_max(),
    }
}

fn reject(
    token: u64,
    header: &RoutedRequestHeader,
    status: u32,
    part: &Partition,
    cx: &mut Context,
) {
    let message = reply::refused(header, &origin(part, cx), status);
    cx.out.push(Output::reply(token, status, message));
}

#[cfg(test)]
mod tests;
