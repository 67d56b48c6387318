//! Test helpers that build a bare [`Partition`] and requests for it, so that unit tests can drive
//! one state machine without a whole group.

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskReply, DiskRequest, DiskVerb};
use biplane_vsr as vsr;
use biplane_wire::{
    ClientId, ClusterId, Command, FrameBuffer, GroupId, HEADER_SIZE, Operation, PrepareHeader,
    ReplicaId, RequestNumber, RoutedRequestHeader, View,
};

use super::commit::Applied;
use super::partition::Partition;
use super::state::LogState;
use crate::config::limits::{Limits, TopicOptions};
use crate::config::options::RecoveryOptions;
use crate::config::spec::{Config, GroupSpec};
use crate::format::segments::Segment;
use crate::format::testing::{PARTITION, producer_batch};
use crate::node::context::Context;
use crate::node::disk::queues::Queues;
use crate::node::io::Output;

/// Returns replica 0 of a new, empty partition, which it leads.
pub(crate) fn partition(replica_count: u8) -> (Partition, Context) {
    let config = Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count,
        limits: Limits::tiny(),
        timers: vsr::Timers::tiny(),
        view_probe_attempts_max: 3,
        seed: 1,
    };
    let options = RecoveryOptions {
        offset_lease: 0,
        scrub_bytes_per_second: 0,
        ..RecoveryOptions::default()
    };
    let cx = Context::new(config, options);
    let spec = GroupSpec {
        group: GroupId::partition(1, 2, PARTITION.partition).unwrap(),
        created_revision: 7,
        created_view: View(0),
        // The partition is being created right now, so it cannot have run elsewhere.
        is_new: true,
        options: TopicOptions::default(),
        purge_generation: 0,
        deleted_up_to: 0,
        conversion: crate::config::spec::ConversionStage::NotWanted,
        converted: None,
    };
    let boot = vsr::Boot::empty(match replica_count {
        1 => vsr::Start::Single,
        _ => vsr::Start::Fresh { view: View(0) },
    });
    // The state in memory has capacity for 4 clients in its deduplication table, and for 2 consumer
    // offsets.
    let data = (LogState::new(4, 2), vec![Segment::empty(0)]);
    // The replica gets the disk queues of the first group that a node opens, and `true` makes it a
    // member.
    let part = Partition::open(spec, Queues::of_slot(1), (boot, true), data, &cx);
    (part.unwrap(), cx)
}

/// Takes the disk requests out of the outputs and answers them: with success, or with `error`.
pub(crate) fn complete(cx: &mut Context, error: Option<DiskErrorKind>) -> Vec<DiskCompletion> {
    let answer = |output| {
        let Output::Disk(DiskRequest { queue, token, op }) = output else {
            return None;
        };
        let verb = DiskVerb::Write;
        let path = op.path().clone();
        let result = error.map_or(Ok(DiskReply::Done), |kind| {
            Err(DiskError { verb, path, kind })
        });
        Some(DiskCompletion {
            queue,
            token,
            result,
        })
    };
    cx.out.drain(..).filter_map(answer).collect()
}

/// Returns a `SendMessages` whose body is only a batch of one message, without the stream, the
/// topic and the choice of partition that a client puts in front.
pub(crate) fn batch_request(number: u64) -> FrameBuffer {
    let mut batch = producer_batch(&[0], 1);
    batch[..4].copy_from_slice(&PARTITION.partition.to_le_bytes());
    // This recomputes the batch checksum, and leaves the base offset and timestamp at 0.
    crate::format::batch::stamp(&mut batch, 0, 0);
    request(Operation::SendMessages, number, &batch)
}

/// Applies the next committed op.
pub(crate) fn apply_next(part: &mut Partition, cx: &mut Context) -> (PrepareHeader, Applied) {
    let prepare = part.replica.next_committed().unwrap().clone();
    let header = *prepare.header::<PrepareHeader>();
    (header, part.apply(&header, prepare, cx))
}

/// Builds a request of one fixed client.
pub(crate) fn request(operation: Operation, number: u64, body: &[u8]) -> FrameBuffer {
    let mut header = RoutedRequestHeader::new(Command::Request);
    header
        .frame
        .set_size(u32::try_from(HEADER_SIZE + body.len()).unwrap());
    header.set_client(ClientId(0x77));
    header.set_request(RequestNumber(number));
    header.set_session(1);
    header.set_user_id(1);
    header.set_operation(operation);
    FrameBuffer::from_parts(&header, body)
}

/// Commits one message on a node without peers, and returns the size of its batch.
pub(crate) fn commit_batch(part: &mut Partition, cx: &mut Context) -> u64 {
    let state = &mut part.state;
    let out = &mut cx.scratch.vsr;
    let _ = part.replica.admit(batch_request(1), 1, 1, state, out);
    apply_next(part, cx).1.new_bytes
}
