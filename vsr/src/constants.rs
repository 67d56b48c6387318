//! Limits that must be the same on every replica of a cluster, the length of a tick, and other
//! fixed values of the protocol.
//!
//! The pipeline limit follows from the wire format: a `DoViewChange` message describes at most 128
//! ops, one of which is the op at the commit point. So at most 127 uncommitted ops may ever exist
//! (chapter 03 section 6.1). The limits that a node may choose for itself are in [`crate::Limits`].

use biplane_wire::{SUFFIX_ENTRIES_MAX, View};

/// The maximum number of replicas in a group.
pub const REPLICA_COUNT_MAX: u8 = 32;
/// The maximum number of uncommitted ops in a group: the entries of a suffix, less the one for the
/// commit point.
pub const PIPELINE_MAX: u64 = SUFFIX_ENTRIES_MAX as u64 - 1;
/// The number of times that the retransmission interval of prepares doubles before it stops
/// growing.
pub const BACKOFF_EXPONENT_MAX: u32 = 4;
/// The longest wait before a failed superblock write is retried, in ticks.
pub(crate) const PERSIST_RETRY_TICKS_MAX: u64 = ticks_from_secs(1);
/// The maximum number of probes whose answers wait for the view to become durable. Further probes
/// are dropped, and their senders repeat them.
pub(crate) const PROBE_ANSWERS_MAX: usize = REPLICA_COUNT_MAX as usize;
/// A reserved view. It is written into a journal entry that is not verified, so that the next boot
/// does not mistake the entry for a part of the log that the superblock's log view names. It is
/// never sent to a peer.
pub(crate) const VIEW_UNVERIFIED: View = View(u32::MAX);
/// The highest view that a replica enters. Frames of a higher view are ignored.
pub(crate) const VIEW_MAX: View = View(u32::MAX - 1);
/// The maximum number of `PrepareOk` frames that a backup keeps to reuse their memory.
pub(crate) const ACKNOWLEDGEMENT_FRAMES_MAX: usize = 64;
/// The longest time for which a replica may lack a committed op and still count as up to date.
pub(crate) const LAG_TICKS_MAX: u64 = ticks_from_secs(5);
/// Length of one tick in milliseconds.
pub const TICK_MILLIS: u64 = 10;
/// Length of one tick in microseconds.
pub const TICK_MICROS: u64 = TICK_MILLIS * 1_000;

/// Converts milliseconds to ticks, for durations that are written in the source.
///
/// # Panics
///
/// If `millis` is not a whole number of ticks. In a constant, that is a compile error.
#[must_use]
pub const fn ticks_from_millis(millis: u64) -> u64 {
    assert!(millis.is_multiple_of(TICK_MILLIS));
    millis / TICK_MILLIS
}

/// Converts seconds to ticks.
#[must_use]
pub const fn ticks_from_secs(secs: u64) -> u64 {
    ticks_from_millis(secs * 1_000)
}

/// The status `TransientNotAccepted`: the request had no effect, and another node may accept it.
pub const CODE_NOT_ACCEPTED: u32 = 58;
/// The status `TransientNotCommitted`: the request may still take effect, so the client must retry
/// with the same request number.
pub const CODE_NOT_COMMITTED: u32 = 57;

const _: () = {
    assert!(PIPELINE_MAX == 127);
    assert!(REPLICA_COUNT_MAX as u32 <= u32::BITS);
    assert!(PERSIST_RETRY_TICKS_MAX * TICK_MILLIS == 1000);
};

/// The number of heartbeats that an idle primary sends at the normal interval before it slows down.
/// A backup that misses the first one still learns of the last commit soon.
pub(crate) const HEARTBEATS_UNTIL_IDLE: u8 = 4;
