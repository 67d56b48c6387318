//! Tracks which expiring access tokens HTTP clients use. Such a client keeps no connection to the
//! core, so only its requests show that it runs.

use std::collections::BTreeMap;

use biplane_metadata_plane::TokenMark;
use biplane_vsr::constants::ticks_from_secs;

/// A token is in use once its requests span this time, so that a single command does not count.
const SPAN_TICKS: u64 = ticks_from_secs(60);
/// A token is no longer in use after this time without a request.
const IDLE_TICKS: u64 = ticks_from_secs(300);

struct Use {
    token: TokenMark,
    first_tick: u64,
    last_tick: u64,
}

/// The recent uses, by the token's owner and id.
#[derive(Default)]
pub(super) struct TokenUses(BTreeMap<(u32, u64), Use>);

impl TokenUses {
    pub(super) fn record(&mut self, owner: u32, token: TokenMark, now: u64) {
        if token.expiry.is_some() {
            let first = Use {
                token,
                first_tick: now,
                last_tick: now,
            };
            self.0.entry((owner, token.id)).or_insert(first).last_tick = now;
        }
    }

    pub(super) fn forget_idle(&mut self, now: u64) {
        self.0.retain(|_, it| now < it.last_tick + IDLE_TICKS);
    }

    /// Returns each token in use, with its owner.
    pub(super) fn in_use(&self) -> impl Iterator<Item = (u32, TokenMark)> {
        let uses = self.0.iter();
        uses.filter(|(_, it)| it.last_tick - it.first_tick >= SPAN_TICKS)
            .map(|((owner, _), it)| (*owner, it.token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_in_use_from_a_minute_of_requests_until_they_stop() {
        let (mut uses, token) = (TokenUses::default(), TokenMark::new(7, Some(9)));
        for (now, count) in [(0, 0), (SPAN_TICKS - 1, 0), (SPAN_TICKS, 1)] {
            uses.record(1, token, now);
            uses.record(1, TokenMark::new(8, None), now);
            assert_eq!(uses.in_use().count(), count);
        }
        for (idle, count) in [(IDLE_TICKS - 1, 1), (IDLE_TICKS, 0)] {
            uses.forget_idle(SPAN_TICKS + idle);
            assert_eq!(uses.in_use().count(), count);
        }
    }
}
