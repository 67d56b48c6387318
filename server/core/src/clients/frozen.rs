//! Refuses client writes, and reads of messages and offsets, during `biplane freeze`. Early in a
//! freeze it delays the refusals of 0.11 retries, so that these clients keep trying for their full
//! 30 s.
//!
//! Logins, pings and metadata reads are still served: a 0.11 client whose login is refused for 30 s
//! never logs in again by itself.

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::v12::code;
use biplane_wire::{ClientCode, ErrorCode};

use super::session::{Protocol, RequestInfo, Sessions};
use super::step::Step;
use super::work_requests;
use crate::invariants::{Leak, first_leak};
use crate::io::Output;

/// How long a 0.11 client tries each node. It allows a request 30 s, but gives up earlier once it
/// has tried every node.
const ATTEMPT_TICKS: u64 = ticks_from_secs(2);
/// A node delays a refusal until the client's remaining attempts, one at each node, would end this
/// long after the freeze began.
const DELAY_WINDOW_TICKS: u64 = ticks_from_secs(28);

#[derive(Default)]
pub(super) struct FreezeRefusals {
    /// The tick at which the freeze began to refuse requests.
    closed_at: Option<u64>,
    /// The requests whose refusal is delayed.
    delayed: Vec<RequestInfo>,
}

impl FreezeRefusals {
    /// Refuses a request with `TransientNotAccepted`, at once or after a delay.
    pub(super) fn refuse(&mut self, step: &mut Step<'_>, mut info: RequestInfo) {
        let session = step.sessions.get_mut(info.connection);
        let is_repeated =
            session.is_some_and(|session| session.repeats_frozen_request(&info.header));
        if !(is_repeated && info.protocol == Protocol::V11 && self.delays_refusals(step)) {
            return step.refuse(&info, ErrorCode::TransientNotAccepted);
        }
        // The frame is not kept, so `Release` tells the driver that its memory is free now.
        let size = std::mem::take(&mut info.size);
        step.out.push(Output::Release(info.connection, size));
        self.delayed.push(info);
    }

    /// Whether refusals are delayed now. That is not needed for a single node or behind a shared
    /// address: a client that knows only one address retries there for its full 30 s.
    fn delays_refusals(&self, step: &Step<'_>) -> bool {
        let nodes = u64::from(step.policy.identity.replica_count());
        // The time that the client needs to try every node, and this one once more.
        let round = (nodes + 1) * ATTEMPT_TICKS;
        let is_early = |closed_at| step.tick + round < closed_at + DELAY_WINDOW_TICKS;
        nodes > 1
            && step.policy.shared_address.is_none()
            && !step.sessions.is_draining()
            && self.closed_at.is_some_and(is_early)
    }

    /// Sends the delayed refusals once the delay is over. The clients then try this node once more.
    pub(super) fn send_delayed(&mut self, step: &mut Step<'_>) {
        let closed_at = self.closed_at.unwrap_or(step.tick);
        self.closed_at = step.admission().is_frozen().then_some(closed_at);
        if !self.delays_refusals(step) {
            for info in std::mem::take(&mut self.delayed) {
                step.refuse(&info, ErrorCode::TransientNotAccepted);
            }
        }
    }

    /// Returns the requests that are kept here.
    pub(super) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.delayed.iter()
    }

    pub(super) fn check_invariants(&self, sessions: &Sessions, now: u64) {
        let is_early = self
            .closed_at
            .is_some_and(|tick| now < tick + DELAY_WINDOW_TICKS);
        for info in &self.delayed {
            assert!(is_early, "a refusal is delayed only early in a freeze");
            assert!(!sessions.is_draining(), "a drain delays no refusal");
            assert_eq!(info.size, 0, "a delayed refusal holds no memory");
        }
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("a delayed refusal", self.delayed.len())])
    }
}

/// Whether a command that is not replicated reads messages or a stored offset.
pub(super) fn reads_partition(info: &RequestInfo) -> bool {
    use ClientCode::{GetConsumerOffset, PollMessages, PollMessagesOnPrimary};
    match info.header.code() {
        code::POLL_DEFERRED | code::FETCH => info.protocol != Protocol::V11,
        work_requests::CODE => info.protocol == Protocol::Http,
        other => matches!(
            ClientCode::from_u32(other),
            Some(PollMessages | PollMessagesOnPrimary | GetConsumerOffset)
        ),
    }
}
