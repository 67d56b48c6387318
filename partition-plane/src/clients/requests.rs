//! The path of a client's write through the primary, from admission to the reply.
//!
//! [`Clients::submit`] refuses the request, answers it as a duplicate, or encrypts it and proposes
//! it to the replica. The request then stays in [`Clients`] until it is applied, denied while
//! queued, or canceled by a view change, so that each request gets exactly one reply.

mod auto_commit;
mod replies;

use std::collections::{BTreeMap, VecDeque};

use biplane_vsr as vsr;
use biplane_wire::v12::{self, Producer};
use biplane_wire::{
    FrameBuffer, Message, Op, Operation, PrepareHeader, ReplyHeader, RoutedRequestHeader, prefetch,
};

use self::auto_commit::AutoCommit;
pub(crate) use self::replies::reject;
use self::replies::{reject_as_uncertain, replica_fields};
use super::confirmations::{AwaitedWrite, PendingReplies, PendingReply};
use super::offset_stores::WriteDecision;
use super::possible_duplicate::PossibleDuplicate;
use super::retries::{self, RetryDecision};
use super::segment_roll::RollState;
use super::write_queues::WriteKind;
use crate::format::cipher;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::fingerprint::ContentDigest;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::format::poll_reply::PollReply;
use crate::format::reply;
use crate::format::status;
use crate::log::admission::{self, AdmissionCheck, LogSpace};
use crate::log::commit::Applied;
use crate::log::dedup::Verdict;
use crate::log::partition::Partition;
use crate::log::receipts::{BatchLocation, DuplicateCheck, StoredCopy};
use crate::node::context::Context;
use crate::node::io::Output;
use crate::node::requests::preconditions::Terms;

/// Each [`WriteKind`] may have this many times the pipeline's depth of writes prepared or queued.
const ADMITTED_DEPTHS: usize = 3;

/// What became of a submitted request.
#[derive(Debug)]
pub(crate) enum Submitted {
    /// It was answered before the replica saw it.
    Answered,
    /// The replica prepared, queued or refused it, or its answer waits for a file to be written.
    Proposed,
    /// The group has to read a stored batch for [`Clients::answer_possible_duplicate`].
    PossibleDuplicate(Box<PossibleDuplicate>),
}

/// The inputs to admission that come from the group's other state machines.
pub(crate) struct AdmissionInputs {
    /// The status that refuses any request right now, if there is one.
    pub(crate) refusal: Option<u32>,
    /// The limits of the prepare log, if there is one.
    pub(crate) space: Option<LogSpace>,
    /// Whether a new write becomes an op, succeeds without one, has to wait, or is refused.
    pub(crate) decision: WriteDecision,
    /// A tick before which no node can have seen the request, if the host knows one.
    pub(crate) created_after: Option<u64>,
    /// Whether the host knows that no node has admitted an attempt of the request.
    pub(crate) was_never_admitted: bool,
}

#[derive(Debug)]
struct Admitted {
    token: u64,
    /// The header as the client sent it. The reply echoes it.
    header: RoutedRequestHeader,
    /// The hash of the request's body. `None` if an earlier login has used its number.
    first_content: Option<ContentDigest>,
    /// The key whose consumer offset the request lowers or deletes.
    rewinds: Option<ConsumerKey>,
}

/// The admitted requests and the unsent replies of one group.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    admitted: VecDeque<Admitted>,
    /// The number of admitted requests of each [`WriteKind`].
    admitted_counts: [usize; 2],
    pub(crate) pending_replies: PendingReplies,
    auto_commits: BTreeMap<ConsumerKey, AutoCommit>,
    /// Decides when to seal the active segment early.
    rolls: RollState,
}

impl Clients {
    pub(crate) fn has_capacity(&self, kind: WriteKind, part: &Partition) -> bool {
        let depth = usize::from(part.replica.config().limits.prepare_queue);
        self.admitted_counts[kind as usize] < ADMITTED_DEPTHS * depth
    }

    pub(crate) fn has_admitted_sends(&self) -> bool {
        self.admitted_counts[WriteKind::Sends as usize] > 0
    }

