//! Shares the free disk space among the state transfers and segment repairs of a node that
//! compresses its segments.
//!
//! Both write a segment plain, and have it compressed afterwards. Many of them at once could fill a
//! disk that has room for all their results, and leave none for a compressed copy. So each *claims*
//! space before it begins a segment, and keeps the claim until that segment is compressed.
//!
//! A claim is granted if it fits into the free space beside the other granted ones. Otherwise it
//! waits for its turn to run alone. The least that a node needs is thus room for one plain segment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::config::options::RecoveryOptions;

/// A plane's claims on disk space. A host with several planes passes them to a [`SpaceTurns`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceDemand {
    granted_bytes: u64,
    is_waiting: bool,
    has_turn: bool,
}

/// What a plane must know about the claims of the node's other planes. The default is right for a
/// node with one plane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceShare {
    granted_elsewhere: u64,
    /// Whether the plane may grant only the claims that fit.
    lacks_turn: bool,
}

/// Lets the planes of a node that [compresses](crate::RecoveryOptions::compresses) take turns when
/// disk space is too short for all their state transfers and repairs.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SpaceTurns {
    /// The plane that has the turn, or had it last.
    plane: usize,
    is_given: bool,
    granted_bytes: u64,
}

impl SpaceTurns {
    /// Moves the turn, given the demand of each plane. A demand may be some ticks old, so each step
    /// waits until the plane's demand shows that it has seen the previous one.
    pub fn tick(&mut self, demands: &[SpaceDemand]) {
        let granted = demands.iter().map(|it| it.granted_bytes);
        self.granted_bytes = granted.fold(0, u64::saturating_add);
        let Some(last) = demands.get(self.plane) else {
            return;
        };
        if self.is_given {
            self.is_given = !last.has_turn || last.is_waiting && last.granted_bytes == 0;
        } else if !last.has_turn {
            let mut in_turn = (1..=demands.len()).map(|step| (self.plane + step) % demands.len());
            if let Some(next) = in_turn.find(|plane| demands[*plane].is_waiting) {
                (self.plane, self.is_given) = (next, true);
            }
        }
    }

    /// Returns the value for the next [tick](crate::Conditions::space_share) of the plane with this
    /// index and demand.
    pub fn share(&self, plane: usize, demand: SpaceDemand) -> SpaceShare {
        SpaceShare {
            granted_elsewhere: self.granted_bytes.saturating_sub(demand.granted_bytes),
            lacks_turn: !self.is_given || plane != self.plane,
        }
    }
}

/// The claims of one plane.
#[derive(Debug, Default)]
pub(crate) struct SpaceClaims {
    granted_bytes: Arc<AtomicU64>,
    /// The tickets of the claims that wait, oldest first. One without a second owner is void.
    tickets: VecDeque<Arc<()>>,
    /// The plane's part of the free space.
    free_bytes: u64,
    /// Whether a claim that does not fit may run, once the plane has no other.
    allows_one: bool,
    has_turn: bool,
}

/// The space for one segment. Dropping it returns the space, so a closed group cannot leak any.
///
/// Until it is granted, its owner must call [`SpaceClaims::try_grant`] on every tick or drop it,
/// because later claims wait behind it.
#[derive(Debug)]
pub(crate) struct SpaceClaim {
    bytes: u64,
    state: ClaimState,
    has_lacked_space: bool,
}

#[derive(Debug)]
enum ClaimState {
    New,
    Waiting(Arc<()>),
    Granted(Arc<AtomicU64>),
}

impl SpaceClaims {
    /// Takes the conditions of a tick on a node with so many `planes`.
    pub(crate) fn update(
        &mut self,
        (free_bytes, planes): (u64, usize),
        share: SpaceShare,
        is_compressor_busy: bool,
    ) {
        // All planes may grant claims before the next tick, so each gets only a part.
        self.free_bytes = free_bytes.saturating_sub(share.granted_elsewhere) / planes as u64;
        self.has_turn = !share.lacks_turn;
        // The host's own compression frees space too, and needs some to do so.
        self.allows_one = self.has_turn && share.granted_elsewhere == 0 && !is_compressor_busy;
        self.drop_void_tickets();
    }

    pub(crate) fn demand(&self) -> SpaceDemand {
        SpaceDemand {
            granted_bytes: self.granted_bytes.load(Ordering::Relaxed),
            is_waiting: !self.tickets.is_empty(),
            has_turn: self.has_turn,
        }
    }

    fn drop_void_tickets(&mut self) {
        while (self.tickets.front()).is_some_and(|it| Arc::strong_count(it) == 1) {
            self.tickets.pop_front();
        }
    }

