//! Tracks which addresses are load balancers, and limits how often a request is retried there until
//! the balancer picks a live node.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often a request is sent until a load balancer picks a node that can serve it.
pub(super) const ATTEMPTS_MAX: usize = 16;
/// The limit of attempts when only the node that issued the token can serve the request.
const TOKEN_ATTEMPTS_MAX: usize = 64;
/// How long a request is retried at a known balancer.
const BALANCER_TIME: Duration = Duration::from_secs(20);
/// The retry time at the only given address, before it is examined: enough to get past one silent
/// node.
const UNEXAMINED_TIME: Duration = Duration::from_secs(8);
/// The retry time at any other given address, which may be a balancer with one live node.
const BRIEF_TIME: Duration = Duration::from_secs(1);

/// Which addresses lead to several nodes.
pub(super) struct Balancers {
    /// Only an address that the user gave can be a balancer's.
    given: Mutex<Vec<SocketAddr>>,
    /// The user gave one address, to whatever number of IP addresses it leads.
    is_sole: bool,
    examined: Mutex<HashMap<SocketAddr, bool>>,
}

impl Balancers {
    pub(super) fn among(addresses: usize) -> Self {
        Self {
            given: Mutex::default(),
            is_sole: addresses == 1,
            examined: Mutex::default(),
        }
    }

    /// What the user's addresses last resolved to.
    pub(super) fn given(&self) -> Vec<SocketAddr> {
        self.given.lock().clone()
    }

    pub(super) fn set_given(&self, given: Vec<SocketAddr>) {
        *self.given.lock() = given;
    }

    pub(super) fn record(&self, address: SocketAddr, is_balancer: bool) {
        self.examined.lock().insert(address, is_balancer);
    }

    /// Whether `address` is a balancer's; `None` until it is examined.
    pub(super) fn known_as_balancer(&self, address: SocketAddr) -> Option<bool> {
        self.examined.lock().get(&address).copied()
    }

    pub(super) fn has(&self, address: SocketAddr) -> bool {
        self.known_as_balancer(address) == Some(true)
    }

    /// The first given address that is known to be a balancer's.
    pub(super) fn first(&self) -> Option<SocketAddr> {
        self.given().into_iter().find(|address| self.has(*address))
    }

    pub(super) fn may_have(&self, address: SocketAddr) -> bool {
        self.given.lock().contains(&address)
    }

    /// How often a token from a login is tried at `address` before its refusal counts.
    pub(super) fn token_attempts(&self, address: SocketAddr) -> usize {
        match self.known_as_balancer(address) {
            _ if !self.may_have(address) => 1,
            // A balancer that had one live node may have more by now.
            Some(false) => ATTEMPTS_MAX,
            Some(true) | None => TOKEN_ATTEMPTS_MAX,
        }
    }

    /// Returns the retry budget of a request that begins now. No retry begins later than `time_max`
    /// from now.
    pub(super) fn retry_budget(&self, address: SocketAddr, time_max: Duration) -> RetryBudget {
        let time = match self.known_as_balancer(address) {
            Some(true) => BALANCER_TIME,
            None if self.is_sole && self.may_have(address) => UNEXAMINED_TIME,
            _ if self.may_have(address) => BRIEF_TIME,
            _ => Duration::ZERO,
        };
        RetryBudget {
            taken: 1,
            end: Instant::now() + time.min(time_max),
        }
    }
}

/// Limits the number of attempts at one request, and their time.
pub(super) struct RetryBudget {
    taken: usize,
    end: Instant,
}

impl RetryBudget {
    /// Counts an attempt, and returns whether it is within the budget.
    pub(super) fn allows_retry(&mut self) -> bool {
        self.taken += 1;
        self.taken <= ATTEMPTS_MAX && Instant::now() < self.end
    }
}
