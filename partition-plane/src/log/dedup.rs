//! The deduplication table of one partition, which keeps a retried request from being executed
//! twice (chapter 06 section 9).
//!
//! Each client has one entry: its highest committed request number, and a bitmap (the *window*)
//! that says which of the last 128 numbers have committed. The table changes only when an op
//! commits, so it is equal on all replicas. The primary separately tracks the requests that are
//! prepared or queued and not yet committed.

use std::collections::BTreeMap;

use biplane_wire::{ClientId, PrepareHeader, prefetch};

use super::client_table::ClientTable;
use super::login_window::LoginWindow;
use crate::format::fingerprint::{ContentDigest, Fingerprint};
use crate::node::requests::fingerprints::{Fingerprints, RequestKey};

/// Width of the window of one client, in request numbers.
pub(crate) const WINDOW_BITS: u64 = 128;

/// One client's entry, as a state transfer sends it in the `CONSUMER_OFFSETS` artifact (chapter 04
/// section 4.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The user that the session belongs to. Another user under the same client id is a new client.
    pub user_id: u32,
    /// Highest committed request number.
    pub watermark: u64,
    /// Bit `k` set means request `watermark - k` is committed.
    pub window: u128,
    /// The op of this client's newest commit. A full table drops (*evicts*) the entry with the
    /// lowest one; that does not end the client's session.
    pub latest_commit: u64,
}

/// The result of looking up a request number in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The number is unused: execute the request.
    New,
    /// The same request is prepared or queued: reply `TransientNotCommitted`.
    InFlight,
    /// Already committed, or too old to tell: do not execute it.
    Duplicate,
}

/// The entries of one partition's clients, and the requests in flight on a primary.
#[derive(Debug, Clone)]
pub(crate) struct Dedup {
    /// Each client's entry, and the request numbers that its latest login has used.
    entries: ClientTable<(Entry, LoginWindow)>,
    capacity: usize,
    /// Client id and request number of each request in flight, with its fingerprint if this node
    /// admitted it.
    in_flight: Vec<((u128, u64), Option<Fingerprint>)>,
    /// A number that is part of this table's keys in the node's fingerprint cache. A state transfer
    /// resets it, so that a hash cached before the transfer is never taken as proof that a request
    /// is a retry.
    fingerprint_scope: Option<u64>,
}

