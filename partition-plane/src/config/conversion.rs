//! What a replica knows of its conversion to `persisted`. `format/conversion.rs` encodes it.

use biplane_wire::{Op, PrepareHeader};

/// Identifies a switch marker. The default stands for an unknown one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SwitchId {
    pub(crate) op: Op,
    /// The low half of the prepare's identity.
    pub(crate) identity: u64,
}

impl SwitchId {
    pub(crate) fn of(header: &PrepareHeader) -> Self {
        Self {
            op: header.op(),
            identity: header.frame.checksum().0 as u64,
        }
    }
}

/// The content of the file `durability`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConversionRecord {
    /// The marker at which the partition was converted.
    pub(crate) switch: SwitchId,
    /// Whether the replica had that marker, and has begun its prepare log with it. Otherwise its
    /// peers had to refill it.
    pub(crate) has_log: bool,
}
