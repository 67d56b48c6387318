//! How long frames take at present, so that no timer repeats what is still under way.

use crate::quorum::ReplicaSet;

/// What a host has measured of the links of its cluster. The default is links without delay.
///
/// Only timers follow from it, so safety does not depend on the host being right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delays {
    /// Ticks that a prepare and its acknowledgement may spend in queues and on links.
    pub live: u32,
    /// The same for a request of repair or state transfer and its answer.
    pub catch_up: u32,
    /// Ticks in which the nearest backups would acknowledge a small prepare, if that is known.
    pub nearest_quorum: Option<u32>,
    /// Ticks that one chunk of a state transfer should take, so that its link does not stand idle.
    /// With 0, chunks keep their least size.
    pub chunk: u32,
    /// Peers whose link is taken by one long frame: they are alive, and cannot be heard.
    pub occupied: ReplicaSet,
}
