//! The dialing side: one task per replica with a higher id, which keeps that link up.
//!
//! The pause between dials grows with the outage, up to `message_bus.reconnect_period`: a peer that
//! was restarted is linked again within a fraction of a second, and one that is gone for good costs
//! little. A peer that answers and refuses is not asked again so soon: an operator has to change
//! its configuration, or ours.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_vsr::Prng;
use biplane_wire::Deframer;
use tracing::{debug, warn};

use super::refusals::Refusal;
use super::{Shared, count, handshake, link, socket};
use crate::driver::net::hosts::Peer;
use crate::driver::os::runtime::{self, TcpStream};

/// Pause before the first retry; the following ones double.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// Longest pause early in an outage, while nothing listens at the peer's address.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(200);
/// The same after a connection that broke. Each of those is logged, so they come less often.
const BROKEN_PAUSE: Duration = Duration::from_secs(1);
/// Later, the longest pause is the length of the outage divided by this.
const OUTAGE_DIVISOR: u32 = 60;
/// A link that lived this long was a good one: its loss is followed by quick retries.
const GOOD_LINK: Duration = Duration::from_secs(1);
/// A connection attempt gets the sweep period, within these bounds: less would not do for a slow
/// network, more would only wait for a host that is down.
const CONNECT_LIMITS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// The old link of the peer is about to be forgotten; the dialer checks again after this pause.
const LINKED_PAUSE: Duration = Duration::from_millis(20);

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// The host name has no address.
    Unresolved,
    /// The peer did not answer.
    Unreachable,
    /// The connection broke during the handshake.
    Broken,
    /// One side refused the other.
    Refused,
    /// There was a link, for this long.
    Linked(Duration),
}

/// When to dial again.
#[derive(Debug)]
struct Pace {
    period: Duration,
    pause: Duration,
    /// Since the boot or the loss of the last good link.
    since: Instant,
}

impl Pace {
    fn new(period: Duration) -> Self {
        Self {
            period,
            pause: RETRY_FIRST,
            since: Instant::now(),
        }
    }

    /// The pause after `attempt`, before jitter.
    fn after(&mut self, attempt: Attempt) -> Duration {
        if matches!(attempt, Attempt::Linked(lived) if lived >= GOOD_LINK) {
            *self = Self::new(self.period);
        }
        let pause = self.pause;
        let early = match attempt {
            Attempt::Unresolved | Attempt::Unreachable => UNREACHABLE_PAUSE,
            Attempt::Broken | Attempt::Linked(_) => BROKEN_PAUSE,
            Attempt::Refused => self.period,
        };
        let late = self.since.elapsed() / OUTAGE_DIVISOR;
        let longest = early.max(late).min(self.period);
        self.pause = (pause * 2).min(longest);
        pause.min(longest)
    }
}

