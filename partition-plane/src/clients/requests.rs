//! Clients of a group: their requests on the way to a prepare, and from there to an answer.

use std::collections::{BTreeMap, VecDeque};

use biplane_vsr as vsr;
use biplane_wire::v12::{self, Producer};
use biplane_wire::{
    FrameBuffer, Message, Op, Operation, PrepareHeader, ReplyHeader, RoutedRequestHeader,
};

use super::confirmations::{Confirmation, Confirmations, Wait};
use super::lines::Line;
use super::rebuilt::Rebuilt;
use super::retries::{self, Repeat};
use super::roll::Roller;
use super::stores::Ruling;
use crate::format::cipher;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::fingerprint::Digest;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::{self, OWN_TOKEN};
use crate::format::poll_reply::PollReply;
use crate::format::reply::{self, Origin};
use crate::format::status;
use crate::log::admission::{self, Check, LogSpace};
use crate::log::commit::Applied;
use crate::log::dedup::Verdict;
use crate::log::partition::Partition;
use crate::log::receipts::{Judgement, Original, Place};
use crate::node::context::Context;
use crate::node::io::Output;
use crate::node::terms::Terms;

/// The writes of one [`Line`] that may be prepared or queued, in depths of the pipeline.
const ADMITTED_DEPTHS: usize = 3;

/// What became of a submitted request.
#[derive(Debug)]
pub(crate) enum Submitted {
    /// It was answered before the replica saw it.
    Answered,
    /// The replica prepared, queued or refused it, or its answer waits for a file to be written.
    Proposed,
    /// The group has to read a stored batch for [`Clients::answer_rebuilt`].
    Rebuilt(Box<Rebuilt>),
}

/// What the group says of a request before it is checked.
pub(crate) struct Gate {
    pub(crate) refusal: Option<u32>,
    pub(crate) space: Option<LogSpace>,
    pub(crate) store: Ruling,
    /// These two are from its terms.
    pub(crate) created_after: Option<u64>,
    pub(crate) is_unadmitted: bool,
}

#[derive(Debug)]
struct Admitted {
    token: u64,
    /// As the client sent it, which is what a reply echoes.
    header: RoutedRequestHeader,
    /// `None` if an earlier login has used its number.
    first_content: Option<Digest>,
}

/// Requests and answers under way.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    admitted: VecDeque<Admitted>,
    /// How many of those came by each [`Line`].
    places_taken: [usize; 2],
    pub(crate) confirmations: Confirmations,
    /// Keys with an auto-commit under way, and the newest offset that follows it.
    auto_commits: BTreeMap<ConsumerKey, Option<u64>>,
    roller: Roller,
}

impl Clients {
    pub(crate) fn has_place(&self, line: Line, part: &Partition) -> bool {
        let depth = usize::from(part.replica.config().limits.prepare_queue);
        self.places_taken[line as usize] < ADMITTED_DEPTHS * depth
    }

