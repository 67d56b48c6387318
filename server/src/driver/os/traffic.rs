//! The byte counters of a connection, by which stalls and load are measured.

use std::sync::atomic::AtomicU64;

/// Bytes that a connection has moved; its transport counts them.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) read: AtomicU64,
    pub(crate) written: AtomicU64,
}
