//! Counts the sends and polls that a partition has answered, so that operators can see the
//! throughput and latency of each topic in the metrics.

use biplane_partition_plane::Output as Partition;

use super::pending::{PartitionAndStartTime, Wait};
use super::step::Step;

/// Records the number of messages and the latency of a successful send or poll. `wait` is the
/// request that has waited for `reply` from the partition `group`, starting at the time `since`.
pub(super) fn count_traffic(
    step: &mut Step<'_>,
    wait: &Wait,
    (group, since): PartitionAndStartTime,
    reply: &Partition,
) {
    let sent = match wait {
        Wait::Partition(info, _) => info.message_count,
        _ => 0,
    };
    let streams = step.metadata.state().streams();
    let micros = step.wall_micros.saturating_sub(since);
    // Status 0 is success. A write without messages stores or deletes a consumer offset.
    match (step.traffic.of_partition(streams, group), reply) {
        (Some(it), Partition::Reply { status: 0, .. }) if sent > 0 => it.send.record(sent, micros),
        (Some(it), Partition::PollReply { reply, .. }) if reply.status == 0 => {
            it.poll.record(reply.count, micros);
        }
        _ => {}
    }
}
