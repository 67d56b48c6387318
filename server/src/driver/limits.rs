//! Limits the clients' use of a node's descriptors, connections and memory
//! (docs/reference/limits.md).
//!
//! Nothing here knows a transport, and all of it may be used from any thread. A listener registers
//! each connection in a [`Table`], calls [`Limits::admit_request`] before it allocates a request,
//! and reports unwritten replies to the connection's [`Client`]. The shares that partitions and
//! polls use are enforced by the core.

pub(crate) mod descriptors;
mod growth;
mod host;
mod loan;
mod share;
mod table;
pub(crate) mod vanished;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use self::descriptors::Plan;
use self::growth::Growth;
pub(crate) use self::loan::Borrower;
use self::loan::Loan;
pub(crate) use self::share::{Lease, Share};
use self::table::Unwritten;
pub(crate) use self::table::{Busy, Client, Registration, STALL_CHECKS, Table};
use crate::config::Config;
use crate::core::{Pressure, Shares};
use crate::driver::os::mailbox::Bell;
use crate::driver::os::platform;
use crate::driver::os::runtime;

/// Largest frame of a connection that has not logged in, and largest body of a public HTTP route.
pub(crate) const ANONYMOUS_REQUEST_MAX: usize = 16 << 10;
/// A request up to this size needs no lease while its connection has no other in flight, so pings,
/// logins and polls never wait behind large sends.
pub(crate) const SMALL_REQUEST_MAX: usize = 4 << 10;
/// Connections that have not logged in.
const ANONYMOUS_MAX: usize = 4096;
/// Memory that is reserved for each connection.
pub(crate) const CONNECTION_BYTES: usize = 32 << 10;
/// Batches that a node may hold beside its budget if they fit no share: the last one applied, one
/// unflushed, one uncommitted, one for a peer, and two that arrive.
const OVERSIZE_BATCHES: usize = 6;
/// Time between two checks for stalled and expired connections.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// The limits of one node.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) shares: Shares,
    pub(crate) descriptors: Plan,
    /// Connections of the binary protocol.
    pub(crate) clients: Arc<Table>,
    /// HTTP connections. They have a table of their own, so clients cannot keep health checks out.
    pub(crate) http: Arc<Table>,
    /// Read buffers beyond what each connection has.
    pub(crate) buffers: Arc<Share>,
    /// Frames of peers that wait for the loop.
    pub(crate) from_peers: Arc<Share>,
    pub(crate) counts: Counts,
    pub(crate) requests: Arc<Share>,
    /// Held by the one request that is larger than half of `requests`.
    pub(crate) oversize: Arc<Share>,
    /// The log has warned of requests up to this size.
    warned_bytes: AtomicUsize,
    unwritten: Arc<Unwritten>,
    polls_wait: Arc<AtomicBool>,
    pub(crate) login_timeout: Duration,
    pub(crate) http_ingest_max: usize,
    /// For the metrics alone.
    pub(crate) http_body_max: usize,
    pub(crate) sessions_max: usize,
    pub(crate) nodes: usize,
}

/// How often each limit without a counter of its own was reached.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) request_size: AtomicU64,
    pub(crate) anonymous_request_size: AtomicU64,
    pub(crate) connection_requests: AtomicU64,
    pub(crate) http_requests: AtomicU64,
    pub(crate) http_head_size: AtomicU64,
    pub(crate) http_body_size: AtomicU64,
    pub(crate) http_ingest_size: AtomicU64,
    pub(crate) login_queue: AtomicU64,
    pub(crate) logins_abandoned: AtomicU64,
    pub(crate) login_timeout: AtomicU64,
    pub(crate) stalled: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The memory of one request; it returns to the budget when this is dropped.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    _bytes: Lease,
    _oversize: Option<Lease>,
}

/// The budget in effect: `node.memory_budget`, else half of what the process may use.
pub(crate) fn shares(config: &Config) -> Shares {
    let configured = config.node.memory_budget;
    Shares::of(configured.map_or_else(host::default_budget, |size| size.as_usize()))
}

/// A reply that no connection has queued yet. It counts as unwritten until this is dropped.
#[derive(Debug)]
pub(crate) struct ReplyMemory {
    unwritten: Arc<Unwritten>,
    bytes: usize,
}

impl Drop for ReplyMemory {
    fn drop(&mut self) {
        self.unwritten.change(self.bytes, 0);
    }
}

impl Limits {
    /// `bell` wakes the loop when polls that wait for memory can go on.
    pub(crate) fn new(
        config: &Config,
        shares: Shares,
        descriptors: Plan,
        bell: &Arc<Bell>,
    ) -> Self {
        let by_memory = shares.connections / CONNECTION_BYTES;
        let clients_max = descriptors
            .clients
            .min(by_memory)
            .min(config.node.connections_max);
        let http_max = descriptors.http.min(by_memory / 2);
        tracing::info!(
            memory_budget = shares.total,
            descriptors = descriptors.limit,
            connections = clients_max,
            http_connections = http_max,
            "limits"
        );
        let polls_wait = Arc::new(AtomicBool::new(false));
        let unwritten = Unwritten::new(shares.replies / 2, &polls_wait, bell);
        Self {
            clients: Table::new(clients_max, ANONYMOUS_MAX.min(clients_max), &unwritten),
            http: Table::new(http_max, http_max, &unwritten),
            buffers: Share::new(shares.buffers),
            from_peers: Share::new(shares.from_peers),
            counts: Counts::default(),
            requests: Share::new(shares.requests),
            oversize: Share::new(1),
            warned_bytes: AtomicUsize::new(shares.requests),
            login_timeout: config.node.login_timeout.0,
            http_ingest_max: config.http.max_ingest_size.as_usize(),
            http_body_max: config.http.max_request_size.as_usize(),
            sessions_max: config.metadata.clients_table_max,
            nodes: if config.cluster.enabled {
                config.cluster.nodes.len()
            } else {
                1
            },
            shares,
            descriptors,
            unwritten,
            polls_wait,
        }
    }