    pub(crate) fn is_deleting_offset(&self) -> bool {
        let mut operations = self.admitted.iter().map(|it| it.header.operation());
        operations.any(|operation| operation == Operation::DeleteConsumerOffset)
    }

    /// Counts the admitted writes of each [`WriteKind`] from scratch, to check `admitted_counts`.
    pub(crate) fn count_admitted(&self) -> [usize; 2] {
        let mut counts = [0; 2];
        for admitted in &self.admitted {
            counts[WriteKind::of(&admitted.header) as usize] += 1;
        }
        counts
    }

    /// Runs admission on a client's write, and then answers or proposes it.
    pub(crate) fn submit(
        &mut self,
        (token, mut request): (u64, FrameBuffer),
        inputs: AdmissionInputs,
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
        // The encryption key is not trusted while it may differ from that of the stored messages.
        let lacks_key = cipher.is_some_and(|it| !it.is_trusted());
        let growth = cipher
            .and(converted.ok())
            .map_or(0, |()| cipher::growth(request.body()));
        let space = inputs.space.map(|space| space.less(growth));
        let check = match converted.and(inputs.refusal.map_or(Ok(()), Err)) {
            Err(status) => AdmissionCheck::Refuse(status),
            Ok(()) if lacks_space || lacks_key => AdmissionCheck::Refuse(status::NOT_ACCEPTED),
            // Encryption would make the prepare larger than peers accept.
            Ok(()) if growth > 0 && request.size() + growth > cx.limits.message_bytes_max => {
                AdmissionCheck::Refuse(status::INVALID_MESSAGES_SIZE)
            }
            Ok(()) => match self.find_copy(&header, request.body(), growth, &inputs, part, cx) {
                Err(status) => AdmissionCheck::Refuse(status),
                Ok(Some(StoredCopy::Possible(location))) => {
                    return Submitted::PossibleDuplicate(PossibleDuplicate::new(
                        token, request, location,
                    ));
                }
                Ok(Some(StoredCopy::Certain(location))) => {
                    self.answer_with_first_copy(token, header, location, part, cx);
                    return Submitted::Answered;
                }
                Ok(None) => admission::check(&part.state, &header, request.body(), space),
            },
        };
        // A used number is not always a retry: the client may have restarted its numbering.
        let is_used = check == AdmissionCheck::Duplicate;
        let repeat = is_used.then(|| {
            retries::classify(
                &header,
                request.body(),
                inputs.was_never_admitted,
                &part.state.dedup,
                cx,
            )
        });
        let check = match repeat {
            None | Some(RetryDecision::Retry) => check,
            Some(RetryDecision::New) => {
                admission::check_new(&part.state, &header, request.body(), space)
            }
            Some(RetryDecision::Refused(status)) => AdmissionCheck::Refuse(status),
        };
        // A store that produces no op need not have a valid offset, or fit the limit on offsets.
        let is_new = matches!(
            check,
            AdmissionCheck::Admit
                | AdmissionCheck::Refuse(status::INVALID_OFFSET | status::TOO_MANY_OFFSETS)
        );
        let check = match inputs.decision {
            WriteDecision::Skip(key) if is_new => {
                return self.skip_store(token, header, key, part, cx);
            }
            WriteDecision::Wait if is_new => AdmissionCheck::Refuse(status::NOT_ACCEPTED),
            WriteDecision::Refuse(status) if is_new => AdmissionCheck::Refuse(status),
            _ => check,
        };
        match check {
            AdmissionCheck::Refuse(status) => reject(token, &header, status, part, cx),
            AdmissionCheck::Duplicate => {
                match retries::find_first_copy(&header, request.body(), &part.state, cx) {
                    Some(location) => {
                        self.answer_with_first_copy(token, header, location, part, cx)
                    }
                    None => self.answer_retry(token, header, part, cx),
                }
            }
            AdmissionCheck::Admit if !self.has_capacity(WriteKind::of(&header), part) => {
                reject(token, &header, status::NOT_ACCEPTED, part, cx);
            }
            AdmissionCheck::Admit => {
                // Hash the plaintext, because a retry would be encrypted with other nonces.
                let fingerprint = retries::add_fingerprint(&mut request, cx);
                let stored = match cx.cipher_for(header.operation()) {
                    Some(cipher) => cipher::encrypt_request(cipher, request, growth),
                    None => Some(request),
                };
                let Some(request) = stored else {
                    reject(token, &header, status::CANNOT_ENCRYPT, part, cx);
                    return Submitted::Answered;
                };
                let rewinds = auto_commit::rewound_key(&request, &part.state.offsets);
                let preceded = match header.operation() {
                    Operation::SendMessages => {
                        self.rolls.roll_before_batch(request.body().len(), part, cx)
                    }
                    _ => Ok(()),
                };
                match preceded.and_then(|()| part.propose(token, request, cx)) {
                    Ok(()) => {
                        let dedup = &mut part.state.dedup;
                        dedup.record_admitted(header.client().0, header.request().0, fingerprint);
                        self.admitted_counts[WriteKind::of(&header) as usize] += 1;
                        self.admitted.push_back(Admitted {
                            token,
                            header,
                            first_content: (!is_used).then_some(fingerprint.content),
                            rewinds,
                        });
                    }
                    Err(status) => reject(token, &header, status, part, cx),
                }
                return Submitted::Proposed;
            }
        }
        Submitted::Answered
    }