    /// The admitted writes by [`Line`]. It counts them anew, so that it can check `has_place`.
    pub(crate) fn count_admitted(&self) -> [usize; 2] {
        let mut counts = [0; 2];
        for admitted in &self.admitted {
            counts[Line::of(&admitted.header) as usize] += 1;
        }
        counts
    }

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
        let lacks_space = match header.operation() {
            Operation::SendMessages => cx.disk.is_full,
            operation => admission::stored_key(operation, request.body())
                .is_some_and(|key| lacks_file(key, part, cx)),
        };
        let cipher = cx.cipher_for(header.operation());
        let lacks_key = cipher.is_some_and(|it| !it.is_trusted());
        let growth = (cipher.and(converted.ok())).map_or(0, |()| cipher::growth(request.body()));
        let space = gate.space.map(|space| space.less(growth));
        let check = match converted.and(gate.refusal.map_or(Ok(()), Err)) {
            Err(status) => Check::Refuse(status),
            Ok(()) if lacks_space || lacks_key => Check::Refuse(status::NOT_ACCEPTED),
            // Peers would not take the prepare.
            Ok(()) if growth > 0 && request.size() + growth > cx.limits.message_bytes_max => {
                Check::Refuse(status::INVALID_MESSAGES_SIZE)
            }
            Ok(()) => match self.find_copy(&header, request.body(), growth, &gate, part, cx) {
                Err(status) => Check::Refuse(status),
                Ok(Some(Original::Possible(place))) => {
                    return Submitted::Rebuilt(Rebuilt::new(token, request, place));
                }
                Ok(Some(Original::Certain(place))) => {
                    self.confirm_copy(token, header, place, part, cx);
                    return Submitted::Answered;
                }
                Ok(None) => admission::check(&part.state, &header, request.body(), space),
            },
        };
        let is_used = check == Check::Duplicate;
        let repeat = is_used.then(|| {
            retries::judge(
                &header,
                request.body(),
                gate.is_unadmitted,
                &part.state.dedup,
                cx,
            )
        });
        let check = match repeat {
            None | Some(Repeat::Retry) => check,
            Some(Repeat::New) => admission::check_new(&part.state, &header, request.body(), space),
            Some(Repeat::Refused(status)) => Check::Refuse(status),
        };
        // A store that gets no op needs neither a message at its offset nor room for its key.
        let is_new = matches!(
            check,
            Check::Admit | Check::Refuse(status::INVALID_OFFSET | status::TOO_MANY_OFFSETS)
        );
        let check = match gate.store {
            Ruling::Skip(key) if is_new => return self.skip_store(token, header, key, part, cx),
            Ruling::Wait if is_new => Check::Refuse(status::NOT_ACCEPTED),
            Ruling::NotOwned if is_new => Check::Refuse(status::NOT_OWNED),
            _ => check,
        };
        match check {
            Check::Refuse(status) => reject(token, &header, status, part, cx),
            Check::Duplicate => match retries::place_of(&header, request.body(), &part.state, cx) {
                Some(place) => self.confirm_copy(token, header, place, part, cx),
                None => self.answer_retry(token, header, part, cx),
            },
            Check::Admit if !self.has_place(Line::of(&header), part) => {
                reject(token, &header, status::NOT_ACCEPTED, part, cx);
            }
            Check::Admit => {
                // Of the plain batch: a retry has the same one, and would get other nonces.
                let fingerprint = retries::stamp(&mut request, cx);
                let stored = match cx.cipher_for(header.operation()) {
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
                match preceded.and_then(|()| part.propose(token, request, cx)) {
                    Ok(()) => {
                        let dedup = &mut part.state.dedup;
                        dedup.note_admitted(header.client().0, header.request().0, fingerprint);
                        self.places_taken[Line::of(&header) as usize] += 1;
                        self.admitted.push_back(Admitted {
                            token,
                            header,
                            first_content: (!is_used).then_some(fingerprint.content),
                        });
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
        growth: usize,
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
        if copy.is_some() {
            retries::check_receipt(header, batch, &state.dedup, cx)?;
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
            .map(|Admitted { header, .. }| (header.user_id(), header.request_checksum()));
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
                .judge_producer(user, producer, batch, growth, cx.now),
        }
    }

    pub(crate) fn answer_rebuilt(
        &mut self,
        send: &Rebuilt,
        stored: &PollReply,
        part: &Partition,
        cx: &mut Context,
    ) {
        let header = send.request.header();
        match send.compare(stored) {
            Ok(()) => self.confirm_copy(send.token, *header, send.place, part, cx),
            Err(status) => reject(send.token, header, status, part, cx),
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
        let is_first = |first: &Confirmation| first.reply.header::<ReplyHeader>().op() == op;
        let wait = self.confirmations.wait_of(is_first);
        let answer = confirmation(token, request, reply, part);
        self.confirmations.confirm(wait, answer, cx);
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
        let reply = reply::duplicate(&request, &origin(part, cx));
        let is_first = |first: &Confirmation| name(&first.request) == name(&request);
        let wait = self.confirmations.wait_of(is_first);
        let answer = confirmation(token, request, reply, part);
        self.confirmations.confirm(wait, answer, cx);
    }

    /// Confirms a store that gets no op.
    fn skip_store(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        key: ConsumerKey,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Submitted {
        let reply = reply::duplicate(&request, &origin(part, cx));
        let answer = confirmation(token, request, reply, part);
        if cx.is_replicated() || part.state.offsets.committed(key).is_none() {
            self.confirmations.confirm(None, answer, cx);
            return Submitted::Answered;
        }
        // The committed offset may be that of an auto-commit, whose file no answer has waited for.
        part.state.offsets.mark_dirty(key);
        self.confirmations
            .confirm(Some(Wait::Store(key)), answer, cx);
        Submitted::Proposed
    }

    /// Answers the operation that was just applied, if this node admitted it.
    pub(crate) fn on_applied(
        &mut self,
        prepare: &PrepareHeader,
        applied: &Applied,
        part: &Partition,
        cx: &mut Context,
    ) {
        if let Some(cipher) = cx.cipher_for(prepare.operation())
            && let Some(newest) = part.state.resident.back()
        {
            cipher.on_committed(newest.message.body());
        }
        let Some(token) = applied.token.filter(|token| *token != OWN_TOKEN) else {
            return;
        };
        let confirmations = &mut cx.scratch.confirmations;
        let request = self.take_admitted(token).map(|admitted| admitted.header);
        let mut echoed = *prepare;
        if let Some(request) = &request {
            echoed.set_request_checksum(request.request_checksum());
        }
        let reply = reply::committed(&echoed, part.key, applied.base_offset, confirmations);
        let wait = if cx.is_replicated() {
            None
        } else if prepare.operation() == Operation::SendMessages {
            (!part.is_flushed()).then_some(Wait::Flush(part.state.committed_next))
        } else {
            applied_key(prepare, part).and_then(|key| self.pending_store(key, part))
        };
        match (wait, request) {
            (_, Some(request)) => {
                let answer = confirmation(token, request, reply, part);
                self.confirmations.confirm(wait, answer, cx);
            }
            (None, None) => cx.out.push(Output::reply(token, 0, reply)),
            // It was answered when it left the admitted ones.
            (Some(_), None) => {}
        }
    }

    /// The write that brings the file of `key` up to date. An operation that changes nothing, as a
    /// second delete, depends on the write of the one before it.
    fn pending_store(&self, key: ConsumerKey, part: &Partition) -> Option<Wait> {
        // The rival's file is removed last.
        let keys = || key.rival().into_iter().chain([key]);
        let behind = keys().find(|key| part.state.offsets.is_behind(*key));
        (behind.map(Wait::Store)).or_else(|| keys().find_map(|key| self.confirmations.storing(key)))
    }

    fn take_admitted(&mut self, token: u64) -> Option<Admitted> {
        let at = self
            .admitted
            .iter()
            .position(|admitted| admitted.token == token)?;
        let admitted = self.admitted.remove(at)?;
        self.places_taken[Line::of(&admitted.header) as usize] -= 1;
        Some(admitted)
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
            let sent = self
                .take_admitted(token)
                .map_or(*header, |admitted| admitted.header);
            // The replica calls all outcomes uncertain when it gives way, but this is in no log.
            let status = match status {
                status::NOT_COMMITTED => status::NOT_ACCEPTED,
                other => other,
            };
            reject(token, &sent, status, part, cx);
        }
    }

    /// A prepared operation may or may not commit in another view.
    pub(crate) fn on_canceled(&mut self, token: u64, part: &Partition, cx: &mut Context) {
        if let Some(admitted) = self.take_admitted(token) {
            if let Some(content) = admitted.first_content {
                retries::note_canceled(&admitted.header, content, cx);
            }
            reject(token, &admitted.header, status::NOT_COMMITTED, part, cx);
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
            if let Some((key, offset)) = admission::stored(header.operation(), prepare.body()) {
                state.offsets.promise_offset(key, offset);
            }
        }
    }

    /// Gives the answers that no longer wait for the disk. On a node that is cut off or full the
    /// others go as uncertain, so that their clients move to the next primary, or learn of it.
    pub(crate) fn follow_disk(&mut self, part: &Partition, cx: &mut Context) {
        self.confirmations.release_held(cx);
        if cx.is_cut_off || cx.disk.is_full {
            reject_as_uncertain(self.confirmations.take_held(), part, cx);
        }
    }

    /// The flush fails on a full disk. Its messages are written when there is space, unless the
    /// process ends before.
    pub(crate) fn on_flush_without_space(&mut self, part: &Partition, cx: &mut Context) {
        let unwritten = self.confirmations.give_up_flush(part.state.committed_next);
        reject_as_uncertain(unwritten, part, cx);
    }

    /// The files are purged: no answer waits for them any more.
    pub(crate) fn on_files_gone(&mut self, cx: &mut Context) {
        self.auto_commits.clear();
        self.roller = Roller::default();
        self.confirmations.release(cx, |_| true);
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
        reject_as_uncertain(self.confirmations.take_all(), part, cx);
        for (token, request, _) in held {
            reject(token, request.header(), status::NOT_ACCEPTED, part, cx);
        }
        self.places_taken = [0; 2];
        for Admitted { token, header, .. } in self.admitted.drain(..) {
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
            // The true refusals below are too rare for a search to meet.
            if part.replica.status().requests_queued > 0 {
                return Err(status::NOT_ACCEPTED);
            }
        }
        if part.replica.is_primary() {
            if !may_propose || lacks_file(key, part, cx) {
                return Err(status::NOT_ACCEPTED);
            }
            if let Some(next) = self.auto_commits.get_mut(&key) {
                *next = Some(offset).max(*next);
            } else {
                let request = own_request::frame(part.id(), 1, key, Some(offset));
                part.propose(OWN_TOKEN, request, cx)?;
                self.auto_commits.insert(key, None);
            }
        }
        part.state.offsets.raise_eager(key, offset);
        Ok(())
    }

    pub(crate) fn has_auto_commits(&self) -> bool {
        !self.auto_commits.is_empty()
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

fn confirmation(
    token: u64,
    request: RoutedRequestHeader,
    reply: Message,
    part: &Partition,
) -> Confirmation {
    Confirmation {
        token,
        request,
        reply,
        is_durable: part.spec.options.needs_prepare_log(),
    }
}

/// Whether a store of `key` needs a file that the disk has no inode for.
fn lacks_file(key: ConsumerKey, part: &Partition, cx: &Context) -> bool {
    cx.disk.lacks_inodes && part.state.offsets.committed(key).is_none()
}

fn unapplied(replica: &vsr::Replica) -> impl Iterator<Item = &Message> {
    let ops = replica.commit_min().0 + 1..=replica.op_head().0;
    ops.filter_map(|op| replica.log().get(Op(op)))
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

/// Their operations are committed, and may not last.
fn reject_as_uncertain(
    answers: impl IntoIterator<Item = Confirmation>,
    part: &Partition,
    cx: &mut Context,
) {
    for Confirmation { token, request, .. } in answers {
        reject(token, &request, status::NOT_COMMITTED, part, cx);
    }
}

pub(crate) fn reject(
    token: u64,
    header: &RoutedRequestHeader,
    status: u32,
    part: &Partition,
    cx: &mut Context,
) {
    if status == status::NOT_ACCEPTED {
        cx.refused.note(token);
    }
    let message = reply::refused(header, &origin(part, cx), status);
    cx.out.push(Output::reply(token, status, message));
}

#[cfg(test)]
mod tests;
