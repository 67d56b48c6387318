//! Keeps the incarnations of a partition apart.

pub(super) mod barriers;
pub(super) mod view_floor;
