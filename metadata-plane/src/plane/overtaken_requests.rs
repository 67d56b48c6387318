//! Executes the retry of a refused request after a higher request number of the same client has
//! committed. Such a request is called *overtaken*.
//!
//! The client table stores only the highest number of each client, and reports all lower ones as
//! applied. So the primary searches the log to see whether the request was really executed. Every
//! replica applies an overtaken request like any other, but caches no reply for it.

use biplane_vsr::sessions::Check;
use biplane_wire::{ErrorCode, FrameBuffer, Op, RoutedRequestHeader};

use super::MetadataPlane;
use super::preconditions::Expected;
use crate::io::{Input, Output};

/// The result of searching the log for a request.
enum LogSearchResult {
    Absent,
    Applied,
    /// The request is in the log and not applied yet, or a checkpoint has removed ops that may
    /// include it.
    Uncertain,
}

impl MetadataPlane {
    /// Submits a request like [`Input::Submit`], when the host knows that no op up to
    /// `absent_through` contains it. If no later op does either, the request is executed even
    /// though a higher request number of its client has committed.
    pub fn submit_overtaken(
        &mut self,
        absent_through: Op,
        token: u64,
        request: FrameBuffer,
        out: &mut Vec<Output>,
    ) {
        let header = *request.header::<RoutedRequestHeader>();
        if self.halted || !self.replica.is_caught_up_primary() || self.is_cut_off() {
            return self.step(Input::Submit { token, request }, out);
        }
        // Give the state machine the replica's current status, and forget any earlier request of
        // this client that it was told to treat as new.
        self.refresh_machine_status();
        self.state_machine
            .requests_not_in_log
            .remove(&header.client());
        match self.find_after(absent_through, &header) {
            LogSearchResult::Absent => self.state_machine.record_not_in_log(&header),
            // The table would answer "already applied", which may be false.
            LogSearchResult::Uncertain
                if self.state_machine.check(&header) == Check::AlreadyApplied =>
            {
                return self.refuse(token, &header, ErrorCode::TransientNotCommitted, out);
            }
            LogSearchResult::Uncertain | LogSearchResult::Applied => {}
        }
        self.route_request(token, request, Expected::default(), out);
        if self.conflict.is_none() {
            self.settle(out);
        }
    }

    /// Searches the ops above `after` for the request, newest first.
    fn find_after(&self, after: Op, request: &RoutedRequestHeader) -> LogSearchResult {
        for op in (after.0.saturating_add(1)..=self.replica.op_head().0)
            .rev()
            .map(Op)
        {
            let Some(prepare) = self.replica.log().header(op) else {
                return LogSearchResult::Uncertain;
            };
            if prepare.client() == request.client() && prepare.request() == request.request() {
                return if op <= self.replica.commit_min() {
                    LogSearchResult::Applied
                } else {
                    LogSearchResult::Uncertain
                };
            }
        }
        LogSearchResult::Absent
    }
}
