//! The settings that all nodes must share.

pub(super) mod comparison;
pub(super) mod keys;
pub(super) mod root_reset;
pub(super) mod root_user;
