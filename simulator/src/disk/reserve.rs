//! Stands for `reserve.space`: space that a node releases when its disk is full, so that it can
//! still record views, metadata and deletions.

use biplane_journal::DiskOp;
use biplane_server_core::disk::reserve_floor;

/// What a real node reserves on a file system of 100 MiB.
const RESERVE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reserve {
    /// The disk belongs to no server.
    Absent,
    /// Releasing it will give the node so many bytes.
    Kept(u64),
    /// So many bytes are left, of which messages may take only a part.
    Released(u64),
    /// The node is stopping, so messages may take all of these bytes.
    Waived(u64),
}

impl Reserve {
    pub(crate) const WHOLE: Self = Self::Kept(RESERVE_BYTES);

    pub(crate) fn is_released(self) -> bool {
        matches!(self, Self::Released(_) | Self::Waived(_))
    }

    /// A write has failed for lack of free space, or a boot has found the disk full.
    pub(super) fn release(&mut self) {
        if let Self::Kept(bytes) = *self {
            *self = Self::Released(bytes);
        }
    }

    pub(crate) fn set_waived(&mut self, is_waived: bool) {
        if let Self::Released(left) | Self::Waived(left) = *self {
            *self = if is_waived {
                Self::Waived(left)
            } else {
                Self::Released(left)
            };
        }
    }

    /// Another program takes the space as soon as the node releases it.
    pub(crate) fn exhaust(&mut self) {
        if let Self::Kept(left) | Self::Released(left) | Self::Waived(left) = self {
            *left = 0;
        }
    }

    /// The disk has free space again.
    pub(super) fn renew(&mut self) {
        if *self != Self::Absent {
            *self = Self::WHOLE;
        }
    }

    /// Whether the driver fails a request that needs so many bytes without asking the disk.
    pub(super) fn refuses(self, op: &DiskOp, bytes: u64) -> bool {
        let Self::Released(left) = self else {
            return false;
        };
        let floor = match op {
            DiskOp::Write { path, .. } => reserve_floor(path, false, RESERVE_BYTES),
            DiskOp::Replace { path, .. } => reserve_floor(path, true, RESERVE_BYTES),
            _ => 0,
        };
        bytes > 0 && floor > 0 && left < floor + bytes
    }

    /// Whether so many bytes fit. They count if they do.
    pub(super) fn take(&mut self, bytes: u64) -> bool {
        match self {
            Self::Released(left) | Self::Waived(left) if *left >= bytes => {
                *left -= bytes;
                true
            }
            _ => bytes == 0,
        }
    }
}