impl Dedup {
    /// Returns an empty table for at most `capacity` clients.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            entries: ClientTable::default(),
            capacity: capacity.max(1),
            in_flight: Vec::new(),
            fingerprint_scope: None,
        }
    }

    /// The maximum number of clients in the table.
    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Looks up request number `request` of `client`, logged in as `user_id`. The client
    /// `u128::MAX` stands for auto-commits, whose requests are always new.
    pub(crate) fn check(&self, client: u128, user_id: u32, request: u64) -> Verdict {
        if client == u128::MAX {
            return Verdict::New;
        }
        if self.find_in_flight(client, request).is_some() {
            return Verdict::InFlight;
        }
        let Some(entry) = self.entry(client).filter(|entry| entry.user_id == user_id) else {
            return Verdict::New;
        };
        // The deliberate bug executes a retry of the client's newest request again.
        let is_forgotten = biplane_vsr::mutated!(DedupForgetsNewest) && request == entry.watermark;
        if entry.covers(request) && !is_forgotten {
            Verdict::Duplicate
        } else {
            Verdict::New
        }
    }

    fn entry(&self, client: u128) -> Option<&Entry> {
        self.entries.get(ClientId(client)).map(|(entry, _)| entry)
    }

    pub(crate) fn login_window(&self, client: u128) -> LoginWindow {
        let row = self.entries.get(ClientId(client));
        row.map(|(_, login_window)| *login_window)
            .unwrap_or_default()
    }

    /// Returns the key under which the node caches the content digest of a committed request.
    pub(crate) fn fingerprint_key(
        &self,
        client: u128,
        user_id: u32,
        request: u64,
    ) -> Option<RequestKey> {
        Some(RequestKey::new(
            client,
            request,
            [self.fingerprint_scope?, user_id.into()],
        ))
    }

    fn find_in_flight(&self, client: u128, request: u64) -> Option<usize> {
        self.in_flight
            .iter()
            .position(|(request_id, _)| *request_id == (client, request))
    }

    /// Whether the client is known and this number is recent enough for its window to say if it has
    /// committed.
    pub(crate) fn is_in_window(&self, (client, request): (u128, u64)) -> bool {
        let entry = self.entry(client);
        entry.is_some_and(|entry| entry.watermark.saturating_sub(request) < WINDOW_BITS)
    }

    /// Returns the highest request number of a client that is committed or in flight.
    pub(crate) fn highest_request(&self, client: u128) -> Option<u64> {
        let request_ids = self.in_flight.iter().map(|(request_id, _)| request_id);
        let in_flight = request_ids.filter(|request_id| request_id.0 == client);
        let committed = self.entry(client).map(|it| it.watermark);
        in_flight.map(|it| it.1).chain(committed).max()
    }

    /// Remembers a request that was prepared or queued.
    pub(crate) fn began(&mut self, client: u128, request: u64) {
        if client != u128::MAX {
            self.in_flight.push(((client, request), None));
        }
    }

    /// Attaches the fingerprint to an in-flight request that this node has admitted.
    pub(crate) fn record_admitted(&mut self, client: u128, request: u64, fingerprint: Fingerprint) {
        if let Some(at) = self.find_in_flight(client, request) {
            self.in_flight[at].1 = Some(fingerprint);
        }
    }

    pub(super) fn admitted_fingerprint(&self, client: u128, request: u64) -> Option<Fingerprint> {
        self.in_flight[self.find_in_flight(client, request)?].1
    }

    /// Forgets an in-flight request that will not commit here, such as one that was denied when it
    /// left the request queue.
    pub(crate) fn ended(&mut self, client: u128, request: u64) {
        if let Some(at) = self.find_in_flight(client, request) {
            self.in_flight.swap_remove(at);
        }
    }

    /// Forgets every request in flight, because the view has changed.
    pub(crate) fn forget_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// Records the commit of `request` of `client` at `op`.
    #[cfg(test)]
    pub(crate) fn commit(&mut self, client: u128, user_id: u32, request: u64, op: u64) {
        self.record((client, request), user_id, op, None, None);
    }

    /// Records the commit of a client's prepare, with its login and content digest if this replica
    /// knows them.
    pub(super) fn commit_prepare(
        &mut self,
        header: &PrepareHeader,
        login: Option<u64>,
        content: Option<ContentDigest>,
        fingerprints: &mut Fingerprints,
    ) {
        let client = header.client().0;
        let request = header.request().0;
        self.record(
            (client, request),
            header.user_id(),
            header.op().0,
            login,
            content,
        );
        self.fingerprint_scope
            .get_or_insert_with(|| fingerprints.new_scope());
        if let Some(key) = self.fingerprint_key(client, header.user_id(), request) {
            fingerprints.record(key, content);
        }
    }

    fn record(
        &mut self,
        (client, request): (u128, u64),
        user_id: u32,
        op: u64,
        login: Option<u64>,
        content: Option<ContentDigest>,
    ) {
        if client == u128::MAX {
            return;
        }
        self.ended(client, request);
        let fresh = || {
            let entry = Entry {
                user_id,
                watermark: request,
                window: 1,
                latest_commit: op,
            };
            let mut login_window = LoginWindow::default();
            login_window.record(request, login, content, false);
            (entry, login_window)
        };
        match self.entries.get_mut(ClientId(client)) {
            Some((entry, login_window)) if entry.user_id == user_id => {
                login_window.record(request, login, content, entry.covers(request));
                entry.record(request, op);
            }
            Some(row) => *row = fresh(),
            None => {
                self.evict_for_insert();
                self.entries.insert(ClientId(client), fresh());
            }
        }
    }

    /// Evicts the clients with the oldest last commit until the table can take one more.
    fn evict_for_insert(&mut self) {
        while self.entries.len() >= self.capacity {
            self.entries.remove_oldest(|(entry, _)| entry.latest_commit);
        }
    }

    /// Returns the entries in ascending client order.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = (u128, Entry)> + '_ {
        self.entries
            .sorted()
            .map(|(client, (entry, _))| (client.0, *entry))
    }

    /// Replaces the table with the entries from a state transfer. If they exceed the capacity, the
    /// clients with the newest commits stay.
    pub(crate) fn install(&mut self, rows: impl IntoIterator<Item = (u128, Entry)>) {
        let rows = rows.into_iter().map(|(client, entry)| {
            // A transfer has no content digests, so they are unknown up to the watermark.
            let login_window = LoginWindow::transferred(entry.watermark);
            (ClientId(client), (entry, login_window))
        });
        self.entries = BTreeMap::from_iter(rows).into();
        self.fingerprint_scope = None;
        self.in_flight.clear();
        while self.entries.len() > self.capacity {
            self.evict_for_insert();
        }
    }

    pub(crate) fn prefetch(&self) {
        self.entries.prefetch();
        prefetch::first(&self.in_flight);
    }

    pub(crate) fn prefetch_row(&self, client: ClientId) {
        self.entries.prefetch_row(client);
    }
}

