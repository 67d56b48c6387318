//! Carries the preconditions of a conditional HTTP write from the HTTP server to the core, so that
//! a repeated write changes nothing.
//!
//! `Expected` has the preconditions: the creation time of the stream, topic or user that the write
//! names, a topic's number of partitions, and the incarnation of its last partition. That
//! incarnation is a number that changes when the partition is created again or purged.
//!
//! They travel in the three fields of the request context, which a metadata write does not use
//! otherwise. So the names of those fields say nothing about their content here. A field that is 0
//! means no precondition, which is why the number of partitions is sent plus 1.

use biplane_metadata_plane::Expected;
use biplane_wire::v12::Context;

pub(crate) fn to_context(expected: Expected) -> Context {
    Context::new(
        expected.created_at.unwrap_or(0),
        expected
            .partitions_count
            .map_or(0, |count| u64::from(count) + 1),
        expected.last_incarnation.unwrap_or(0),
    )
}

pub(super) fn of_context(context: Context) -> Expected {
    let given = |field: u64| (field != 0).then_some(field);
    let mut expected = Expected::default();
    expected.created_at = given(context.incarnation);
    expected.partitions_count = given(context.owner_generation).map(|count| (count - 1) as u32);
    expected.last_incarnation = given(context.metadata_op);
    expected
}
