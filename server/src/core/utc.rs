//! Formats timestamps for messages and reports that people read. They are in UTC, since the
//! reader's time zone is not known.

use jiff::Timestamp;

/// Formats microseconds since the epoch with a `strftime` pattern.
pub(crate) fn format(micros: u64, pattern: &str) -> String {
    let time = Timestamp::from_second((micros / 1_000_000).cast_signed());
    time.unwrap_or(Timestamp::MAX).strftime(pattern).to_string()
}

/// Formats microseconds since the epoch as all messages show them. Commands also parse this format.
pub(crate) fn text(micros: u64) -> String {
    format(micros, "%Y-%m-%d %H:%M:%S UTC")
}
