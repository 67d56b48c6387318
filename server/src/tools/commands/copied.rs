//! The record of which messages `biplane topic copy` has written. They have the timestamps of the
//! copy, so a search by time among them finds the wrong message.
//!
//! The record is the external offset of one group in each partition: the offset below which the
//! messages are copied. A backup keeps it with the messages, and a purge deletes it with them.

use crate::tools::connect::Outcome;

/// Users delete the checkpoint groups by their prefix, so this name has another.
pub(super) const GROUP: &str = "biplane-copied";
/// It puts the stored number beyond every real offset, so that the group has no lag.
const BIAS: u64 = 1 << 62;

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
         since then, and they have the time of the copy as their timestamp. Add `--timestamps \
         origin` to go by their producers' clocks, or `--timestamps server` for the time of the \
         copy"
    )
    .into())
}
