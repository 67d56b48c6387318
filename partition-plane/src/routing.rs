//! Requests of clients on the way to their group: served, parked until it can, or refused.

use biplane_wire::{FrameBuffer, GroupId};

use crate::consumer_offsets::ConsumerKey;
use crate::io::{OffsetReply, Output, Outputs, PollQuery, PollReply};
use crate::parking::{Parked, refuse_without_group};
use crate::plane::PartitionPlane;
use crate::reconcile::Slot;
use crate::status;

impl PartitionPlane {
    pub(crate) fn submit(
        &mut self,
        token: u64,
        group: GroupId,
        request: FrameBuffer,
        out: &mut Outputs,
    ) {
        match self.slots.get(&group) {
            Some(Slot::Running(running)) => {
                let lacks_files = !running.home().has_files() && running.replica().is_primary();
                if lacks_files || running.looks_first() {
                    self.park_request(token, group, request, out);
                    self.visit(group, out, |group, context| {
                        group.make_files(context);
                        group.look_now(context);
                    });
                    return;
                }
                self.visit(group, out, |group, context| {
                    group.submit(token, request, context)
                });
            }
            Some(Slot::Refused { .. }) => refuse_without_group(token, &request, out),
            _ => {
                self.park_request(token, group, request, out);
            }
        }
    }

    fn park_request(
        &mut self,
        token: u64,
        group: GroupId,
        request: FrameBuffer,
        out: &mut Outputs,
    ) {
        let parked = Parked::Request {
            token,
            request,
            passes: 0,
        };
        let refused = self.parking.park(group, parked, &self.node.limits);
        if let Err(Parked::Request { token, request, .. }) = refused {
            refuse_without_group(token, &request, out);
        }
    }

    pub(crate) fn poll(&mut self, token: u64, group: GroupId, query: PollQuery, out: &mut Outputs) {
        match self.slots.get_mut(&group) {
            Some(Slot::Opening(opening)) => return opening.polls.push((token, query)),
            Some(Slot::Reading(it)) if !it.is_closed => return it.polls.push((token, query)),
            _ => {}
        }
        if self.visit(group, out, |group, context| {
            group.poll(token, query, context)
        }) {
            return;
        }
        let partition = group.unpack().map_or(u32::MAX, |key| key.partition);
        // A partition that is here and does not run may have messages.
        let reply = match query.primary_only || self.slots.contains_key(&group) {
            true => PollReply::refused(status::NOT_ACCEPTED),
            false => PollReply::empty(partition, 0),
        };
        out.push(Output::PollReply { token, reply });
    }

    pub(crate) fn get_offset(
        &mut self,
        token: u64,
        group: GroupId,
        key: ConsumerKey,
        out: &mut Outputs,
    ) {
        let reply = match self.slots.get(&group) {
            Some(Slot::Running(running)) => running.get_offset(key),
            slot => OffsetReply {
                status: slot.map_or(0, |_| status::NOT_ACCEPTED),
                body: None,
            },
        };
        out.push(Output::OffsetReply { token, reply });
    }
}
