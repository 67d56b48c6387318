//! The open connections of one kind, and which of them is closed when the node needs its resources.
//!
//! A full table closes the anonymous connection that has been idle longest in favour of a new one,
//! so idle connections cannot keep out a login or a health check. A few places are kept for that.
//! A login that needs one of them closes the newest connection of the user who has the most. Any
//! other that has logged in is closed only if it stalls while others wait for its memory.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use parking_lot::Mutex;
use tracing::warn;

use super::loan::Loan;
use super::share::{Lease, Share};
use crate::driver::os::mailbox::Bell;
use crate::driver::os::runtime::{Receiver, Sender, bounded};
use crate::driver::os::traffic::Traffic;

/// A transfer has stalled when it moves less than this in [`STALL_CHECKS`] checks in a row.
const STALL_BYTES: u64 = 256 << 10;
pub(crate) const STALL_CHECKS: u32 = 3;
/// Places that connections which have logged in leave free; in a small table one in sixteen.
const SPARE_MAX: usize = 4;

/// The unwritten replies of all connections.
#[derive(Debug)]
pub(super) struct Unwritten {
    /// Signed: two threads may apply their changes in either order.
    bytes: AtomicIsize,
    /// Most that one connection counts for, so that one huge reply does not stop all polls.
    connection_max: usize,
    polls_wait: Arc<AtomicBool>,
    bell: Arc<Bell>,
}

impl Unwritten {
    pub(super) fn new(
        connection_max: usize,
        polls_wait: &Arc<AtomicBool>,
        bell: &Arc<Bell>,
    ) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicIsize::new(0),
            connection_max,
            polls_wait: Arc::clone(polls_wait),
            bell: Arc::clone(bell),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        usize::try_from(self.bytes.load(Relaxed)).unwrap_or(0)
    }

    pub(super) fn change(&self, old: usize, new: usize) {
        let counted = |bytes: usize| bytes.min(self.connection_max) as isize;
        self.bytes.fetch_add(counted(new) - counted(old), Relaxed);
        if new < old && self.polls_wait.load(Relaxed) {
            self.bell.ring();
        }
    }
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Transfer {
    /// The bytes of the budget that stay in use until the other end sends or reads them.
    pending_bytes: AtomicUsize,
    completed: AtomicU64,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Client {
    number: u64,
    /// The inode of the connection's TCP socket.
    pub(super) inode: OnceLock<u64>,
    traffic: Arc<Traffic>,
    receiving: Transfer,
    sending: Transfer,
    is_logged_in: AtomicBool,
    /// Requests that protect it from being closed for another connection.
    busy: AtomicUsize,
    /// Its last request, in microseconds since the table was made.
    active_at: AtomicU64,
    /// Never holds anything: closing it ends the connection.
    end: (Sender<Infallible>, Receiver<Infallible>),
    table: Arc<Table>,
}

/// Protects an anonymous connection while one of its requests is served.
#[derive(Debug)]
pub(crate) struct Busy(Arc<Client>);

/// A request whose memory is taken and whose bytes have not all arrived.
#[derive(Debug)]
pub(crate) struct Receiving<'a>(&'a Transfer, usize);

/// A connection's place in its table. The connection's task keeps it until the socket is closed.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) client: Arc<Client>,
    _descriptor: Lease,
}

/// The connections of one kind.
pub(crate) struct Table {
    pub(crate) max: usize,
    pub(crate) anonymous_max: usize,
    /// Connections that were closed for another one count here until their tasks have ended.
    descriptors: Arc<Share>,
    pub(super) loan: OnceLock<Loan>,
    state: Mutex<State>,
    busy: AtomicUsize,
    numbers: AtomicU64,
    started: Instant,
    unwritten: Arc<Unwritten>,
    /// New connections that found no place.
    pub(crate) refused: AtomicU64,
    /// Anonymous connections that were closed for another one.
    pub(crate) displaced: AtomicU64,
}

#[derive(Default)]
struct State {
    /// With the progress of both directions.
    open: HashMap<u64, (Arc<Client>, [Progress; 2])>,
    anonymous: HashMap<u64, Arc<Client>>,
    /// The others, by the user of their first login.
    by_user: HashMap<u32, BTreeSet<u64>>,
    users: HashMap<u64, u32>,
}

