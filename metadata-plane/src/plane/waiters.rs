//! Remembers where to send the result of each request that is queued or in flight in the consensus
//! core.
//!
//! The core knows a request only by a number that the plane assigns. The number stands for a
//! request of a local client, for a login or logout (local, or forwarded by a backup), or for a
//! proposal of the plane itself, which gets no answer.

use std::collections::BTreeMap;

use biplane_vsr::{Admission, Refusal};
use biplane_wire::{ClientId, Operation, ReplicaId, RoutedRequestHeader};

/// Where a login or logout came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    /// The host submitted it, with this token.
    Host(u64),
    /// A backup forwarded it to this primary, and matches the answer by this nonce.
    ForwardingBackup { replica: ReplicaId, nonce: u128 },
    /// The plane submitted it itself, and needs no answer.
    Nobody,
}

/// The receiver of a request's result.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    /// A client's request, with the host's token and the header from which the answer is built.
    Request {
        token: u64,
        request_header: Box<RoutedRequestHeader>,
    },
    /// A login.
    Register { reply_to: ReplyTo, client: ClientId },
    /// A logout.
    Logout { reply_to: ReplyTo, client: ClientId },
    /// An op that the plane has proposed itself, such as the completion of a revocation.
    OwnOpWithoutReply,
}

/// The waiters, by the number under which the core knows their request.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiting: BTreeMap<u64, Waiter>,
    next: u64,
}

impl Waiters {
    /// Assigns a number, and calls `submit` to pass the request to the core under it. Stores the
    /// waiter unless the core refuses the request.
    pub(crate) fn add(
        &mut self,
        waiter: Waiter,
        submit: impl FnOnce(u64) -> Admission,
    ) -> Result<(), Refusal> {
        let number = self.next;
        self.next += 1;
        if let Admission::Refused { reason, .. } = submit(number) {
            return Err(reason);
        }
        self.waiting.insert(number, waiter);
        Ok(())
    }

    pub(crate) fn take(&mut self, number: u64) -> Option<Waiter> {
        self.waiting.remove(&number)
    }

    /// Returns the operations of the waiting client requests.
    pub(crate) fn operations(&self) -> impl Iterator<Item = Operation> + '_ {
        self.waiting.values().filter_map(|waiter| match waiter {
            Waiter::Request { request_header, .. } => Some(request_header.operation()),
            _ => None,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}
