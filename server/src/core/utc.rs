//! Times as people read them. They are in UTC, since the zone of the reader is not known.

use jiff::Timestamp;

/// Microseconds since the epoch in a format of `strftime`.
pub(crate) fn format(micros: u64, pattern: &str) -> String {
    let time = Timestamp::from_second((micros / 1_000_000).cast_signed());
    time.unwrap_or(Timestamp::MAX).strftime(pattern).to_string()
}

/// The same in the format of all messages, which commands also read.
pub(crate) fn text(micros: u64) -> String {
    format(micros, "%Y-%m-%d %H:%M:%S UTC")
}
