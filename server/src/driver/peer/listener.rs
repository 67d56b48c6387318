//! The accepting side: a bounded number of handshakes at once, each in its own task.
//!
//! The peer is not authenticated yet, so nothing that it does may cost more than a little: a small
//! task, 256 bytes, one of the slots for the handshake's budget, and now and then a log line. Part
//! of the slots is kept for the addresses of the roster, so that unknown hosts cannot keep a
//! replica from coming back.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use biplane_wire::Deframer;
use tracing::{debug, warn};

use super::handshake::{self, HandshakeError};
use super::refusals::Refusal;
use super::{Shared, count, link, socket};
use crate::driver::net::hosts::Host;
use crate::driver::net::stream::is_hang_up;
use crate::driver::os::runtime::{self, TcpListener, TcpStream};

/// Pause after a failed accept: descriptors may be exhausted, and a retry at once would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Time between two lookups of a peer that this node does not dial.
const LOOKUP_PERIOD: Duration = Duration::from_secs(10);

/// Handshakes in flight.
#[derive(Debug)]
pub(super) struct Slots {
    max: usize,
    taken: AtomicUsize,
}

/// One handshake in flight, until dropped.
struct Slot(Arc<Slots>);

impl Slots {
    fn new(max: usize) -> Arc<Self> {
        let taken = AtomicUsize::new(0);
        Arc::new(Self { max, taken })
    }

    /// Three quarters may come from addresses outside of the roster. Replicas behind a translated
    /// address still find these.
    fn take(self: &Arc<Self>, is_roster: bool) -> Option<Slot> {
        let limit = if is_roster {
            self.max
        } else {
            self.max * 3 / 4
        };
        // Only the accept loop takes, so the number can only fall in between.
        if self.taken.load(Ordering::Relaxed) >= limit {
            return None;
        }
        self.taken.fetch_add(1, Ordering::Relaxed);
        Some(Slot(Arc::clone(self)))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Accepts until the mesh closes.
pub(super) async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let slots = Slots::new(shared.config.handshakes_max);
    while let Some(accepted) = shared.unless_closing(listener.accept()).await {
        // However many are waiting: links and the node share this thread.
        runtime::yield_now().await;
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            // Some systems report here that a waiting connection was reset.
            Err(error) if is_hang_up(&error) => {
                count(&shared.counters.probes);
                continue;
            }
            Err(error) => {
                if let Some(withheld) = shared.log_budget.line() {
                    warn!(%error, withheld, "failed to accept a replica connection");
                }
                runtime::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let mut peers = shared.config.peers.iter();
        let is_roster = peers.any(|peer| peer.host.was_at(address.ip()));
        let Some(slot) = slots.take(is_roster) else {
            count(&shared.counters.handshakes_overflow);
            if let Some(withheld) = shared.log_budget.line() {
                warn!(%address, withheld, "too many handshakes in flight; refusing a connection");
            }
            continue;
        };
        runtime::spawn(greet(stream, address, slot, Arc::clone(&shared)));
    }
    drop(listener);
    shared.listening.store(false, Ordering::Relaxed);
}

/// Looks up a peer that dials this node, so that its address gets the slots of the roster.
pub(super) async fn keep_known(host: Host, shared: Arc<Shared>) {
    let round = || async {
        let _ = host.look_up().await;
        runtime::sleep(LOOKUP_PERIOD).await;
    };
    while shared.unless_closing(round()).await.is_some() {}
}

async fn greet(stream: TcpStream, address: SocketAddr, slot: Slot, shared: Arc<Shared>) {
    socket::tune(&stream);
    let connected = shared
        .unless_closing(handshake::accept(&stream, &shared.config))
        .await;
    drop(slot);
    match connected {
        Some(Ok(connected)) => {
            let deframer = Deframer::new(shared.config.message_size_max)
                .with_recycler(Arc::clone(&shared.config.frames) as _);
            link::run(connected, stream, deframer, shared).await;
        }
        Some(Err(HandshakeError::Probe)) => {
            count(&shared.counters.probes);
            debug!(%address, "the replica port was probed");
        }
        Some(Err(error)) => {
            count(&shared.counters.handshakes_failed);
            record_refusal(&error, address, &shared);
            if let Some(withheld) = shared.log_budget.line() {
                let (label, advice) = (error.label(), error.advice());
                warn!(%address, label, %error, advice, withheld, "replica handshake failed");
            }
        }
        None => {}
    }
}

/// A refused caller has not proved who it is, so its address must tell. Only replicas with a lower
/// id dial this one.
fn record_refusal(error: &HandshakeError, address: SocketAddr, shared: &Shared) {
    let Some(refusal) = Refusal::of(error) else {
        return;
    };
    for peer in &shared.config.peers {
        if peer.replica < shared.config.identity.replica && peer.host.was_at(address.ip()) {
            shared.refusals.record(peer.replica, Some(refusal));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_hosts_leave_slots_for_the_roster() {
        let slots = Slots::new(256);
        let mut held: Vec<Slot> = std::iter::from_fn(|| slots.take(false)).collect();
        assert_eq!(held.len(), 192);
        held.extend(std::iter::from_fn(|| slots.take(true)));
        assert_eq!(held.len(), 256);
        held.truncate(10);
        assert!(
            slots.take(false).is_some(),
            "a slot is free as soon as it is dropped"
        );
    }
}
