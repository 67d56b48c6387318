//! A query of `biplane backup` as an input, and its answer as an output.

use biplane_wire::ErrorCode;

use super::Account;
use crate::core::shard::export::{Query, Reply};

/// A query of `biplane backup`, and the user who asks.
#[derive(Debug)]
pub struct Export {
    pub(crate) account: Account,
    pub(crate) query: Query,
}

/// Answers an [`Export`].
#[derive(Debug)]
pub struct Exported(pub(crate) Result<Reply, ErrorCode>);
