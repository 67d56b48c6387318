//! Sends that came before the repeat of a refused one, and wait for it.
//!
//! They give back what they took of their connection's limits, or the node could not read the
//! repeat. Until their answers they count against a share of their own.

use std::collections::BTreeMap;

use super::request::{Origin, Request};
use crate::core::io::{ConnectionId, Output};

/// Early sends of one connection that have no answer yet.
pub(crate) const EARLY_SENDS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EarlySends {
    /// By connection and request number.
    sends: BTreeMap<(ConnectionId, u64), Request>,
    unanswered: BTreeMap<ConnectionId, usize>,
    free_bytes: usize,
}

impl EarlySends {
    pub(super) fn new(free_bytes: usize) -> Self {
        Self {
            free_bytes,
            ..Self::default()
        }
    }

    /// Keeps a send; false if there is no room for it.
    pub(super) fn keep(&mut self, mut request: Request, out: &mut Vec<Output>) -> bool {
        let origin = &mut request.origin;
        let id = origin.connection;
        let key = (id, origin.header.request().0);
        if self.sends.contains_key(&key) {
            return false;
        }
        if origin.early_bytes == 0 {
            let bytes = origin.size + size_of::<Request>();
            let own = self.unanswered.get(&id).copied().unwrap_or(0);
            if bytes > self.free_bytes || own >= EARLY_SENDS_MAX {
                return false;
            }
            self.unanswered.insert(id, own + 1);
            self.free_bytes -= bytes;
            origin.early_bytes = bytes;
            out.push(Output::Release(id, std::mem::take(&mut origin.size)));
        }
        self.sends.insert(key, request);
        true
    }

    pub(super) fn take(&mut self, id: ConnectionId, number: u64) -> Option<Request> {
        self.sends.remove(&(id, number))
    }

    /// The sends of each connection come in their order.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Request> {
        std::mem::take(&mut self.sends).into_values()
    }

    pub(super) fn note_ended(&mut self, origin: &Origin) {
        if origin.early_bytes == 0 {
            return;
        }
        self.free_bytes += origin.early_bytes;
        if let Some(own @ 2..) = self.unanswered.remove(&origin.connection) {
            self.unanswered.insert(origin.connection, own - 1);
        }
    }
}
