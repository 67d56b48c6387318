//! Limits the requests in progress, so that neither one user nor one user's long-running requests
//! can take all capacity.

use std::sync::Arc;

use parking_lot::Mutex;

use super::call::Caller;
use super::route::Endpoint;
use crate::core::fair_share::FairShare;

/// A user, and whether the request may last: a poll or fetch that waits, or a tunnel.
type ShareKey = (u32, bool);

#[derive(Clone)]
pub(super) struct Places(Arc<Mutex<FairShare<ShareKey>>>);

pub(super) struct Taken(Places, ShareKey);

impl Places {
    pub(super) fn new(count: usize) -> Self {
        Self(Arc::new(Mutex::new(FairShare::new(count))))
    }

    pub(super) fn take(&self, endpoint: Endpoint, caller: &Caller) -> Option<Taken> {
        let may_last = matches!(
            endpoint,
            Endpoint::DeferredPoll | Endpoint::Fetch | Endpoint::Tunnel
        );
        let share_key = (caller.account.id, may_last);
        let is_taken = self.0.lock().take(share_key, 1);
        is_taken.then(|| Taken(self.clone(), share_key))
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.0.lock().give_back(self.1, 1);
    }
}
