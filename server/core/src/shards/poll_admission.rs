//! Admits polls to the memory budget, so that slow readers cannot exhaust the node's memory. The
//! size of a reply is known only afterwards. So a poll reserves the largest possible one, and waits
//! while that does not fit beside the replies that clients have not read.
//!
//! To *admit* a poll here is to let it run, and a *reservation* is the memory that is counted for
//! it until it is answered.

use std::collections::{BTreeMap, VecDeque};

use biplane_partition_plane::{self as plane, Limits, PartitionPlane, PollSource};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use crate::invariants::{Leak, first_leak};
use crate::shard::{Input, Output};

/// How long a poll waits for memory before it is refused. Clients then try again.
const WAIT_TICKS: u64 = ticks_from_secs(5);

/// A poll that waits for memory, until the tick `deadline`.
struct Waiting {
    token: u64,
    group: GroupId,
    deadline: u64,
    input: Input,
}

pub(crate) struct PollAdmission {
    /// The share of the memory budget for replies, in bytes.
    capacity: usize,
    reply_max: usize,
    /// What one poll may need: a reply, and the disk reads that reach beyond both its ends.
    reservation: usize,
    /// The plane answers a poll within this many ticks, unless its group is still opening. Such a
    /// poll uses no memory, so its reservation expires and does not block other polls.
    run_ticks: u64,
    /// The tokens of the polls with a reservation, each with the tick at which it ends.
    running: BTreeMap<u64, u64>,
    waiting: VecDeque<Waiting>,
    /// The bytes of unread replies: what the driver last reported, plus the replies since.
    pub(crate) unread_reply_bytes: usize,
    tick: u64,
    /// The number of polls that have had to wait for memory.
    pub(crate) delayed: u64,
    /// The number of replies that reached `reply_max`, the largest size of a reply.
    pub(crate) truncated_replies: u64,
}

impl PollAdmission {
    pub(crate) fn new(capacity: usize, limits: &Limits) -> Self {
        Self {
            capacity,
            reply_max: limits.poll_bytes_max,
            reservation: limits.poll_bytes_max + 2 * limits.read_chunk_bytes,
            run_ticks: limits.poll_ticks_max,
            running: BTreeMap::new(),
            waiting: VecDeque::new(),
            unread_reply_bytes: 0,
            tick: 0,
            delayed: 0,
            truncated_replies: 0,
        }
    }

    /// Whether this many more reservations fit. If no memory is in use they always do, so that a
    /// small budget cannot block all polls.
    fn has_capacity(&self, reservations: usize) -> bool {
        let used = self.unread_reply_bytes + self.running.len() * self.reservation;
        used == 0 || used + reservations * self.reservation <= self.capacity
    }

    /// Whether an input must go through `admit_input`.
    #[inline]
    pub(crate) fn must_see(input: &Input) -> bool {
        match input {
            Input::Request { input, .. } => matches!(input, plane::Input::Poll { .. }),
            other => matches!(other, Input::Close(_) | Input::Replace(..)),
        }
    }

    /// Returns the input if its shard may process it now. Refusals go to `out`, as `OutOfMemory`.
    pub(crate) fn admit_input(
        &mut self,
        input: Input,
        plane: &PartitionPlane,
        out: &mut Vec<Output>,
    ) -> Option<Input> {
        match &input {
            Input::Request {
                token,
                group,
                input: plane::Input::Poll { query, .. },
                preconditions,
            } => {
                let (token, group, source) = (*token, *group, plane.poll_source(*group, query));
                let adds_to_reply = preconditions.is_addition;
                let admitted = self.admit(token, group, input, source);
                // A poll whose messages are added to a reply that already has some (`is_addition`)
                // must not wait, because that reply already uses memory.
                if admitted.is_none() && adds_to_reply {
                    self.refuse(|poll| poll.token == token, out);
                }
                return admitted;
            }
            // Waiting polls are refused, since the id may be reused by a topic with other
            // permissions.
            Input::Close(closed) => self.refuse(|poll| poll.group == *closed, out),
            Input::Replace(..) => self.refuse(|_| true, out),
            _ => {}
        }
        Some(input)
    }

    /// Returns whether an input may run on another thread, where `admit_input` cannot see it. A
    /// poll needs a reservation for that, and gets one here if it fits.
    pub(crate) fn reserve_for_lending(&mut self, input: &Input) -> bool {
        let Input::Request {
            token,
            input: plane::Input::Poll { .. },
            ..
        } = input
        else {
            return true;
        };
        if self.waiting.is_empty() && self.has_capacity(2) {
            self.reserve(*token);
        }
        self.running.contains_key(token)
    }

    /// Ends the reservation of an answered poll. It must see every output of the shards.
    #[inline]
    pub(crate) fn observe(&mut self, output: &Output) {
        match output {
            Output::Plane(plane::Output::PollReply { token, reply }) => {
                self.answered(*token, reply.body_len);
            }
            Output::OutOfMemory(token) => self.answered(*token, 0),
            _ => {}
        }
    }

