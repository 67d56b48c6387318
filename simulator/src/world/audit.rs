//! The end of a run: every node is read from the first offset to the last, partition by
//! partition, and must serve every committed message.

use biplane_wire::GroupId;

use super::World;
use crate::machine::{Answer, Call, Cause, PollCall, PollFrom, Reader};
use crate::oracle::messages::offsets;
use crate::oracle::{GroupKey, Violation};
use crate::v12::status::NOT_ACCEPTED;

/// A consumer that no client uses.
const AUDITOR: u32 = 1 << 20;
/// Messages asked for at once.
const CHUNK: u32 = 500;

/// The progress of the final read.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    started: bool,
    todo: Vec<(u8, GroupId)>,
    next: u64,
    token: Option<u64>,
    /// The last poll met damage that the node has yet to repair.
    asks_again: bool,
}

impl World {
    /// Goes on reading; true when everything was read.
    pub(crate) fn audited(&mut self) -> bool {
        if !self.audit.started {
            self.audit.started = true;
            for node in 0..self.options.replicas {
                let partitions = self.groups(node).into_iter().filter(|it| !it.is_metadata());
                self.audit.todo.extend(partitions.map(|it| (node, it)));
            }
            self.audit_step();
        } else if std::mem::take(&mut self.audit.asks_again) {
            self.audit_step();
        }
        self.audit.todo.is_empty()
    }

    fn audit_key(&self) -> Option<(u8, GroupKey)> {
        let &(node, group) = self.audit.todo.last()?;
        Some((node, self.key_on(node, group)?))
    }

    /// Asks for the next run of messages.
    fn audit_step(&mut self) {
        while let Some((node, key)) = self.audit_key() {
            let written = self
                .oracles
                .messages
                .partition(key)
                .map_or(0, |it| it.owed());
            // An empty partition is asked once: it may serve what was purged.
            if self.audit.next >= written.max(1) {
                self.audit.todo.pop();
                self.audit.next = 0;
                continue;
            }
            let query = PollCall {
                consumer: AUDITOR,
                as_group: false,
                from: PollFrom::Offset(self.audit.next),
                count: CHUNK,
                auto_commit: false,
                primary_only: false,
            };
            let call = Box::new(Call::Poll {
                group: key.group,
                reader: Reader::ROOT,
                query,
            });
            let token = self.note_call(None, &call);
            self.audit.token = Some(token);
            self.give(node, Cause::Call { token, call });
            return;
        }
    }

    /// An answer to the auditor: it must begin where was asked, and bring something.
    pub(crate) fn audit_answer(&mut self, token: u64, answer: &Answer) {
        if self.audit.token != Some(token) {
            return;
        }
        self.audit.token = None;
        let Some((node, key)) = self.audit_key() else {
            return;
        };
        // The auditor may be the first to read a damaged batch. It waits as a client does, for as
        // long as the liveness phase lasts.
        if matches!(
            answer,
            Answer::Polled {
                status: NOT_ACCEPTED,
                ..
            }
        ) && self.has_damaged_partitions()
            && self.queue.now() < self.phase_ends
        {
            self.audit.asks_again = true;
            return;
        }
        let next = self.audit.next;
        let facts = self
            .machine(node)
            .and_then(|machine| machine.facts(key.group));
        // The oldest messages may be gone for good reason.
        let (up_to, expires) = facts.map_or((0, false), |it| (it.deleted_up_to, it.expires));
        let partition = self.oracles.messages.partition(key);
        let is_gap = |first| {
            let from = next.max(up_to + u64::from(up_to > 0));
            partition.is_some_and(|it| it.may_skip(from.max(it.start())..first))
        };
        let may_begin = |first: u64| {
            first == next
                || first > next && (expires || is_gap(first) || up_to > 0 && first <= up_to + 1)
        };
        let found = match answer {
            Answer::Polled { status: 0, body } => offsets(body),
            _ => None,
        };
        match found {
            None if may_begin(partition.map_or(0, |it| it.owed())) => {
                self.audit.todo.pop();
                self.audit.next = 0;
                self.audit_step();
            }
            Some((first, last)) if may_begin(first) => {
                self.counters.add("runs of messages read at the end", 1);
                self.audit.next = last + 1;
                self.audit_step();
            }
            other => {
                let text = format!(
                    "n{node} was asked for offset {next} and serves {other:?}; answer {}",
                    crate::report::describe_answer(answer)
                );
                let violation = Violation::new("O5 acknowledged kept", key.group, text);
                self.judge(Err(violation));
            }
        }
    }
}
