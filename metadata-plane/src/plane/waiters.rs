//! Who waits for what the consensus core has in hand.
//!
//! The core knows a request by a number of ours. Behind it may stand a request of a client
//! connected here, a login or logout of a client connected here or at another replica, or
//! nobody, where the plane proposed something by itself.

use std::collections::BTreeMap;

use biplane_vsr::{Admission, Refusal};
use biplane_wire::{ClientId, Operation, ReplicaId, RoutedRequestHeader};

/// Where a login or logout came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The driver of this plane, under this token.
    Here(u64),
    /// Another replica, which forwarded it under this nonce.
    There { replica: ReplicaId, nonce: u128 },
    /// The plane itself.
    Nobody,
}

/// What happens when the core is done with a request.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    /// A client request, with its header for the answer.
    Request {
        token: u64,
        echo: Box<RoutedRequestHeader>,
    },
    /// A login.
    Register { origin: Origin, client: ClientId },
    /// A logout.
    Logout { origin: Origin, client: ClientId },
    /// A proposal of the plane.
    Proposal,
}

/// Waiters by the number the core knows them by.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiting: BTreeMap<u64, Waiter>,
    next: u64,
}

impl Waiters {
    /// `hand_in` gives the core a request under its number. Nobody waits for one that is refused.
    pub(crate) fn add(
        &mut self,
        waiter: Waiter,
        hand_in: impl FnOnce(u64) -> Admission,
    ) -> Result<(), Refusal> {
        let number = self.next;
        self.next += 1;
        if let Admission::Refused { reason, .. } = hand_in(number) {
            return Err(reason);
        }
        self.waiting.insert(number, waiter);
        Ok(())
    }

    pub(crate) fn take(&mut self, number: u64) -> Option<Waiter> {
        self.waiting.remove(&number)
    }

    /// Of the requests of clients.
    pub(crate) fn operations(&self) -> impl Iterator<Item = Operation> + '_ {
        self.waiting.values().filter_map(|waiter| match waiter {
            Waiter::Request { echo, .. } => Some(echo.operation()),
            _ => None,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}