impl Entry {
    /// Whether a request is committed, or too old to tell.
    fn covers(&self, request: u64) -> bool {
        let below = self.watermark.checked_sub(request);
        below.is_some_and(|below| below >= WINDOW_BITS || self.window >> below & 1 == 1)
    }

    fn record(&mut self, request: u64, op: u64) {
        self.latest_commit = op;
        if request > self.watermark {
            let gap = request - self.watermark;
            let moved = if gap >= WINDOW_BITS {
                0
            } else {
                self.window << gap
            };
            self.window = moved | 1;
            self.watermark = request;
        } else if self.watermark - request < WINDOW_BITS {
            self.window |= 1 << (self.watermark - request);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_of_the_specification_table() {
        let mut dedup = Dedup::new(4);
        dedup.commit(7, 1, 5, 1);
        dedup.commit(7, 1, 8, 2);
        assert_eq!(dedup.entries().next().unwrap().1.window, 0b1001);
        assert_eq!(dedup.check(7, 1, 8), Verdict::Duplicate);
        assert_eq!(dedup.check(7, 1, 5), Verdict::Duplicate);
        assert_eq!(dedup.check(7, 1, 7), Verdict::New);
        dedup.commit(7, 1, 7, 3);
        assert_eq!(dedup.entries().next().unwrap().1.window, 0b1011);
        assert_eq!(dedup.check(7, 1, 9), Verdict::New);
        dedup.commit(7, 1, 200, 4);
        assert_eq!(dedup.entries().next().unwrap().1.window, 1);
        assert_eq!(dedup.check(7, 1, 73), Verdict::New);
        assert_eq!(dedup.check(7, 1, 72), Verdict::Duplicate);
    }

    #[test]
    fn another_user_replaces_the_entry_and_auto_commit_is_never_known() {
        let mut dedup = Dedup::new(4);
        dedup.commit(7, 1, 5, 1);
        assert_eq!(dedup.check(7, 2, 5), Verdict::New);
        dedup.commit(7, 2, 5, 2);
        assert_eq!(dedup.check(7, 1, 5), Verdict::New);
        dedup.commit(u128::MAX, 0, 1, 3);
        assert_eq!(dedup.check(u128::MAX, 0, 1), Verdict::New);
        assert_eq!(dedup.entries().len(), 1);
    }

    #[test]
    fn in_flight_until_commit_or_view_change() {
        let mut dedup = Dedup::new(4);
        dedup.began(7, 1);
        dedup.began(7, 2);
        assert_eq!(dedup.check(7, 1, 1), Verdict::InFlight);
        dedup.commit(7, 1, 1, 1);
        assert_eq!(dedup.check(7, 1, 1), Verdict::Duplicate);
        assert_eq!(dedup.check(7, 1, 2), Verdict::InFlight);
        dedup.forget_in_flight();
        assert_eq!(dedup.check(7, 1, 2), Verdict::New);
    }

    #[test]
    fn the_client_with_the_oldest_last_commit_is_evicted() {
        let mut dedup = Dedup::new(2);
        dedup.commit(1, 1, 1, 1);
        dedup.commit(2, 1, 1, 2);
        dedup.commit(1, 1, 2, 3);
        dedup.commit(3, 1, 1, 4);
        let clients: Vec<u128> = dedup.entries().map(|(client, _)| client).collect();
        assert_eq!(clients, [1, 3]);
    }
}