    /// Finds the batch that an earlier attempt of this send has stored, for a 0.12 session only.
    fn find_copy(
        &self,
        header: &RoutedRequestHeader,
        batch: &[u8],
        growth: usize,
        inputs: &AdmissionInputs,
        part: &mut Partition,
        cx: &mut Context,
    ) -> DuplicateCheck {
        let client = header.client();
        let user = header.user_id();
        let state = &part.state;
        if !v12::is_key(client) {
            return Ok(None);
        }
        let copy = state
            .receipts
            .check_session(header, inputs.created_after, &state.dedup)?;
        if copy.is_some() {
            retries::check_receipt(header, batch, &state.dedup, cx)?;
        }
        let is_new = || state.dedup.check(client.0, user, header.request().0) == Verdict::New;
        let producer = Producer::unpack(header.request_checksum());
        let Some(producer) = producer.filter(|_| copy.is_none() && is_new()) else {
            return Ok(copy);
        };
        // Sequence numbers are checked against applied batches only. So refuse the send while the
        // producer has another batch in flight. The mutation ignores those of an earlier primary.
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
        if is_busy {
            Err(status::NOT_ACCEPTED)
        } else {
            part.state
                .receipts
                .check_producer(user, producer, batch, growth, cx.now)
        }
    }

    /// Answers a possibly duplicate send, now that the stored batch has been read.
    pub(crate) fn answer_possible_duplicate(
        &mut self,
        send: &PossibleDuplicate,
        stored: &PollReply,
        part: &Partition,
        cx: &mut Context,
    ) {
        let header = send.request.header();
        match send.compare(stored) {
            Ok(()) => self.answer_with_first_copy(send.token, *header, send.location, part, cx),
            Err(status) => reject(send.token, header, status, part, cx),
        }
    }

    /// Answers a retried send with the offset of its first copy.
    fn answer_with_first_copy(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        BatchLocation { op, base_offset }: BatchLocation,
        part: &Partition,
        cx: &mut Context,
    ) {
        let reply = reply::duplicate_with_offset(
            &request,
            &replica_fields(part, cx),
            part.key,
            op,
            base_offset,
        );
        let is_first = |first: &PendingReply| first.reply.header::<ReplyHeader>().op() == op;
        let wait = self.pending_replies.wait_of(is_first);
        let answer = pending_reply(token, request, reply, part);
        self.pending_replies.send_or_queue(wait, answer, cx);
    }

    /// Answers a request that must not be executed again.
    fn answer_retry(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        part: &Partition,
        cx: &mut Context,
    ) {
        let request_id = |it: &RoutedRequestHeader| (it.client().0, it.request().0);
        let reply = reply::duplicate(&request, &replica_fields(part, cx));
        let is_first = |first: &PendingReply| request_id(&first.request) == request_id(&request);
        let wait = self.pending_replies.wait_of(is_first);
        let answer = pending_reply(token, request, reply, part);
        self.pending_replies.send_or_queue(wait, answer, cx);
    }

