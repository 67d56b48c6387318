//! Delays the success replies (*confirmations*) to applied requests, so that a client hears of
//! success only when its data is as safe as the durability policy promises.
//!
//! A node without peers has only its own files, so it replies once the op is written there, and for
//! a `persisted` topic also synced (chapter 06 section 7.3). On any node, a reply to an unsynced op
//! is also *withheld* while the write backlog is over its limit. The reply to a retry makes the
//! same promise as the first reply, so it waits for the same write.
//!
//! Only an operator can free a full disk, so a send does not wait for that. It gets
//! `NOT_COMMITTED`.

use std::collections::VecDeque;

use biplane_journal::DiskCompletion;
use biplane_wire::{Message, Operation, RoutedRequestHeader, prefetch};

use crate::format::consumer_offsets::ConsumerKey;
use crate::node::context::Context;
use crate::node::io::Output;

/// The write that a reply waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AwaitedWrite {
    /// The segments must end at or after this offset.
    Flush(u64),
    /// The offset file of this key must be written.
    OffsetFile(ConsumerKey),
    /// That offset file is being written, by the disk request with this token.
    OffsetFileStarted(ConsumerKey, u64),
}

/// A success reply that has not been sent yet.
#[derive(Debug)]
pub(super) struct PendingReply {
    pub(super) token: u64,
    pub(super) request: RoutedRequestHeader,
    pub(super) reply: Message,
    /// Whether the op is synced by the time of the reply, so that the write backlog does not
    /// matter.
    pub(super) is_durable: bool,
}

impl PendingReply {
    fn is_send(&self) -> bool {
        self.request.operation() == Operation::SendMessages
    }

    fn must_wait(&self, is_partition_stalled: bool, cx: &Context) -> bool {
        // A send waits while the disk does not keep up with the writes, or producers are throttled.
        // Other requests wait only in the first case, and not for a full disk: they may be what
        // frees space.
        match self.request.operation() {
            _ if self.is_durable => false,
            _ if is_partition_stalled => true,
            Operation::SendMessages => cx.disk.withholds_send_acks(),
            _ => cx.disk.is_slow(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PendingReplies {
    /// Replies that wait for a flush or for an offset file.
    waiting: VecDeque<(AwaitedWrite, PendingReply)>,
    /// Replies that wait for the node's write backlog to shrink.
    withheld: VecDeque<PendingReply>,
    /// The flush for which a send last got `NOT_COMMITTED`. Its retry must wait for that flush too.
    failed_flush: Option<AwaitedWrite>,
    /// Whether this partition's own write backlog withholds the replies, instead of the node's.
    is_partition_stalled: bool,
}

impl PendingReplies {
    /// Sends the reply, or queues it if it has to wait for a write or for the write backlog.
    pub(super) fn send_or_queue(
        &mut self,
        wait: Option<AwaitedWrite>,
        answer: PendingReply,
        cx: &mut Context,
    ) {
        match wait.or(self.failed_flush.filter(|_| answer.is_send())) {
            Some(wait) => self.waiting.push_back((wait, answer)),
            None if answer.must_wait(self.is_partition_stalled, cx) => {
                self.withheld.push_back(answer)
            }
            None => cx.out.push(Output::reply(answer.token, 0, answer.reply)),
        }
    }

    /// Returns the write that the reply to a request's first attempt waits for, so that the reply
    /// to its retry can wait too.
    pub(super) fn wait_of(&self, is_first: impl Fn(&PendingReply) -> bool) -> Option<AwaitedWrite> {
        let first = self.waiting.iter().find(|(_, answer)| is_first(answer));
        first.map(|(wait, _)| *wait)
    }

    /// Returns the latest running write of this key's offset file that a reply waits for.
    pub(super) fn storing(&self, key: ConsumerKey) -> Option<AwaitedWrite> {
        self.waits().rfind(
            |wait| matches!(wait, AwaitedWrite::OffsetFileStarted(other, _) if *other == key),
        )
    }

    fn waits(&self) -> impl DoubleEndedIterator<Item = AwaitedWrite> {
        self.waiting.iter().map(|(wait, _)| *wait)
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        self.waits()
            .any(|wait| matches!(wait, AwaitedWrite::Flush(_)))
    }

    pub(crate) fn awaits_offset_file(&self) -> bool {
        self.waits()
            .any(|wait| matches!(wait, AwaitedWrite::OffsetFile(_)))
    }

    pub(crate) fn set_partition_stalled(&mut self, is_stalled: bool) {
        self.is_partition_stalled = is_stalled;
    }

    pub(crate) fn awaits_backlog(&self) -> bool {
        !self.withheld.is_empty()
    }

    /// Releases the replies whose messages are flushed, now that the segments end at offset
    /// `on_disk`.
    pub(crate) fn on_flushed(&mut self, on_disk: u64, cx: &mut Context) {
        self.release(
            cx,
            |wait| matches!(wait, AwaitedWrite::Flush(next) if next <= on_disk),
        );
    }

    pub(crate) fn on_store_started(&mut self, key: ConsumerKey, token: u64) {
        self.replace(
            AwaitedWrite::OffsetFile(key),
            AwaitedWrite::OffsetFileStarted(key, token),
        );
    }

    /// Handles a completed write of an offset file. If it failed, its replies wait for the next
    /// write.
    pub(crate) fn on_stored(&mut self, key: ConsumerKey, done: &DiskCompletion, cx: &mut Context) {
        let storing = AwaitedWrite::OffsetFileStarted(key, done.token);
        match done.result {
            Ok(_) => self.release(cx, |wait| wait == storing),
            Err(_) => self.replace(storing, AwaitedWrite::OffsetFile(key)),
        }
    }

    fn replace(&mut self, old: AwaitedWrite, new: AwaitedWrite) {
        for (wait, _) in self.waiting.iter_mut().filter(|(wait, _)| *wait == old) {
            *wait = new;
        }
    }

    pub(super) fn release(&mut self, cx: &mut Context, is_ready: impl Fn(AwaitedWrite) -> bool) {
        self.failed_flush.take_if(|wait| is_ready(*wait));
        for _ in 0..self.waiting.len() {
            if let Some((wait, answer)) = self.waiting.pop_front() {
                self.send_or_queue(Some(wait).filter(|wait| !is_ready(*wait)), answer, cx);
            }
        }
    }

    /// Sends the replies that no longer have to wait for the write backlog.
    pub(super) fn release_withheld(&mut self, cx: &mut Context) {
        for _ in 0..self.withheld.len() {
            if let Some(answer) = self.withheld.pop_front() {
                self.send_or_queue(None, answer, cx);
            }
        }
    }

    pub(super) fn take_withheld(&mut self) -> VecDeque<PendingReply> {
        std::mem::take(&mut self.withheld)
    }

    /// Removes and returns the replies that wait for a flush. Later sends wait until the flush has
    /// reached offset `end`.
    pub(super) fn take_flush_waiters(&mut self, end: u64) -> Vec<PendingReply> {
        let is_flush =
            |(wait, _): &(AwaitedWrite, PendingReply)| matches!(wait, AwaitedWrite::Flush(_));
        let (sends, others): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_flush);
        self.waiting = others;
        if !sends.is_empty() {
            self.failed_flush = Some(AwaitedWrite::Flush(end));
        }
        sends.into_iter().map(|(_, answer)| answer).collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<PendingReply> {
        let waiting = self.waiting.drain(..).map(|(_, answer)| answer);
        self.withheld.drain(..).chain(waiting).collect()
    }

    pub(crate) fn prefetch(&self) {
        prefetch::back(&self.waiting);
    }
}
