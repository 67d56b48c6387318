//! The operator command that `biplane recover root-password` leaves in the folder of a stopped
//! node, to reset a lost root password. After its start the node asks to become the metadata
//! primary, so that it can make the change.

use biplane_journal::{DiskPath, DiskView};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::checked_json;

/// The old and the new hash of root's password. The command no longer applies once the old hash is
/// gone, so a copy of the folder cannot undo a later change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootPasswordReset {
    pub old_hash: String,
    pub new_hash: String,
}

impl RootPasswordReset {
    /// The file that stores the command. Its name and the log messages call the command an *order*.
    pub const FILE: &str = "root-password.order";

    pub(super) fn path() -> DiskPath {
        DiskPath::new(Self::FILE).expect("the name of an order is legal")
    }

    /// Reads the command, if there is one.
    pub(super) fn read(disk: &dyn DiskView) -> Option<Self> {
        let file = Self::FILE;
        let command = checked_json::read(disk, &Self::path());
        if command.is_some() {
            warn!(file, "asking for the lead, to reset root's password");
        } else if matches!(disk.len(&Self::path()), Ok(Some(_))) {
            warn!(file, "ignoring an order that cannot be read; give it again");
        }
        command
    }
}
