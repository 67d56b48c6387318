//! Buffers early sends: sends that arrived before the retry of an earlier, refused send to the same
//! partition. They wait for that retry, so that the messages are stored in order.
//!
//! An early send stops counting against its connection's memory limit, or the node could not read
//! the retry. Until it is answered, it counts against a separate memory share.

use std::collections::BTreeMap;

use super::request::{Request, RequestInfo};
use crate::invariants::{Leak, first_leak};
use crate::io::{ConnectionId, Output};

/// The most unanswered early sends of one connection.
pub const EARLY_SENDS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EarlySends {
    /// The waiting sends, by connection and request number.
    sends: BTreeMap<(ConnectionId, u64), Request>,
    /// The number of each connection's early sends that have no reply yet, waiting or forwarded.
    unanswered: BTreeMap<ConnectionId, usize>,
    free_bytes: usize,
    share_bytes: usize,
}

impl EarlySends {
    pub(super) fn new(free_bytes: usize) -> Self {
        Self {
            free_bytes,
            share_bytes: free_bytes,
            ..Self::default()
        }
    }

    /// Buffers a send, and may add an output for the driver to `out`. Returns false if a limit is
    /// reached, or if its number is already buffered.
    pub(super) fn keep(&mut self, mut request: Request, out: &mut Vec<Output>) -> bool {
        let info = &mut request.info;
        let id = info.connection;
        let key = (id, info.header.request().0);
        if self.sends.contains_key(&key) {
            return false;
        }
        // A waiting send is dispatched again from time to time. If it returns here, it has already
        // been counted.
        if info.early_send_bytes == 0 {
            let bytes = info.size + size_of::<Request>();
            let own = self.unanswered.get(&id).copied().unwrap_or(0);
            if bytes > self.free_bytes || own >= EARLY_SENDS_MAX {
                return false;
            }
            self.unanswered.insert(id, own + 1);
            self.free_bytes -= bytes;
            info.early_send_bytes = bytes;
            out.push(Output::Release(id, std::mem::take(&mut info.size)));
        }
        self.sends.insert(key, request);
        true
    }

    pub(super) fn take(&mut self, id: ConnectionId, number: u64) -> Option<Request> {
        self.sends.remove(&(id, number))
    }

    /// Removes all sends, and returns those of each connection in request order.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Request> {
        std::mem::take(&mut self.sends).into_values()
    }

    pub(super) fn on_request_ended(&mut self, info: &RequestInfo) {
        if info.early_send_bytes == 0 {
            return;
        }
        self.free_bytes += info.early_send_bytes;
        if let Some(own @ 2..) = self.unanswered.remove(&info.connection) {
            self.unanswered.insert(info.connection, own - 1);
        }
    }

    pub(super) fn contains(&self, id: ConnectionId, number: u64) -> bool {
        self.sends.contains_key(&(id, number))
    }

    /// Returns the requests that are kept here.
    pub(super) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.sends.values().map(|request| &request.info)
    }

    /// `served` lists all unanswered requests of the node's clients, wherever they wait.
    pub(super) fn check_invariants(&self, served: &[&RequestInfo]) {
        let mut unanswered = BTreeMap::new();
        let mut bytes = 0;
        for info in served.iter().filter(|info| info.early_send_bytes > 0) {
            let count = unanswered.entry(info.connection).or_insert(0);
            *count += 1;
            assert!(*count <= EARLY_SENDS_MAX, "early sends keep their limit");
            bytes += info.early_send_bytes;
        }
        assert_eq!(self.unanswered, unanswered, "early sends are counted");
        assert_eq!(
            self.free_bytes + bytes,
            self.share_bytes,
            "an early send takes its bytes until its answer"
        );
    }

    /// Reports the memory that early sends still take. Once all clients are gone, that is a leak.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("an early send", self.share_bytes - self.free_bytes)])
    }
}