    /// Replies with success to an offset store that produces no op.
    fn skip_store(
        &mut self,
        token: u64,
        request: RoutedRequestHeader,
        key: ConsumerKey,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Submitted {
        let reply = reply::duplicate(&request, &replica_fields(part, cx));
        let answer = pending_reply(token, request, reply, part);
        if cx.has_peers() || part.state.offsets.committed(key).is_none() {
            self.pending_replies.send_or_queue(None, answer, cx);
            return Submitted::Answered;
        }
        // The committed offset may come from an auto-commit, whose file may not be written yet.
        part.state.offsets.mark_dirty(key);
        self.pending_replies
            .send_or_queue(Some(AwaitedWrite::OffsetFile(key)), answer, cx);
        Submitted::Proposed
    }

    /// Answers the op that was just applied, if this node admitted it. A node without peers first
    /// waits for the write of the segment or the offset file.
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
        let Some(token) = applied.token.filter(|token| *token != SERVER_REQUEST_TOKEN) else {
            return;
        };
        let send_replies = &mut cx.scratch.send_replies;
        let request = self.take_admitted(token).map(|admitted| admitted.header);
        let mut reply_header = *prepare;
        if let Some(request) = &request {
            reply_header.set_request_checksum(request.request_checksum());
        }
        let reply = reply::committed(&reply_header, part.key, applied.base_offset, send_replies);
        let wait = if cx.has_peers() {
            None
        } else if prepare.operation() == Operation::SendMessages {
            (!part.is_flushed()).then_some(AwaitedWrite::Flush(part.state.committed_next))
        } else {
            applied_key(prepare, part).and_then(|key| self.pending_store(key, part))
        };
        match (wait, request) {
            (_, Some(request)) => {
                let answer = pending_reply(token, request, reply, part);
                self.pending_replies.send_or_queue(wait, answer, cx);
            }
            (None, None) => cx.out.push(Output::reply(token, 0, reply)),
            // The request got its reply when it was removed from `admitted`.
            (Some(_), None) => {}
        }
    }

    /// Returns the write that updates the offset file of `key`, if that `is_behind` the state. An
    /// op that changes nothing, such as a second delete, depends on the write for the op before it.
    fn pending_store(&self, key: ConsumerKey, part: &Partition) -> Option<AwaitedWrite> {
        // Of a consumer group's two mutually exclusive keys, the other one's file is removed last,
        // so wait for that.
        let keys = || key.mutually_exclusive_key().into_iter().chain([key]);
        let outdated = keys().find(|key| part.state.offsets.is_behind(*key));
        outdated
            .map(AwaitedWrite::OffsetFile)
            .or_else(|| keys().find_map(|key| self.pending_replies.storing(key)))
    }

    fn take_admitted(&mut self, token: u64) -> Option<Admitted> {
        let at = self
            .admitted
            .iter()
            .position(|admitted| admitted.token == token)?;
        let admitted = self.admitted.remove(at)?;
        self.admitted_counts[WriteKind::of(&admitted.header) as usize] -= 1;
        Some(admitted)
    }

