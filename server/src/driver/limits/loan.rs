//! The descriptors that are reserved for clients, and that storage borrows while they are unused.

use std::sync::{Arc, Weak};

/// Each open file takes memory in the kernel, so a loan stays below this on any limit.
const LOAN_MAX: usize = 1 << 16;

pub(crate) trait Borrower: Send + Sync {
    /// From now on it may keep so many descriptors beyond its own. It closes the others before it
    /// returns.
    fn set_loan(&self, descriptors: usize);
}

pub(super) struct Loan {
    /// The descriptors of clients.
    total: usize,
    borrower: Weak<dyn Borrower>,
}

impl Loan {
    pub(super) fn new(total: usize, borrower: &Arc<dyn Borrower>) -> Self {
        let borrower = Arc::downgrade(borrower);
        Self { total, borrower }
    }

    /// Lends half of what so many connections leave. The other half covers the sockets that are
    /// accepted and not yet counted, and the files that a request still uses.
    pub(super) fn follow(&self, connections: usize) {
        self.set((self.total.saturating_sub(connections) / 2).min(LOAN_MAX));
    }

    pub(super) fn recall(&self) {
        self.set(0);
    }

    fn set(&self, descriptors: usize) {
        if let Some(borrower) = self.borrower.upgrade() {
            borrower.set_loan(descriptors);
        }
    }
}