    /// Grants a new claim only if it fits now.
    pub(crate) fn grant_if_fits(&mut self, mut claim: SpaceClaim) -> Option<SpaceClaim> {
        (self.fits(&claim) && self.try_grant(&mut claim)).then_some(claim)
    }

    fn fits(&self, claim: &SpaceClaim) -> bool {
        let granted = self.granted_bytes.load(Ordering::Relaxed);
        granted.saturating_add(claim.bytes) < self.free_bytes
    }

    /// Returns whether the segment of `claim` may be written.
    pub(crate) fn try_grant(&mut self, claim: &mut SpaceClaim) -> bool {
        self.drop_void_tickets();
        let is_first = match (&claim.state, self.tickets.front()) {
            (ClaimState::Granted(_), _) => return true,
            (ClaimState::Waiting(own), Some(first)) => Arc::ptr_eq(own, first),
            (_, first) => first.is_none(),
        };
        let granted = self.granted_bytes.load(Ordering::Relaxed);
        let fits = self.fits(claim);
        claim.has_lacked_space |= !fits;
        if fits || self.allows_one && granted == 0 && is_first {
            self.granted_bytes.fetch_add(claim.bytes, Ordering::Relaxed);
            claim.state = ClaimState::Granted(Arc::clone(&self.granted_bytes));
            return true;
        }
        if let ClaimState::New = claim.state {
            let ticket = Arc::new(());
            self.tickets.push_back(Arc::clone(&ticket));
            claim.state = ClaimState::Waiting(ticket);
        }
        false
    }
}

impl SpaceClaim {
    /// Asks for the space to write `plain_bytes` and their compressed copy.
    pub(crate) fn new(plain_bytes: u64, options: &RecoveryOptions) -> Self {
        let bytes = plain_bytes.saturating_mul(options.space_claim_factor);
        Self {
            bytes: bytes.max(1),
            state: ClaimState::New,
            has_lacked_space: false,
        }
    }

    /// Whether the claim did not fit at some time.
    pub(crate) fn has_lacked_space(&self) -> bool {
        self.has_lacked_space
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        if let ClaimState::Granted(granted_bytes) = &self.state {
            granted_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_vsr::Prng;

    use super::*;

    fn claim(plain_bytes: u64) -> SpaceClaim {
        SpaceClaim::new(plain_bytes, &RecoveryOptions::default())
    }

    #[test]
    fn claims_that_fit_run_together_and_the_others_alone_in_turn() {
        let mut claims = SpaceClaims::default();
        claims.update((100, 1), SpaceShare::default(), false);
        let [mut small, mut large, mut gone, mut later, mut tiny] =
            [30, 500, 500, 500, 10].map(claim);
        let granted = [&mut small, &mut large, &mut gone, &mut later, &mut tiny]
            .map(|claim| claims.try_grant(claim));
        assert_eq!(granted, [true, false, false, false, true]);
        assert!(large.has_lacked_space() && !small.has_lacked_space());
        drop((small, tiny, gone));
        assert!(!claims.try_grant(&mut later) && claims.try_grant(&mut large));
        assert!(!claims.try_grant(&mut later));
        drop(large);
        for is_compressor_busy in [true, false] {
            claims.update((100, 1), SpaceShare::default(), is_compressor_busy);
            assert_eq!(claims.try_grant(&mut later), !is_compressor_busy);
        }
    }

    /// Each plane always has a claim that does not fit, and handles its ticks late.
    #[test]
    fn planes_take_turns_however_late_they_run() {
        const PLANES: usize = 3;
        let mut random = Prng::new(1);
        let mut turns = SpaceTurns::default();
        let mut planes = [(); PLANES].map(|()| (SpaceClaims::default(), claim(9), VecDeque::new()));
        let mut finished = [0; PLANES];
        for _ in 0..5_000 {
            let demands = planes.each_ref().map(|(claims, ..)| claims.demand());
            turns.tick(&demands);
            for (index, (claims, own, ticks)) in planes.iter_mut().enumerate() {
                ticks.push_back(turns.share(index, demands[index]));
                if random.up_to(3) > 0 {
                    continue;
                }
                for share in ticks.drain(..) {
                    claims.update((0, PLANES), share, false);
                    if claims.try_grant(own) && random.up_to(9) == 0 {
                        *own = claim(9);
                        finished[index] += 1;
                    }
                }
            }
            let running = planes.iter().filter(|it| it.0.demand().granted_bytes > 0);
            assert!(running.count() <= 1);
        }
        assert!(finished.iter().all(|count| *count > 40), "{finished:?}");
    }
}