/// Dials `target` whenever it is not linked, until the mesh closes.
pub(super) async fn keep_dialed(target: Peer, shared: Arc<Shared>) {
    let identity = shared.config.identity;
    let peer = target.replica;
    let mut chance = Prng::new(u64::from(identity.replica.0) << 8 | u64::from(peer.0));
    let mut pace = Pace::new(shared.config.reconnect_period);
    let mut last = None;
    loop {
        let pause = if shared.registry.is_linked(peer) {
            LINKED_PAUSE
        } else {
            let Some(attempt) = dial_once(&target, last, &shared).await else {
                return;
            };
            last = Some(attempt);
            let pause = pace.after(attempt);
            // The jitter only shortens the pause, so that the period stays its upper bound.
            let spread = u64::try_from(pause.as_millis() / 4).unwrap_or(u64::MAX);
            pause - Duration::from_millis(chance.up_to(spread.max(1)).min(spread))
        };
        if shared.unless_closing(runtime::sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// One attempt; returns when it failed, or when the link that it made has ended. `None`: the mesh
/// closes.
async fn dial_once(target: &Peer, last: Option<Attempt>, shared: &Arc<Shared>) -> Option<Attempt> {
    count(&shared.counters.dials);
    let (peer, host) = (target.replica, &target.host);
    let addresses = match shared.unless_closing(host.resolve()).await? {
        Ok(addresses) => addresses,
        Err(error) => {
            if last != Some(Attempt::Unresolved) {
                warn!(%peer, %host, error, "a replica's host name does not resolve; trying again");
            }
            return Some(Attempt::Unresolved);
        }
    };
    let connecting = connect(target, addresses, shared);
    let Some((stream, address)) = shared.unless_closing(connecting).await? else {
        shared.refusals.record(peer, None);
        return Some(Attempt::Unreachable);
    };
    socket::tune(&stream);
    let handshake = handshake::dial(&stream, &shared.config, peer, host);
    match shared.unless_closing(handshake).await? {
        Ok(connected) => {
            let started = Instant::now();
            let deframer = Deframer::new(shared.config.message_size_max)
                .with_recycler(Arc::clone(&shared.config.frames) as _);
            // The link runs to its end even if the mesh closes, so that the queued frames are
            // written.
            link::run(connected, stream, deframer, Arc::clone(shared)).await;
            Some(Attempt::Linked(started.elapsed()))
        }
        Err(error) => {
            count(&shared.counters.handshakes_failed);
            shared.refusals.record(peer, Refusal::of_dial(&error));
            let (label, advice) = (error.label(), error.advice());
            warn!(%peer, %address, label, %error, advice, "replica handshake failed");
            Some(if error.is_refusal() {
                Attempt::Refused
            } else {
                Attempt::Broken
            })
        }
    }
}

/// Connects to the first of `addresses` that answers.
async fn connect(
    target: &Peer,
    addresses: Vec<IpAddr>,
    shared: &Shared,
) -> Option<(TcpStream, SocketAddr)> {
    let [least, most] = CONNECT_LIMITS;
    let peer = target.replica;
    let limit = shared.config.reconnect_period.clamp(least, most);
    for ip in addresses {
        let address = SocketAddr::new(ip, target.port);
        match runtime::timeout(limit, TcpStream::connect(address)).await {
            Some(Ok(stream)) => return Some((stream, address)),
            Some(Err(error)) => debug!(%peer, %address, %error, "dialing a replica failed"),
            None => debug!(%peer, %address, "dialing a replica timed out"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);

    #[test]
    fn retries_are_quick_for_a_while_and_then_keep_the_period() {
        let mut pace = Pace::new(PERIOD);
        let pauses: Vec<u128> = (0..7)
            .map(|_| pace.after(Attempt::Unreachable).as_millis())
            .collect();
        assert_eq!(pauses, [50, 100, 200, 200, 200, 200, 200]);
        pace.since -= PERIOD * OUTAGE_DIVISOR;
        let later: Vec<u128> = (0..6)
            .map(|_| pace.after(Attempt::Unreachable).as_millis())
            .collect();
        assert_eq!(later, [200, 400, 800, 1600, 3200, 5000]);
    }

    #[test]
    fn a_good_link_makes_the_next_retries_quick_and_a_short_one_does_not() {
        let mut pace = Pace::new(PERIOD);
        pace.since -= PERIOD * OUTAGE_DIVISOR;
        while pace.after(Attempt::Unreachable) < PERIOD {}
        let short = Attempt::Linked(Duration::from_millis(3));
        assert_eq!(pace.after(short), PERIOD);
        assert_eq!(pace.after(Attempt::Linked(GOOD_LINK)), RETRY_FIRST);
        assert_eq!(pace.after(Attempt::Unreachable), RETRY_FIRST * 2);
    }

    #[test]
    fn a_refusal_is_not_answered_with_haste() {
        let mut pace = Pace::new(PERIOD);
        while pace.after(Attempt::Refused) < PERIOD {}
        assert_eq!(pace.after(Attempt::Refused), PERIOD);
    }

    #[test]
    fn no_pause_is_longer_than_the_period() {
        let mut pace = Pace::new(Duration::from_millis(80));
        let pauses: Vec<u128> = (0..4)
            .map(|_| pace.after(Attempt::Unreachable).as_millis())
            .collect();
        assert_eq!(pauses, [50, 80, 80, 80]);
    }
}
