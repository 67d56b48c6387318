//! Turns a partition's answer into the reply to the request that has waited for it.

use biplane_partition_plane::Output as Partition;
use biplane_partition_plane::status::BEFORE_HORIZON;
use biplane_wire::{ErrorCode, GroupId, Operation};

use super::admission::Admission;
use super::leases::Leases;
use super::session::RequestInfo;
use super::step::Step;
use super::waiting_reads::WaitingReads;
use super::workers::Workers;
use super::{offsets, polls, session_links};

// Every send passes here, and there is one caller.
#[inline]
pub(super) fn on_reply(
    step: &mut Step<'_>,
    (reads, workers, leases): (&mut WaitingReads, &mut Workers, &mut Leases),
    info: &RequestInfo,
    (group, token): (GroupId, u64),
    output: Partition,
) {
    match output {
        Partition::Reply {
            status: BEFORE_HORIZON,
            ..
        } => {
            // The send may be a retry from before the horizon, when the replica last forgot
            // a receipt. A new connection proves that later sends are new.
            session_links::force_reconnect(step, reads, info.connection);
            step.refuse(info, ErrorCode::TransientNotAccepted);
        }
        Partition::Reply { status: 0, .. } if step.admission() == Admission::Sealed => {
            // A copy of the frozen cluster may lack this write, so it is not confirmed.
            step.refuse(info, ErrorCode::TransientNotCommitted);
        }
        Partition::Reply {
            message, status, ..
        } => {
            step.pass_on(info, message, status == 0);
            if info.header.operation() == Operation::StoreConsumerOffset {
                workers.on_stored(step, leases, group, token, status);
            }
        }
        Partition::PollReply { reply, .. } if workers.is_polling(token) => {
            workers.on_polled(step, leases, token, Some(reply));
        }
        Partition::PollReply { reply, .. } => polls::on_polled(step, info, group, reply),
        Partition::OffsetReply { reply, .. } => offsets::on_offset(step, info, &reply),
        _ => {}
    }
}
