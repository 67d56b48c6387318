//! A request that was refused, and is repeated after a higher number of its client has committed.
//!
//! The client table keeps one number for each client, and calls all lower ones applied. The log
//! knows better. Every replica applies such a request like any other, and caches no reply for it.

use biplane_vsr::sessions::Check;
use biplane_wire::{ErrorCode, FrameBuffer, Op, RoutedRequestHeader};

use super::MetadataPlane;
use super::subject::Expected;
use crate::io::{Input, Output};

/// What the log says of a request.
enum Finding {
    Absent,
    Applied,
    /// It is not committed yet, or a checkpoint has taken ops that may be this request.
    Uncertain,
}

impl MetadataPlane {
    /// [`Input::Submit`] for a request that the host knows to be none of the ops up to
    /// `absent_through`. If it is no later op either, it is executed whatever its number.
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
        self.look();
        self.machine.unlogged.remove(&header.client());
        match self.find_after(absent_through, &header) {
            Finding::Absent => self.machine.note_unlogged(&header),
            Finding::Uncertain if self.machine.check(&header) == Check::AlreadyApplied => {
                return self.refuse(token, &header, ErrorCode::TransientNotCommitted, out);
            }
            Finding::Uncertain | Finding::Applied => {}
        }
        self.take_request(token, request, Expected::default(), out);
        if self.conflict.is_none() {
            self.settle(out);
        }
    }

    fn find_after(&self, after: Op, request: &RoutedRequestHeader) -> Finding {
        for op in (after.0.saturating_add(1)..=self.replica.op_head().0)
            .rev()
            .map(Op)
        {
            let Some(prepare) = self.replica.log().header(op) else {
                return Finding::Uncertain;
            };
            if prepare.client() == request.client() && prepare.request() == request.request() {
                return match op <= self.replica.commit_min() {
                    true => Finding::Applied,
                    false => Finding::Uncertain,
                };
            }
        }
        Finding::Absent
    }
}
