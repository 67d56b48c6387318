//! Tells a run that a freeze has begun. Applications then wait for the final run, so this one
//! abandons the work that a generation does not need.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::client::Client;

/// How often the nodes are asked for a freeze.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(250);

pub(super) struct FreezeWatch<'a> {
    client: &'a Client,
    /// When the cluster was last found not frozen; `None` once it was found frozen.
    open_at: Mutex<Option<Instant>>,
}

impl<'a> FreezeWatch<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self {
            client,
            open_at: Mutex::new(Some(Instant::now())),
        }
    }

    /// Cheap enough to be called for each file.
    pub(super) fn has_seen_freeze(&self) -> bool {
        let mut open_at = self.open_at.lock();
        if open_at.is_some_and(|at| at.elapsed() >= ASK_EVERY) {
            *open_at = (!self.client.is_frozen()).then(Instant::now);
        }
        open_at.is_none()
    }
}