/// Where a transfer stood when it last made progress.
#[derive(Default, Clone, Copy)]
struct Progress {
    moved: u64,
    completed: u64,
    checks: u32,
}

impl Progress {
    fn has_stalled(&mut self, transfer: &Transfer, moved: &AtomicU64) -> bool {
        let (moved, completed) = (moved.load(Relaxed), transfer.completed.load(Relaxed));
        let has_pending_bytes = transfer.pending_bytes.load(Relaxed) > 0;
        if has_pending_bytes && completed == self.completed && moved - self.moved < STALL_BYTES {
            self.checks = self.checks.saturating_add(1);
        } else {
            *self = Self {
                moved,
                completed,
                checks: 0,
            };
        }
        self.checks >= STALL_CHECKS
    }
}

impl State {
    fn close(&mut self, client: &Client) {
        client.close();
        self.anonymous.remove(&client.number);
        self.open.remove(&client.number);
        if let Some(user) = self.users.remove(&client.number)
            && let Some(numbers) = self.by_user.get_mut(&user)
            && numbers.remove(&client.number)
            && numbers.is_empty()
        {
            self.by_user.remove(&user);
        }
    }

    /// Returns the newest connection of the user who has the most connections. In a tie, that user
    /// is `arriving_user`.
    fn surplus(&self, arriving_user: u32) -> Option<Arc<Client>> {
        let users = self.by_user.iter();
        let (_, numbers) =
            users.max_by_key(|(user, numbers)| (numbers.len(), **user == arriving_user))?;
        Some(Arc::clone(&self.open.get(numbers.last()?)?.0))
    }

    /// Closes the anonymous connection that has been idle longest; false when there is none.
    fn displace(&mut self) -> bool {
        let idle = self.anonymous.values().filter(|it| !it.is_busy());
        let oldest = idle.min_by_key(|it| (it.active_at.load(Relaxed), it.number));
        oldest.cloned().map(|it| self.close(&it)).is_some()
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Table({} at most)", self.max)
    }
}

impl Table {
    pub(super) fn new(max: usize, anonymous_max: usize, unwritten: &Arc<Unwritten>) -> Arc<Self> {
        Arc::new(Self {
            max,
            anonymous_max,
            descriptors: Share::new(max),
            loan: OnceLock::new(),
            state: Mutex::default(),
            busy: AtomicUsize::new(0),
            numbers: AtomicU64::new(0),
            started: Instant::now(),
            unwritten: Arc::clone(unwritten),
            refused: AtomicU64::new(0),
            displaced: AtomicU64::new(0),
        })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Finds a new connection a place; `None` when all are taken by connections in use.
    pub(crate) async fn admit(self: &Arc<Self>, traffic: Arc<Traffic>) -> Option<Registration> {
        if !self.free_slot() {
            self.record_refusal();
            return None;
        }
        let descriptor = self.descriptors.take(1).await;
        self.adjust_loan();
        let client = Arc::new(Client {
            number: self.numbers.fetch_add(1, Relaxed),
            inode: OnceLock::new(),
            traffic,
            receiving: Transfer::default(),
            sending: Transfer::default(),
            is_logged_in: AtomicBool::new(false),
            busy: AtomicUsize::new(0),
            active_at: AtomicU64::new(self.now()),
            end: bounded(1),
            table: Arc::clone(self),
        });
        let mut state = self.state.lock();
        let entry = (Arc::clone(&client), Default::default());
        state.open.insert(client.number, entry);
        state.anonymous.insert(client.number, Arc::clone(&client));
        Some(Registration {
            client,
            _descriptor: descriptor,
        })
    }

    pub(super) fn adjust_loan(&self) {
        if let Some(loan) = self.loan.get() {
            loan.follow(self.descriptors.used());
        }
    }

    fn record_refusal(&self) {
        let refused = self.refused.fetch_add(1, Relaxed) + 1;
        if refused.is_power_of_two() {
            warn!(
                limit = self.max,
                refused, "too many connections; refusing a new one"
            );
        }
    }

    fn free_slot(&self) -> bool {
        let mut state = self.state.lock();
        while state.open.len() >= self.max || state.anonymous.len() >= self.anonymous_max {
            if !state.displace() {
                return false;
            }
            self.displaced.fetch_add(1, Relaxed);
        }
        true
    }

    /// Closes anonymous connections without a request for `timeout`; returns how many.
    pub(super) fn close_expired(&self, timeout: Duration) -> u64 {
        let (mut state, now) = (self.state.lock(), self.now());
        let is_expired = |it: &&Arc<Client>| {
            let idle = now.saturating_sub(it.active_at.load(Relaxed));
            !it.is_busy() && Duration::from_micros(idle) >= timeout
        };
        let expired: Vec<_> = state
            .anonymous
            .values()
            .filter(is_expired)
            .cloned()
            .collect();
        expired.iter().for_each(|client| state.close(client));
        expired.len() as u64
    }

    /// Closes the connections whose sockets have these inodes.
    pub(super) fn close_sockets(&self, inodes: &BTreeSet<u64>) {
        let mut state = self.state.lock();
        let clients = state.open.values().map(|(client, _)| client);
        let named: Vec<_> = clients
            .filter(|client| {
                client
                    .inode
                    .get()
                    .is_some_and(|inode| inodes.contains(inode))
            })
            .cloned()
            .collect();
        named.iter().for_each(|client| state.close(client));
    }

    /// Samples all transfers. If their memory `is_wanted`, closes the stalled connections and
    /// returns how many.
    pub(super) fn check_progress(&self, is_wanted: bool) -> u64 {
        let mut state = self.state.lock();
        let mut stalled = Vec::new();
        for (client, [receiving, sending]) in state.open.values_mut() {
            let is_sender = receiving.has_stalled(&client.receiving, &client.traffic.read);
            let is_reader = sending.has_stalled(&client.sending, &client.traffic.written);
            if is_wanted && (is_sender || is_reader) {
                stalled.push(Arc::clone(client));
            }
        }
        stalled.iter().for_each(|client| state.close(client));
        if !stalled.is_empty() {
            let connections = stalled.len();
            warn!(
                connections,
                "closed stalled connections whose memory other clients wait for"
            );
        }
        stalled.len() as u64
    }

    pub(crate) fn busy_max(&self) -> usize {
        self.anonymous_max - self.anonymous_max.div_ceil(8)
    }

    pub(crate) fn busy(&self) -> usize {
        self.busy.load(Relaxed)
    }

    /// Open connections, and how many of them have not logged in.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.open.len(), state.anonymous.len())
    }
}