    /// Lets `borrower` use descriptors for as long as clients do not need them.
    pub(crate) fn lend_descriptors(&self, borrower: &Arc<dyn Borrower>) {
        let loan = || Loan::new(self.descriptors.clients, borrower);
        self.clients.loan.get_or_init(loan);
        self.clients.adjust_loan();
    }

    /// Waits until the budget has `bytes` for a request. One request takes at most half of the
    /// share, so that a slow sender leaves the rest to others; larger ones pass one at a time.
    pub(crate) async fn admit_request(&self, bytes: usize) -> RequestMemory {
        if bytes > self.warned_bytes.load(Ordering::Relaxed) {
            self.warned_bytes.store(2 * bytes, Ordering::Relaxed);
            tracing::warn!(
                bytes,
                extra_memory = OVERSIZE_BATCHES * bytes,
                "a request exceeds an eighth of node.memory_budget, so every node may need extra \
                 memory; raise the budget, or send smaller batches"
            );
        }
        let most = self.shares.requests / 2;
        let oversize = if bytes > most {
            Some(self.oversize.take(1).await)
        } else {
            None
        };
        RequestMemory {
            _bytes: self.requests.take(bytes.min(most)).await,
            _oversize: oversize,
        }
    }

    /// Takes `bytes` more for an admitted request whose body has expanded. It does not wait, since
    /// requests that hold memory would wait for each other.
    pub(crate) fn try_admit_more(&self, bytes: usize) -> Option<Lease> {
        self.requests.try_take(bytes.min(self.shares.requests / 2))
    }

    /// Bytes of replies that clients have not read yet.
    pub(crate) fn unwritten(&self) -> usize {
        self.unwritten.bytes()
    }

    /// `None` for a small reply, which the memory of its connection covers.
    pub(crate) fn account_reply(&self, bytes: usize) -> Option<ReplyMemory> {
        (bytes > SMALL_REQUEST_MAX).then(|| {
            let unwritten = Arc::clone(&self.unwritten);
            unwritten.change(0, bytes);
            ReplyMemory { unwritten, bytes }
        })
    }

    /// Applies the core's backpressure after each turn of the loop.
    pub(crate) fn apply(&self, pressure: Pressure) {
        self.requests.set_paused(pressure.is_disk_behind);
        self.polls_wait
            .store(pressure.polls_wait, Ordering::Relaxed);
    }

    /// Closes connections that are past their login deadline, whose client has vanished, or that
    /// stall while others wait for their memory, and returns freed memory to the system. Runs until
    /// the limits are dropped.
    pub(crate) fn watch(self: &Arc<Self>) {
        runtime::spawn(vanished::close_in(
            [&self.clients, &self.http].map(Arc::downgrade),
        ));
        runtime::spawn(release_after_growth(Arc::downgrade(self)));
        let limits = Arc::downgrade(self);
        runtime::spawn(async move {
            loop {
                runtime::sleep(WATCH_PERIOD).await;
                let Some(limits) = limits.upgrade() else {
                    return;
                };
                limits.check();
            }
        });
    }

    fn check(&self) {
        let expired = self.clients.close_expired(self.login_timeout);
        self.counts
            .login_timeout
            .fetch_add(expired, Ordering::Relaxed);
        let is_wanted = self.requests.has_waiters()
            || self.oversize.has_waiters()
            || self.polls_wait.load(Ordering::Relaxed);
        let is_short = descriptors::was_short();
        match self.clients.loan.get() {
            Some(loan) if is_short => loan.recall(),
            _ => self.clients.adjust_loan(),
        }
        for table in [&self.clients, &self.http] {
            let stalled = table.check_progress(is_wanted);
            self.counts.stalled.fetch_add(stalled, Ordering::Relaxed);
            if is_short {
                // Not the new ones: a probe that was just accepted has yet to send its request.
                let closed = table.close_expired(WATCH_PERIOD);
                table.displaced.fetch_add(closed, Ordering::Relaxed);
            }
        }
        self.release_memory();
    }

    /// Memory of the calling thread that has been free for a few seconds returns to the system; all
    /// of it while the process is larger than its budget.
    pub(crate) fn release_memory(&self) {
        let resident = platform::resident_memory();
        mimalloc::collect(resident.is_some_and(|bytes| bytes > self.shares.total));
    }
}

/// Returns freed memory between two calls of [`Limits::release_memory`], when [`Growth`] says so.
async fn release_after_growth(limits: Weak<Limits>) {
    let Some(mut growth) = limits.upgrade().map(|it| Growth::new(it.shares.total)) else {
        return;
    };
    while limits.strong_count() > 0 {
        // The size cannot be read while descriptors are short, nor on every platform.
        let period = platform::resident_memory().map_or(WATCH_PERIOD, |resident| {
            growth.check(resident, || {
                mimalloc::collect(true);
                platform::resident_memory().unwrap_or(resident)
            })
        });
        runtime::sleep(period).await;
    }
}