    /// Admits a poll or queues it. Polls that read the disk leave one reservation free, so that
    /// readers of the newest messages can overtake them.
    fn admit(
        &mut self,
        token: u64,
        group: GroupId,
        input: Input,
        source: PollSource,
    ) -> Option<Input> {
        match source {
            _ if self.running.contains_key(&token) => {}
            // The poll finds no message, so its reply needs no memory.
            PollSource::Nothing => {}
            PollSource::Memory if self.has_capacity(1) => {}
            _ if self.waiting.is_empty() && self.has_capacity(2) => self.reserve(token),
            _ => {
                self.delayed += 1;
                self.waiting.push_back(Waiting {
                    token,
                    group,
                    deadline: self.tick + WAIT_TICKS,
                    input,
                });
                return None;
            }
        }
        Some(input)
    }

    fn reserve(&mut self, token: u64) {
        self.running.insert(token, self.tick + self.run_ticks);
    }

    /// Returns the oldest waiting poll with a new reservation, if that fits now.
    pub(crate) fn next(&mut self) -> Option<Input> {
        if self.waiting.is_empty() || !self.has_capacity(2) {
            return None;
        }
        let poll = self.waiting.pop_front()?;
        self.reserve(poll.token);
        Some(poll.input)
    }

    fn answered(&mut self, token: u64, bytes: usize) {
        self.running.remove(&token);
        self.unread_reply_bytes += bytes;
        self.truncated_replies += u64::from(bytes >= self.reply_max);
    }

    pub(crate) fn tick(&mut self, out: &mut Vec<Output>) {
        self.tick += 1;
        let now = self.tick;
        self.running.retain(|_, end| *end > now);
        if self
            .waiting
            .front()
            .is_some_and(|poll| poll.deadline <= now)
        {
            self.refuse(|poll| poll.deadline <= now, out);
        }
    }

    fn refuse(&mut self, is_due: impl Fn(&Waiting) -> bool, out: &mut Vec<Output>) {
        let due = self.waiting.iter().filter(|poll| is_due(poll));
        out.extend(due.map(|poll| Output::OutOfMemory(poll.token)));
        self.waiting.retain(|poll| !is_due(poll));
    }

    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Checks the invariants. `is_awaited` says whether a client's request still waits for the
    /// answer to a token.
    pub(super) fn check_invariants(&self, is_awaited: impl Fn(u64) -> bool) {
        assert!(
            self.running.len() <= (self.capacity / self.reservation).max(1),
            "reservations fit the share of replies"
        );
        assert!(
            self.running.keys().all(|token| is_awaited(*token)),
            "a reservation ends with its poll"
        );
        assert!(
            !self.is_waiting() || !self.has_capacity(2),
            "a poll waits only for memory"
        );
        for poll in &self.waiting {
            assert!(is_awaited(poll.token), "a waiting poll has a request");
            assert!(
                (self.tick + 1..=self.tick + WAIT_TICKS).contains(&poll.deadline),
                "a poll waits no longer than its limit"
            );
        }
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([
            ("a waiting poll", self.waiting.len()),
            (
                "memory for a reply",
                self.running.len() + self.unread_reply_bytes,
            ),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polls() -> PollAdmission {
        let limits = Limits {
            poll_bytes_max: 8,
            read_chunk_bytes: 1,
            ..Limits::default()
        };
        PollAdmission::new(30, &limits)
    }

    fn passes(polls: &mut PollAdmission, token: u64, source: PollSource) -> bool {
        // `admit` does not look at the input, so any variant will do.
        polls
            .admit(token, GroupId(1), Input::AllowSharedFileWrites, source)
            .is_some()
    }

    #[test]
    fn a_poll_waits_until_an_earlier_reply_is_read_and_a_poll_from_memory_overtakes_it() {
        let mut polls = polls();
        let passed = [1, 2, 3].map(|token| passes(&mut polls, token, PollSource::Disk));
        assert_eq!(passed, [true, true, false]);
        assert!(passes(&mut polls, 4, PollSource::Memory));
        polls.answered(1, 9);
        assert!(polls.next().is_none(), "the reply is not written yet");
        polls.unread_reply_bytes = 0;
        assert!(polls.next().is_some() && passes(&mut polls, 3, PollSource::Disk));
        assert_eq!((polls.delayed, polls.truncated_replies), (1, 1));
    }

    #[test]
    fn without_memory_only_empty_polls_pass_and_the_others_are_refused_in_time() {
        let mut polls = polls();
        let mut out = Vec::new();
        polls.unread_reply_bytes = 30;
        assert!(passes(&mut polls, 1, PollSource::Nothing));
        assert!(!passes(&mut polls, 2, PollSource::Memory));
        (0..WAIT_TICKS).for_each(|_| polls.tick(&mut out));
        assert!(matches!(out[..], [Output::OutOfMemory(2)]) && !polls.is_waiting());
    }
}
