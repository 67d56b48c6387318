//! The public wrappers in which a query of `biplane backup`, the tool that copies a running
//! cluster's data, enters the core and its answer leaves it. A query asks for the metadata, a
//! survey, or batches. The wrappers keep the query and reply types private to the crate.

use biplane_wire::ErrorCode;

use super::Account;
use crate::shard::export::{Query, Reply};

/// A query of `biplane backup`, and the user who asks.
#[derive(Debug)]
pub struct Export {
    pub account: Account,
    pub query: Query,
}

/// The answer to an [`Export`], or the error that refuses it.
#[derive(Debug)]
pub struct Exported(pub Result<Reply, ErrorCode>);
