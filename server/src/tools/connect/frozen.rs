//! Tells the user that a freeze is why a command makes no progress.
//!
//! Commands repeat what a freeze refuses, as applications do. The notice comes at the first
//! refusal, since `--timeout` or the user may end the command before it gives up.

use std::sync::Once;

use crate::tools::words;

pub(super) const NOTICE: &str = "the cluster is frozen, and refuses this command until \
                                 `biplane freeze --undo` ends the freeze";

/// Prints the notice, once in a process.
pub(super) fn announce() {
    static ANNOUNCED: Once = Once::new();
    ANNOUNCED.call_once(|| words::complain(NOTICE));
}