    /// Rejects a request that the replica had queued and will not execute.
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
            if token == SERVER_REQUEST_TOKEN {
                self.auto_commits.remove(&key);
            }
        }
        if token != SERVER_REQUEST_TOKEN {
            let sent = self
                .take_admitted(token)
                .map_or(*header, |admitted| admitted.header);
            // A primary that steps down reports `NOT_COMMITTED` for all requests. This one is in no
            // log, so it certainly had no effect.
            let status = match status {
                status::NOT_COMMITTED => status::NOT_ACCEPTED,
                other => other,
            };
            reject(token, &sent, status, part, cx);
        }
    }

    /// Replies `NOT_COMMITTED` to a prepared request, which may or may not commit in another view.
    pub(crate) fn on_canceled(&mut self, token: u64, part: &Partition, cx: &mut Context) {
        if let Some(admitted) = self.take_admitted(token) {
            if let Some(content) = admitted.first_content {
                retries::record_canceled(&admitted.header, content, cx);
            }
            reject(token, &admitted.header, status::NOT_COMMITTED, part, cx);
        }
    }

    /// Resets the in-flight state. A new primary marks all unapplied ops of its log as in flight,
    /// even if another node admitted them, so that their retries are not executed a second time.
    pub(crate) fn on_role_change(&mut self, is_primary: bool, part: &mut Partition) {
        let Partition { replica, state, .. } = part;
        state.dedup.forget_in_flight();
        state.offsets.forget_promises();
        state.drop_markers.proposed = 0;
        self.rolls = RollState::default();
        self.auto_commits.clear();
        if !is_primary {
            return;
        }
        for prepare in unapplied(replica) {
            let header = prepare.header::<PrepareHeader>();
            state.dedup.began(header.client().0, header.request().0);
            if let Some((key, offset)) = admission::stored(header.operation(), prepare.body()) {
                state.offsets.record_pending_store(key, offset);
            }
        }
    }

    /// Sends the replies that no longer wait for the write backlog. If the node is cut off or its
    /// disk is full, the rest get `NOT_COMMITTED`, so their clients retry or find the next primary.
    pub(crate) fn release_withheld_replies(&mut self, part: &Partition, cx: &mut Context) {
        self.pending_replies.release_withheld(cx);
        if cx.is_cut_off || cx.disk.is_full {
            reject_as_uncertain(self.pending_replies.take_withheld(), part, cx);
        }
    }

    /// Replies `NOT_COMMITTED` to the sends whose flush fails on a full disk. Their messages are
    /// written once there is space, unless the process ends first.
    pub(crate) fn on_flush_without_space(&mut self, part: &Partition, cx: &mut Context) {
        let unwritten = self
            .pending_replies
            .take_flush_waiters(part.state.committed_next);
        reject_as_uncertain(unwritten, part, cx);
    }

    /// Sends the replies that waited for writes, because a purge has removed the files.
    pub(crate) fn on_purged(&mut self, cx: &mut Context) {
        self.auto_commits.clear();
        self.rolls = RollState::default();
        self.pending_replies.release(cx, |_| true);
    }

    /// Answers every request because the group closes, including those that were `queued` before
    /// admission. An op that is not written by now may never be, so it gets `NOT_COMMITTED`.
    pub(crate) fn close(
        &mut self,
        queued: Vec<(u64, FrameBuffer, Terms)>,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.auto_commits.clear();
        reject_as_uncertain(self.pending_replies.take_all(), part, cx);
        for (token, request, _) in queued {
            reject(token, request.header(), status::NOT_ACCEPTED, part, cx);
        }
        self.admitted_counts = [0; 2];
        for Admitted { token, header, .. } in self.admitted.drain(..) {
            reject(token, &header, status::NOT_COMMITTED, part, cx);
        }
    }

    pub(crate) fn prefetch(&self) {
        prefetch::back(&self.admitted);
        self.pending_replies.prefetch();
    }
}

fn pending_reply(
    token: u64,
    request: RoutedRequestHeader,
    reply: Message,
    part: &Partition,
) -> PendingReply {
    PendingReply {
        token,
        request,
        reply,
        is_durable: part.spec.options.needs_prepare_log(),
    }
}

/// Whether a store of `key` needs a new file, and the disk has no inode for it.
fn lacks_file(key: ConsumerKey, part: &Partition, cx: &Context) -> bool {
    cx.disk.lacks_inodes && part.state.offsets.committed(key).is_none()
}

fn unapplied(replica: &vsr::Replica) -> impl Iterator<Item = &Message> {
    let ops = replica.commit_min().0 + 1..=replica.op_head().0;
    ops.filter_map(|op| replica.log().get(Op(op)))
}

/// Returns the consumer key of the op that was applied last.
fn applied_key(prepare: &PrepareHeader, part: &Partition) -> Option<ConsumerKey> {
    let body = part.state.resident.back()?.message.body();
    Some(OffsetRequest::decode(prepare.operation(), body).ok()?.key)
}

#[cfg(test)]
mod tests;
