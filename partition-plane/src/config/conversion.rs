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
    /// Whether the replica has begun its prepare log. One that has missed the marker does so when
    /// it next opens.
    pub(crate) has_log: bool,
}

impl ConversionRecord {
    /// Whether the replica has missed the marker, and has not run since. So it has acknowledged
    /// nothing above the marker.
    pub(crate) fn is_late(self) -> bool {
        !self.has_log && self.switch != SwitchId::default()
    }
}
