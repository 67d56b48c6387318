//! The primary's step of preflight: turns a submitted body into the replicated one. It adds the
//! numbers and first view of new partitions, and the defaults of topic options, so that all
//! replicas use the same values. It checks every other body once more, after the node that received
//! it from the client.

use std::borrow::Cow;

use biplane_wire::request::{
    Assignment, Assignments, CreatePartitionsWithAssignments, CreateTopic,
    CreateTopicWithAssignments, MetadataBody, PartitionsRequest,
};
use biplane_wire::{Codec, EvictionReason, Operation, Options, View};

use super::check_partition_count;
use super::created_view::CreatedViews;
use crate::options::{
    ACCESS_GENERATION_KEY, Durability, SEGMENT_BYTES_MIN, canonical_blocks, check_create,
    check_update, resolve_durability,
};
use crate::state::decode_prepared;
use crate::state::streams::Streams;

/// Allocates the `consensus_group_id` of new partitions, and the view in which they start. That id
/// is a serial number which the protocol requires; frames are not routed by it.
///
/// Every replica raises the counter to the numbers in the prepares that it appends, so that a new
/// primary never allocates a number twice (chapter 05, section 4.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupNumbers {
    highest: u64,
    /// Chooses the view in which new groups start. It tracks the view floor, and whether a
    /// partition was ever deleted, since a new one may then reuse its id.
    pub views: CreatedViews,
}

impl GroupNumbers {
    /// Starts above `highest`.
    pub fn above(highest: u64) -> Self {
        Self {
            highest,
            views: CreatedViews::default(),
        }
    }

    /// Records a number that is in use.
    pub fn raise(&mut self, used: u64) {
        self.highest = self.highest.max(used);
    }

    /// Records the numbers and views in a state that came from a snapshot. Assumes that partitions
    /// were deleted before it, unless its topology never changed.
    pub(crate) fn note_state(&mut self, streams: &Streams) {
        self.raise(streams.consensus_group_id_max());
        self.views.note_reached(streams.created_view_max());
        if streams.revision() > 0 {
            self.views.note_deletion();
        }
    }

    /// Records the partitions that a prepare creates or deletes.
    pub fn raise_from(&mut self, operation: Operation, body: &[u8]) {
        if matches!(
            operation,
            Operation::DeleteStream | Operation::DeleteTopic | Operation::DeletePartitions
        ) {
            return self.views.note_deletion();
        }
        let body = MetadataBody::decode(operation, body);
        let assignments = match &body {
            Ok(MetadataBody::CreateTopicWithAssignments(body)) => &body.assignments,
            Ok(MetadataBody::CreatePartitionsWithAssignments(body)) => &body.assignments,
            _ => return,
        };
        for assignment in assignments.entries {
            self.raise(assignment.consensus_group_id());
        }
        self.views.note_reached(assignments.created_view);
    }

    /// Allocates the numbers of `count` new partitions.
    fn assign(&mut self, count: u32) -> Vec<Assignment> {
        (0..count)
            .map(|partition| {
                self.highest = self.highest.wrapping_add(1);
                Assignment::new(partition, self.highest)
            })
            .collect()
    }
}

/// Turns a submitted request into operation and body of the prepare, on the primary. A new topic
/// becomes `persisted` unless it has the option `accept_loss_on_crash`.
///
/// # Errors
///
/// The reason with which to evict the client: `InvalidRequestOperation` for an operation that
/// clients may not submit, and `InvalidRequestBody` for a body that fails a check.
pub fn prepare_body<'a>(
    operation: Operation,
    body: &'a [u8],
    view: View,
    numbers: &mut GroupNumbers,
) -> Result<(Operation, Cow<'a, [u8]>), EvictionReason> {
    prepare_body_with(Durability::Persisted, operation, body, view, numbers)
}

/// Like [`prepare_body`], for a host whose new topics have `default_durability`. With `Replicated`,
/// a topic has the durability in its request, as in Apache Iggy.
///
/// # Errors
///
/// As [`prepare_body`].
pub fn prepare_body_with<'a>(
    default_durability: Durability,
    operation: Operation,
    body: &'a [u8],
    view: View,
    numbers: &mut GroupNumbers,
) -> Result<(Operation, Cow<'a, [u8]>), EvictionReason> {
    let invalid = EvictionReason::InvalidRequestBody;
    match operation {
        Operation::CreateTopic => {
            let request = CreateTopic::decode(body).map_err(|_| invalid)?;
            let mut settings =
                check_create(&request.options, request.partitions, SEGMENT_BYTES_MIN)
                    .map_err(|_| invalid)?;
            resolve_durability(&mut settings, &request.options, default_durability);
            let (explicit, derived) = canonical_blocks(&settings, &request.options);
            let entries = numbers.assign(request.partitions);
            let body = CreateTopicWithAssignments {
                request: CreateTopic {
                    options: block(&explicit),
                    ..request
                },
                derived: block(&derived),
                assignments: Assignments {
                    entries: &entries,
                    created_view: numbers.views.choose(view),
                },
            }
            .encode();
            Ok((Operation::CreateTopicWithAssignments, Cow::Owned(body)))
        }
        Operation::CreatePartitions => {
            let request = PartitionsRequest::decode(body).map_err(|_| invalid)?;
            check_partition_count(&request).map_err(|_| invalid)?;
            let entries = numbers.assign(request.count);
            let assignments = Assignments {
                entries: &entries,
                created_view: numbers.views.choose(view),
            };
            let body = CreatePartitionsWithAssignments {
                request,
                assignments,
            }
            .encode();
            Ok((Operation::CreatePartitionsWithAssignments, Cow::Owned(body)))
        }
        // This is the only operation made by servers that a host may submit.
        Operation::TruncatePartition => decodable(operation, body),
        _ if operation.is_metadata() && !operation.is_internal() => decodable(operation, body),
        _ => Err(EvictionReason::InvalidRequestOperation),
    }
}

/// Parses a TLV block of options that this server has encoded itself.
fn block(bytes: &[u8]) -> Options<'_> {
    Options::parse(bytes).expect("canonical options form a block")
}

/// Returns the body unchanged if replicas can decode it when they apply the op, and its options and
/// counts are valid.
fn decodable(
    operation: Operation,
    body: &[u8],
) -> Result<(Operation, Cow<'_, [u8]>), EvictionReason> {
    let decoded =
        decode_prepared(operation, body).map_err(|_| EvictionReason::InvalidRequestBody)?;
    let allowed = match &decoded {
        MetadataBody::CreateStream(body) => body.options.is_empty(),
        MetadataBody::UpdateStream(body) => body.options.is_empty(),
        MetadataBody::CreateUser(body) => body.options.is_empty(),
        // Only a host sets this option: `rewrite` refuses every option in a client's request.
        MetadataBody::UpdateUser(body) => body
            .options
            .iter()
            .all(|(key, _)| key == ACCESS_GENERATION_KEY),
        // The client's node has checked the topic's size limit against its segment size. A segment
        // size of 0 skips that check, because the state here may differ.
        MetadataBody::UpdateTopic(body) => check_update(&body.options, 0).is_ok(),
        MetadataBody::DeletePartitions(body) => check_partition_count(body).is_ok(),
        _ => true,
    };
    if allowed {
        Ok((operation, Cow::Borrowed(body)))
    } else {
        Err(EvictionReason::InvalidRequestBody)
    }
}
