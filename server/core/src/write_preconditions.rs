//! Carries the preconditions of a conditional HTTP write from the HTTP server to the core, so that
//! a repeated write changes nothing.
//!
//! They travel in the three fields of the request context, which a metadata write does not use
//! otherwise. So the names of those fields say nothing about their content here. A field that is 0
//! means no precondition, which is why the number of partitions is sent plus 1. A deletion of
//! segments has its first offset in place of that number.

pub mod ambiguity;
pub mod members;

use biplane_metadata_plane::Expected;
use biplane_wire::Operation;
use biplane_wire::v12::Context;

/// What must hold for a write to take effect.
#[derive(Debug, Clone, Copy, Default)]
pub struct Preconditions {
    pub expected: Expected,
    /// For a deletion of segments, an offset that the oldest segment must contain. Only a replica
    /// of the partition can check it.
    pub first_offset: Option<u64>,
}

impl Preconditions {
    pub fn to_context(self) -> Context {
        let partitions_count = self.expected.partitions_count.map(u64::from);
        let number = partitions_count.or(self.first_offset);
        Context::new(
            self.expected.created_at.unwrap_or(0),
            number.map_or(0, |number| number.saturating_add(1)),
            self.expected.last_incarnation.unwrap_or(0),
        )
    }

    /// `operation` is the one that the client has sent.
    pub(super) fn of(operation: Operation, context: Context) -> Self {
        let given = |field: u64| (field != 0).then_some(field);
        let mut preconditions = Self::default();
        preconditions.expected.created_at = given(context.incarnation);
        preconditions.expected.last_incarnation = given(context.metadata_op);
        let number = context.owner_generation.checked_sub(1);
        if operation == Operation::DeleteSegments {
            preconditions.first_offset = number;
        } else {
            preconditions.expected.partitions_count = number.map(|count| count as u32);
        }
        preconditions
    }
}