impl Client {
    /// The result of `future`, or `None` when the connection is closed first.
    pub(crate) async fn unless_closed<F: Future>(&self, future: F) -> Option<F::Output> {
        match select(pin!(future), pin!(self.end.1.recv())).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// Tells the connection's task to end.
    pub(crate) fn close(&self) {
        self.end.0.close();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.end.0.is_closed()
    }

    /// The limits of anonymous connections end for good: a later logout does not bring them back.
    pub(crate) fn on_login(&self, user: u32) {
        self.is_logged_in.store(true, Ordering::Release);
        let mut state = self.table.state.lock();
        if state.anonymous.remove(&self.number).is_none() {
            return;
        }
        state.users.insert(self.number, user);
        state.by_user.entry(user).or_default().insert(self.number);
        let spare = SPARE_MAX.min(self.table.max / 16);
        if state.users.len() + spare > self.table.max
            && let Some(surplus) = state.surplus(user)
        {
            state.close(&surplus);
            self.table.record_refusal();
        }
    }

    pub(crate) fn is_logged_in(&self) -> bool {
        self.is_logged_in.load(Ordering::Acquire)
    }

    /// A request has arrived on an anonymous connection.
    pub(crate) fn record_activity(&self) {
        self.active_at.store(self.table.now(), Relaxed);
    }

    fn is_busy(&self) -> bool {
        self.busy.load(Relaxed) > 0
    }

    /// `None` when most anonymous connections are busy: the rest must stay displaceable.
    pub(crate) fn protect(self: &Arc<Self>) -> Option<Busy> {
        let most = self.table.busy_max();
        let busy = Busy(Arc::clone(self));
        let is_first = self.busy.fetch_add(1, Relaxed) == 0;
        (!is_first || self.table.busy.fetch_add(1, Relaxed) < most).then_some(busy)
    }

    /// The node now waits for the bytes of a request whose memory is taken.
    pub(crate) fn receive(&self, bytes: usize) -> Receiving<'_> {
        self.receiving.pending_bytes.fetch_add(bytes, Relaxed);
        Receiving(&self.receiving, bytes)
    }

