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
    pub(crate) log: LogState,
}

/// What has become of the replica's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LogState {
    /// The folder's other files decide. If they are from before the conversion, the replica is
    /// amnesic.
    #[default]
    Unknown = 0,
    /// The replica has begun its prepare log.
    Begun = 1,
    /// The replica has missed the marker, and has not run since. So it has acknowledged nothing
    /// above the marker.
    Missed = 2,
}

impl ConversionRecord {
    pub(crate) fn has_log(self) -> bool {
        self.log == LogState::Begun
    }

    pub(crate) fn is_late(self) -> bool {
        self.log == LogState::Missed
    }
}
