//! Sends error replies to writes, and describes this replica in the header of any reply.

use biplane_wire::RoutedRequestHeader;

use crate::clients::confirmations::PendingReply;
use crate::format::reply::{self, ReplyingReplica};
use crate::format::status;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::io::Output;

/// Returns the fields of a reply's header that describe this replica.
pub(super) fn replica_fields(part: &Partition, cx: &Context) -> ReplyingReplica {
    ReplyingReplica {
        cluster: cx.identity.cluster,
        view: part.replica.view(),
        replica: cx.identity.replica,
        commit_max: part.replica.commit_max(),
    }
}

/// Replies `NOT_COMMITTED` to requests whose ops are committed but may not survive a crash.
pub(super) fn reject_as_uncertain(
    answers: impl IntoIterator<Item = PendingReply>,
    part: &Partition,
    cx: &mut Context,
) {
    for PendingReply { token, request, .. } in answers {
        reject(token, &request, status::NOT_COMMITTED, part, cx);
    }
}

/// Sends an error reply. After a `NOT_ACCEPTED`, writes that must follow this one are refused too.
pub(crate) fn reject(
    token: u64,
    header: &RoutedRequestHeader,
    status: u32,
    part: &Partition,
    cx: &mut Context,
) {
    if status == status::NOT_ACCEPTED {
        cx.refused_writes.record(token);
    }
    let message = reply::refused(header, &replica_fields(part, cx), status);
    cx.out.push(Output::reply(token, status, message));
}
