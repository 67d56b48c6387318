//! Formats timestamps for text that people read, such as logs, errors and command output. They are
//! in UTC, since the reader's time zone is not known.

use jiff::Timestamp;

/// Formats microseconds since the Unix epoch with a `strftime` pattern.
pub fn format(micros: u64, pattern: &str) -> String {
    let time = Timestamp::from_second((micros / 1_000_000).cast_signed());
    time.unwrap_or(Timestamp::MAX).strftime(pattern).to_string()
}

/// Formats microseconds since the Unix epoch in the standard form, which commands also parse.
pub fn text(micros: u64) -> String {
    format(micros, "%Y-%m-%d %H:%M:%S UTC")
}
