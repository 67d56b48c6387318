//! What a host needs whose writes [wait](Terms::wait_ticks) or [follow](Terms::follows) each other.

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::parking::Parked;
use super::slots::Slot;
use crate::clients::lines::Line;
use crate::node::io::Outputs;
use crate::node::terms::Terms;

impl PartitionPlane {
    /// Whether a send to this group should not wait at this node, for example because another node
    /// leads.
    pub fn turns_sends_away(&self, group: GroupId) -> bool {
        match self.slots.get(&group) {
            Some(Slot::Running(running)) => {
                running.refusal(&Terms::default(), &self.cx).is_some()
                    || !running.expects_room(Line::Sends, &self.cx)
            }
            slot => matches!(slot, Some(Slot::Refused(_))),
        }
    }

    /// The host itself has refused this write, so the plane refuses those that follow it.
    pub fn note_refused(&mut self, token: u64) {
        self.cx.refused.note(token);
    }

    /// The client of these writes is gone, so the host bounds their memory no more. They are
    /// refused unless they are admitted, or fit the limits for a group that opens.
    pub fn withdraw(&mut self, group: GroupId, tokens: &[u64], out: &mut Outputs) {
        let is_meant = |token| tokens.contains(&token);
        self.act(out, |plane| {
            for parked in plane.parking.take(group) {
                match parked {
                    Parked::Request(mut request, deadline) if is_meant(request.token) => {
                        request.terms.wait_ticks = 0;
                        let parked = Parked::Request(request, deadline);
                        if let Err(surplus) = plane.parking.park(group, parked, &plane.cx.limits) {
                            surplus.refuse(&mut plane.cx.out);
                        }
                    }
                    other => plane.parking.put_back(group, [other]),
                }
            }
            plane.visit(group, |running, cx| running.withdraw(is_meant, cx));
        });
    }
}
