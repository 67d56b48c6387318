//! The answers to requests that are applied, until they are true.
//!
//! A group without peers has only its own files to keep an operation, so its answers wait until the
//! operation is written; for a persisted policy that write is synced (chapter 06 section 7.3). An
//! answer that comes before the sync also waits while the node's disk is behind its bounds. The
//! answer to a retry promises the same as the first answer, so it waits for the same.
//!
//! Only an operator frees a full disk, so no send waits for that: its outcome is called uncertain.

use std::collections::VecDeque;

use biplane_journal::DiskCompletion;
use biplane_wire::{Message, Operation, RoutedRequestHeader};

use crate::format::consumer_offsets::ConsumerKey;
use crate::node::context::Context;
use crate::node::io::Output;

/// The write that an answer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// The segments must end at or after this offset.
    Flush(u64),
    /// The file of this key must be written.
    Store(ConsumerKey),
    /// The write of that file with this token is under way.
    Storing(ConsumerKey, u64),
}

#[derive(Debug)]
pub(super) struct Confirmation {
    pub(super) token: u64,
    pub(super) request: RoutedRequestHeader,
    pub(super) reply: Message,
    /// No crash takes back what it confirms.
    pub(super) is_durable: bool,
}

impl Confirmation {
    fn is_send(&self) -> bool {
        self.request.operation() == Operation::SendMessages
    }

    fn must_wait(&self, cx: &Context) -> bool {
        match self.request.operation() {
            _ if self.is_durable => false,
            Operation::SendMessages => cx.disk.holds_sends(),
            _ => cx.disk.is_slow(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    waiting: VecDeque<(Wait, Confirmation)>,
    /// Those that wait for the node's disk to catch up.
    held: VecDeque<Confirmation>,
    /// The flush of the last send that was called uncertain. Its retry waits for that too.
    given_up: Option<Wait>,
}

impl Confirmations {
    /// Answers once the write is done, if there is one to wait for.
    pub(super) fn confirm(&mut self, wait: Option<Wait>, answer: Confirmation, cx: &mut Context) {
        match wait.or(self.given_up.filter(|_| answer.is_send())) {
            Some(wait) => self.waiting.push_back((wait, answer)),
            None if answer.must_wait(cx) => self.held.push_back(answer),
            None => cx.out.push(Output::reply(answer.token, 0, answer.reply)),
        }
    }

    /// The write that the answer to a first attempt waits for.
    pub(super) fn wait_of(&self, is_first: impl Fn(&Confirmation) -> bool) -> Option<Wait> {
        let first = self.waiting.iter().find(|(_, answer)| is_first(answer));
        first.map(|(wait, _)| *wait)
    }

    /// The last write of this key's file that is under way.
    pub(super) fn storing(&self, key: ConsumerKey) -> Option<Wait> {
        self.waits()
            .rfind(|wait| matches!(wait, Wait::Storing(other, _) if *other == key))
    }

    fn waits(&self) -> impl DoubleEndedIterator<Item = Wait> {
        self.waiting.iter().map(|(wait, _)| *wait)
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        self.waits().any(|wait| matches!(wait, Wait::Flush(_)))
    }

    pub(crate) fn awaits_store(&self) -> bool {
        self.waits().any(|wait| matches!(wait, Wait::Store(_)))
    }

    pub(crate) fn awaits_disk(&self) -> bool {
        !self.held.is_empty()
    }

    pub(crate) fn on_flushed(&mut self, on_disk: u64, cx: &mut Context) {
        self.release(
            cx,
            |wait| matches!(wait, Wait::Flush(next) if next <= on_disk),
        );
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
        for (wait, _) in self.waiting.iter_mut().filter(|(wait, _)| *wait == old) {
            *wait = new;
        }
    }

    pub(super) fn release(&mut self, cx: &mut Context, is_ready: impl Fn(Wait) -> bool) {
        self.given_up.take_if(|wait| is_ready(*wait));
        for _ in 0..self.waiting.len() {
            if let Some((wait, answer)) = self.waiting.pop_front() {
                self.confirm(Some(wait).filter(|wait| !is_ready(*wait)), answer, cx);
            }
        }
    }

    /// Gives the answers that the disk no longer holds back.
    pub(super) fn release_held(&mut self, cx: &mut Context) {
        for _ in 0..self.held.len() {
            if let Some(answer) = self.held.pop_front() {
                self.confirm(None, answer, cx);
            }
        }
    }

    pub(super) fn take_held(&mut self) -> VecDeque<Confirmation> {
        std::mem::take(&mut self.held)
    }

    /// Takes the answers that wait for a flush, which has to reach `end`.
    pub(super) fn give_up_flush(&mut self, end: u64) -> Vec<Confirmation> {
        let is_flush = |(wait, _): &(Wait, Confirmation)| matches!(wait, Wait::Flush(_));
        let (sends, others): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_flush);
        self.waiting = others;
        if !sends.is_empty() {
            self.given_up = Some(Wait::Flush(end));
        }
        sends.into_iter().map(|(_, answer)| answer).collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<Confirmation> {
        let waiting = self.waiting.drain(..).map(|(_, answer)| answer);
        self.held.drain(..).chain(waiting).collect()
    }
}
