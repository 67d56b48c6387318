//! The disk of a node that does not run: a boot or an operator's command waits for each request.

use std::io;

use biplane_journal::{DiskOp, DiskPath, DiskView};
use biplane_server::core::boot::Folder;

use super::{CrashMode, VirtualDisk};

/// Requests take no time here, and fail only for lack of room or power.
pub(crate) struct BootDisk<'a> {
    disk: &'a mut VirtualDisk,
    /// The requests after which the power fails.
    requests_left: Option<u64>,
    has_failed: bool,
}

impl<'a> BootDisk<'a> {
    pub(crate) fn new(disk: &'a mut VirtualDisk) -> Self {
        Self::with_power_for(disk, None)
    }

    pub(crate) fn with_power_for(disk: &'a mut VirtualDisk, requests_left: Option<u64>) -> Self {
        Self {
            disk,
            requests_left,
            has_failed: false,
        }
    }

    /// Whether a request has found no room or no power.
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
        if !self.disk.take_room(op) {
            self.has_failed = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.requests_left == Some(0) || self.disk.is_powered_off() {
            self.has_failed = true;
            self.disk.interrupt(op);
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.requests_left = self.requests_left.map(|left| left - 1);
        self.disk.execute(op).map(drop).map_err(io::Error::other)
    }
}
