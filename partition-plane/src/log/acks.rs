//! What keeps a replica from acknowledging any op.

/// Each is set and lifted by one machine of the group.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Obstacle {
    /// What the prepare log held at the start is not yet synced and witnessed.
    OpeningLog,
    /// A committed purge is being applied.
    Purge,
    /// The node's disk is behind its bounds, or the group has no files yet.
    Disk,
}

/// The obstacles that stand, a bit for each.
#[derive(Debug, Default)]
pub(crate) struct Acks(u8);

impl Acks {
    pub(crate) fn hold_if(&mut self, obstacle: Obstacle, stands: bool) {
        match stands {
            true => self.hold(obstacle),
            false => self.release(obstacle),
        }
    }

    pub(crate) fn hold(&mut self, obstacle: Obstacle) {
        self.0 |= 1 << obstacle as u8;
    }

    pub(crate) fn release(&mut self, obstacle: Obstacle) {
        self.0 &= !(1 << obstacle as u8);
    }

    pub(super) fn are_free(&self) -> bool {
        self.0 == 0
    }
}
