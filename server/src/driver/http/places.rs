//! Places for requests in progress, of which no user, and no user's waiting polls, can take all.

use parking_lot::Mutex;

use super::call::Caller;
use super::route::{Endpoint, Route};
use crate::core::fair_share::FairShare;

/// A user, and whether the request may wait for messages.
type Holder = (u32, bool);

pub(super) struct Places(Mutex<FairShare<Holder>>);

pub(super) struct Taken<'a>(&'a Places, Holder);

impl Places {
    pub(super) fn new(count: usize) -> Self {
        Self(Mutex::new(FairShare::new(count)))
    }

    pub(super) fn take(&self, route: Route, caller: &Caller) -> Option<Taken<'_>> {
        let holder = (caller.account.id, route.endpoint == Endpoint::DeferredPoll);
        let is_taken = self.0.lock().take(holder, 1);
        is_taken.then(|| Taken(self, holder))
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.0.lock().give_back(self.1, 1);
    }
}
