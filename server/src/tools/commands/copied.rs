//! The record of which messages `biplane topic copy` has written. They have the timestamps of the
//! copy, so a search by time among them finds the wrong message.
//!
//! The record is the external offset of one group in each partition: the offset below which the
//! messages are copied. A backup keeps it with the messages, and a purge deletes it with them.
//!
//! `produce --from-json` leaves no record, so its messages are recognized by their origin
//! timestamps.

use super::values::TIMESTAMPS;
use crate::tools::connect::Outcome;

/// Users delete the checkpoint groups by their prefix, so this name has another.
pub(super) const GROUP: &str = "biplane-copied";
/// It puts the stored number beyond every real offset, so that the group has no lag.
const BIAS: u64 = 1 << 62;
/// The microseconds that an ordinary send may take, with the error of its producer's clock.
const SEND_DELAY_MAX: u64 = 60_000_000;
const ADVICE: &str = "Add `--timestamps origin` to go by their producers' clocks, or `--timestamps \
                      server` for the time of the copy";

/// The external offset which says that the messages below `limit` are copied.
pub(super) fn encode(limit: u64) -> u64 {
    BIAS + limit
}

/// Refuses the result of a search by timestamp, if the message at `found` is a copied one. `record`
/// is the external offset of [`GROUP`] in that partition.
pub(super) fn check_search(partition: u32, found: u64, record: Option<u64>) -> Outcome<()> {
    if record.is_none_or(|record| encode(found) >= record) {
        return Ok(());
    }
    Err(format!(
        "this time cannot be found in partition {partition}: `topic copy` has written messages \
         since then, and they have the time of the copy as their timestamp. {ADVICE}"
    )
    .into())
}

/// Refuses a search for the time `micros` that leads to a partition's oldest message, if that one
/// was created before the time and imported after it. The search would select every message.
/// `timestamp` and `origin` are those of the message found, and `created_at` is the topic's.
pub(super) fn check_import(
    partition: u32,
    micros: u64,
    (timestamp, origin): (u64, u64),
    created_at: u64,
    is_oldest: impl FnOnce() -> Outcome<bool>,
) -> Outcome<()> {
    let imported_after = created_at.max(timestamp.saturating_sub(SEND_DELAY_MAX));
    if !((TIMESTAMPS.start..micros).contains(&origin) && micros < imported_after && is_oldest()?) {
        return Ok(());
    }
    Err(format!(
        "this time cannot be found in partition {partition}: it has older messages that were \
         stored after it, as by `produce --from-json`. {ADVICE}"
    )
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_is_told_from_a_slow_send() {
        let at = |seconds: u64| TIMESTAMPS.start + seconds * 1_000_000;
        // The search is for second 100.
        for (created_at, stored, origin, is_oldest, is_refused) in [
            (101, 102, at(99), true, true),
            (0, 161, at(99), true, true),
            (0, 160, at(99), true, false),
            (0, 161, at(99), false, false),
            (101, 161, at(100), true, false),
            (101, 161, 0, true, false),
        ] {
            let times = (at(stored), origin);
            let checked = check_import(0, at(100), times, at(created_at), || Ok(is_oldest));
            assert_eq!(checked.is_err(), is_refused, "{created_at} {times:?}");
        }
    }
}
