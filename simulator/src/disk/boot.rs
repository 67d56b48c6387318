//! The disk of a node that does not run: a boot or an operator's command waits for each request.

use std::io;

use biplane_journal::{DiskOp, DiskPath, DiskView};
use biplane_server_core::boot::Folder;

use super::{CrashMode, VirtualDisk, failure};

/// When the power is cut during a boot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    Steady,
    /// For so many requests.
    For(u64),
    /// For so many requests after a damaged file was quarantined. A count from the start of a boot
    /// seldom ends there, behind the many writes of a salvage.
    PastFencing(u64),
}

impl Power {
    fn after(self, op: &DiskOp) -> Self {
        let fences = matches!(op, DiskOp::Rename { to, .. } if to.as_str().ends_with(".fenced"));
        match self {
            Self::For(requests) => Self::For(requests - 1),
            Self::PastFencing(requests) if fences => Self::For(requests),
            Self::PastFencing(_) | Self::Steady => self,
        }
    }
}

/// Requests take no time here, and fail only for lack of free space or power.
pub(crate) struct BootDisk<'a> {
    disk: &'a mut VirtualDisk,
    power: Power,
    has_failed: bool,
}

impl<'a> BootDisk<'a> {
    pub(crate) fn new(disk: &'a mut VirtualDisk) -> Self {
        Self::with_power(disk, Power::Steady)
    }

    pub(crate) fn with_power(disk: &'a mut VirtualDisk, power: Power) -> Self {
        Self {
            disk,
            power,
            has_failed: false,
        }
    }

    /// Whether a request has found no free space or no power.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }
}

impl Folder for BootDisk<'_> {
    fn view(&self) -> &dyn DiskView {
        self.disk
    }

    fn sync_all(&mut self) -> io::Result<()> {
        let path = DiskPath::root();
        self.execute(&DiskOp::SyncDir { path })?;
        self.disk.settle(CrashMode::KeepAll);
        Ok(())
    }

    fn execute(&mut self, op: &DiskOp) -> io::Result<()> {
        if self.disk.full {
            self.disk.reserve.release();
        }
        if !self.disk.take_space(op) {
            self.has_failed = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.power == Power::For(0) || self.disk.is_powered_off() {
            self.has_failed = true;
            self.disk.interrupt(op);
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.power = self.power.after(op);
        let result = self.disk.execute(op).map(drop);
        result.map_err(|kind| io::Error::other(failure(op.verb(), op.path(), kind)))
    }
}
