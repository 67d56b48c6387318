//! Carries the preconditions of a conditional HTTP write from the listener to the core. They are
//! the creation time of the object, a topic's number of partitions, and the incarnation of its last
//! partition.
//!
//! They are encoded in the three context fields of the request header, whatever those fields are
//! named, since a metadata write does not use them otherwise. A field that is 0 means no
//! precondition.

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
