//! Decides whether the partitions of a restored folder skip offsets. A running consumer drops
//! offsets that it has seen, so those of lost messages must not go to new ones.
//!
//! All nodes must decide alike. The ends of the partitions are part of the folder's origin, so
//! nodes that have decided differently refuse each other.

use super::RestoreArgs;
use crate::tools::source::{Finding, Origin, Severity, Source};

/// The limit of `--jumps`. A checkpoint of `topic copy` has room for twice as many.
pub(super) const JUMPS_MAX: i64 = 64;

/// What a finish does with the offsets.
#[derive(Clone, Copy)]
pub(super) struct Jumps {
    /// How often each partition jumps.
    pub(super) count: u8,
    /// Whether the source has every offset that its cluster has assigned.
    pub(super) is_lossless: bool,
}

impl Jumps {
    /// `left_out` is the damage that the operator has accepted.
    pub(super) fn of(source: &Source<'_>, left_out: &[Finding], args: &RestoreArgs) -> Self {
        let has_all = match source.origin {
            // Only some nodes may know that the freeze was undone, but all get the same flags.
            Origin::Backup { .. } => source.is_final() && !args.accept_loss,
            Origin::Node { is_final, .. } => is_final,
        };
        let is_lossless = has_all && left_out.iter().all(|it| it.severity != Severity::Tail);
        Self {
            count: args.jumps.unwrap_or((!is_lossless).into()),
            is_lossless,
        }
    }
}
