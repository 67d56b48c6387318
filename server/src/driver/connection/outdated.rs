//! Clients of Apache Iggy 0.8.0 and older. Their requests are `[length u32][code u32][payload]`,
//! mostly shorter than a header, so each side would wait for the other.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use biplane_wire::{ErrorCode, SMALL_FRAME_SIZE_MAX};
use parking_lot::Mutex;
use tracing::warn;

/// `[status u32][length u32]`, the error reply of their protocol. After a mere close the Python
/// client would still hang.
pub(super) const REFUSAL: [u8; 8] = (ErrorCode::InvalidVersion.as_u32() as u64).to_le_bytes();
/// More than their logins have, and less than a connection's first read buffer.
const LENGTH_MAX: usize = SMALL_FRAME_SIZE_MAX / 2;
/// All their command codes are lower.
const CODE_LIMIT: u32 = 1024;
/// Least time between two warnings.
const WARNING_PERIOD: Duration = Duration::from_secs(60);

/// The start of what a client has sent. In a header, these bytes are zero or a checksum.
#[derive(Default)]
pub(super) struct FirstBytes {
    bytes: [u8; 8],
    /// How many bytes have arrived in all.
    received: usize,
}

impl FirstBytes {
    pub(super) fn record(&mut self, arrived: &[u8]) {
        let missing = self.bytes.iter_mut().skip(self.received);
        missing.zip(arrived).for_each(|(own, byte)| *own = *byte);
        self.received = self.received.saturating_add(arrived.len());
    }

    /// If they begin a request of an outdated client, how many of its bytes are still to come.
    pub(super) fn rest_of_outdated_request(&self) -> Option<usize> {
        let both = u64::from_le_bytes(self.bytes);
        // The length counts the code, but not itself.
        let (length, code) = (both as u32 as usize, (both >> 32) as u32);
        let is_outdated = self.received >= self.bytes.len()
            && (4..=LENGTH_MAX).contains(&length)
            && (1..CODE_LIMIT).contains(&code);
        is_outdated.then(|| (length + 4).saturating_sub(self.received))
    }
}

/// Logs such clients. They dial again and again, so most are left out.
#[derive(Default)]
pub(crate) struct OutdatedClients {
    warned_at: Mutex<Option<Instant>>,
}

impl OutdatedClients {
    pub(super) fn report(&self, address: SocketAddr) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) {
            *warned_at = Some(Instant::now());
            warn!(
                %address,
                advice = "upgrade its SDK to one for Apache Iggy 0.9.0 or later",
                "closing the connection of a client that probably uses an SDK for Apache Iggy \
                 0.8.0 or older, whose protocol is not served"
            );
        }
    }
}
