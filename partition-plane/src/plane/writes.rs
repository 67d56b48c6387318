//! Lets a host manage the client writes that wait in the plane.
//!
//! A host may let a write [wait](Terms::wait_ticks) in a queue. To keep a connection's order, it
//! may also make a write [follow](Terms::follows) an earlier one, so that it is admitted only if
//! that one is. Such a host must learn when waiting is pointless, and must report its own refusals
//! and closed connections.

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::parking::Parked;
use super::slots::Slot;
use crate::clients::write_queues::WriteKind;
use crate::node::io::Outputs;
use crate::node::requests::preconditions::Terms;

impl PartitionPlane {
    /// Whether a send to this group should not wait at this node, for example because another node
    /// leads.
    pub fn turns_sends_away(&self, group: GroupId) -> bool {
        match self.slots.get(&group) {
            Some(Slot::Running(running)) => {
                // The group refuses requests now, or does not expect to have capacity for sends
                // again.
                running.refusal(&Terms::default(), &self.cx).is_some()
                    || !running.expects_capacity(WriteKind::Sends, &self.cx)
            }
            slot => matches!(slot, Some(Slot::Refused(_))),
        }
    }

    /// Records that the host itself has refused the write with this token, so that the plane
    /// refuses the writes that follow it.
    pub fn note_refused(&mut self, token: u64) {
        self.cx.refused_writes.record(token);
    }

    /// Withdraws the writes of a client that has disconnected, because the host no longer bounds
    /// their memory. They are refused, unless they are already admitted, or their group is still
    /// opening and they fit the limits on parked requests.
    pub fn withdraw(&mut self, group: GroupId, tokens: &[u64], out: &mut Outputs) {
        let is_selected = |token| tokens.contains(&token);
        self.with_outputs(out, |plane| {
            for parked in plane.parking.take(group) {
                match parked {
                    Parked::Request(mut request, deadline) if is_selected(request.token) => {
                        // A request that may wait is exempt from the parking limits, so it is
                        // parked again as one that may not.
                        request.terms.wait_ticks = 0;
                        let parked = Parked::Request(request, deadline);
                        if let Err(surplus) = plane.parking.park(group, parked, &plane.cx.limits) {
                            surplus.refuse(&mut plane.cx.out);
                        }
                    }
                    other => plane.parking.put_back(group, [other]),
                }
            }
            plane.call_group(group, |running, cx| {
                running.refuse_queued_writes(is_selected, cx)
            });
        });
    }
}