    /// Bytes of replies that wait to be written.
    pub(crate) fn unwritten(&self) -> usize {
        self.sending.pending_bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn record_queued(&self, bytes: usize) {
        let old = self
            .sending
            .pending_bytes
            .fetch_add(bytes, Ordering::SeqCst);
        self.table.unwritten.change(old, old + bytes);
    }

    pub(crate) fn record_written(&self, bytes: usize) {
        let old = self
            .sending
            .pending_bytes
            .fetch_sub(bytes, Ordering::SeqCst);
        self.sending.completed.fetch_add(1, Relaxed);
        self.table.unwritten.change(old, old - bytes);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.table.unwritten.change(self.unwritten(), 0);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.record_activity();
        if self.0.busy.fetch_sub(1, Relaxed) == 1 {
            self.0.table.busy.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.0.pending_bytes.fetch_sub(self.1, Relaxed);
        self.0.completed.fetch_add(1, Relaxed);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.client.table.state.lock().close(&self.client);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn table(max: usize) -> Arc<Table> {
        let unwritten = Unwritten::new(100, &Arc::default(), &Arc::default());
        Table::new(max, max, &unwritten)
    }

    fn admit(table: &Arc<Table>) -> Option<Registration> {
        table.admit(Arc::default()).now_or_never().expect("no wait")
    }

    #[test]
    fn a_new_connection_displaces_an_idle_anonymous_one_and_no_other() {
        let table = table(3);
        let [user, logging_in, idle] = [(); 3].map(|()| admit(&table).unwrap());
        user.client.on_login(0);
        let _busy = logging_in.client.protect().unwrap();
        let mut arriving_user = Box::pin(table.admit(Arc::default()));
        assert!(
            (&mut arriving_user).now_or_never().is_none(),
            "the descriptor is still open"
        );
        let closed = [&user, &logging_in, &idle].map(|it| it.client.is_closed());
        assert_eq!(closed, [false, false, true]);
        drop(idle);
        let arriving_user = arriving_user.now_or_never().unwrap().unwrap();
        arriving_user.client.on_login(0);
        assert!(admit(&table).is_none());
        assert_eq!(table.counts(), (3, 1));
    }

    #[test]
    fn a_user_who_fills_the_table_gives_way_to_another() {
        let table = table(16);
        let log_in = |user| {
            let registration = admit(&table).unwrap();
            registration.client.on_login(user);
            registration
        };
        let mut greedy: Vec<_> = (0..16).map(|_| log_in(1)).collect();
        assert!(greedy.pop().unwrap().client.is_closed());
        let modest = log_in(2);
        let closed = greedy
            .iter()
            .map(|connection| connection.client.is_closed());
        assert!(closed.eq((0..15).map(|number| number == 14)) && !modest.client.is_closed());
    }

    #[test]
    fn some_anonymous_connections_always_stay_displaceable() {
        let table = table(16);
        let all: Vec<_> = (0..16).map(|_| admit(&table).unwrap()).collect();
        for _ in 0..2 {
            let busy: Vec<_> = all.iter().filter_map(|it| it.client.protect()).collect();
            assert_eq!(busy.len(), 14);
        }
    }

    #[test]
    fn only_a_stalled_transfer_is_closed_and_only_when_its_memory_is_wanted() {
        let table = table(4);
        let all = [(); 4].map(|()| admit(&table).unwrap());
        let [_idle, steady, sender, reader] = all.each_ref().map(|it| &it.client);
        let _held = (steady.receive(9), sender.receive(9));
        reader.record_queued(500);
        assert_eq!(table.unwritten.bytes(), 100);
        for check in 0..=STALL_CHECKS {
            steady.traffic.read.fetch_add(STALL_BYTES, Relaxed);
            sender.traffic.read.fetch_add(1, Relaxed);
            let is_wanted = check == STALL_CHECKS;
            assert_eq!(
                table.check_progress(is_wanted),
                if is_wanted { 2 } else { 0 }
            );
        }
        assert_eq!(
            all.each_ref().map(|it| it.client.is_closed()),
            [false, false, true, true]
        );
        drop(_held);
        drop(all);
        assert_eq!(table.unwritten.bytes(), 0);
    }
}
