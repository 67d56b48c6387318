//! Names, durations, sizes and positions as people type them.

use std::ops::Range;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::Date;

use crate::config::{ConfigDuration, ConfigSize};
use crate::driver::os::clock;

/// How the protocol says that there is no limit.
pub(super) const UNLIMITED: u64 = u64::MAX;
/// Numbers of 16 digits are the microseconds of the years 2001 to 2286. A partition would need a
/// million messages a second for 31 years to reach such an offset.
pub(super) const TIMESTAMPS: Range<u64> = 10_u64.pow(15)..10_u64.pow(16);
const SECOND: u64 = 1_000_000;
/// The units in which times are shown, each with its microseconds.
const TIME_UNITS: [(&str, u64); 6] = [
    ("d", 86_400 * SECOND),
    ("h", 3_600 * SECOND),
    ("m", 60 * SECOND),
    ("s", SECOND),
    ("ms", 1_000),
    ("us", 1),
];

pub(super) fn name(text: &str) -> Result<String, String> {
    match text.len() {
        1..=255 => Ok(text.to_owned()),
        _ => Err("a name has 1 to 255 bytes".to_owned()),
    }
}

/// The HTTP API would take a number for an id wherever it is used afterwards.
pub(super) fn new_name(text: &str) -> Result<String, String> {
    match text.parse::<u32>() {
        Ok(_) => Err(format!(
            "{text} would be read as an id; put a letter into the name"
        )),
        Err(_) => name(text),
    }
}

fn is_unlimited(text: &str) -> bool {
    ["forever", "never", "none", "unlimited"].contains(&text.trim().to_lowercase().as_str())
}

/// Microseconds, or [`UNLIMITED`].
pub(super) fn duration(text: &str) -> Result<u64, String> {
    const HINT: &str = "write for example 90m, 7d or forever";
    if is_unlimited(text) {
        return Ok(UNLIMITED);
    }
    if text
        .split(|it: char| !it.is_alphabetic())
        .any(|unit| unit == "M")
    {
        return Err(format!("M could be minutes or months; {HINT}"));
    }
    match ConfigDuration::parse(text).map(|time| u64::try_from(time.0.as_micros())) {
        Ok(Err(_)) => Err(format!("is too long; {HINT}")),
        Ok(Ok(micros)) if micros > 0 => Ok(micros),
        _ => Err(format!("is not a time above zero; {HINT}")),
    }
}

/// Parses a size in bytes, or [`UNLIMITED`]. `10gb` means bytes too, never bits.
pub(super) fn size(text: &str) -> Result<u64, String> {
    if is_unlimited(text) {
        return Ok(UNLIMITED);
    }
    match ConfigSize::parse(&text.to_uppercase()) {
        Ok(ConfigSize(bytes)) if bytes > 0 => Ok(bytes),
        _ => Err("is not a size above zero; write for example 500MB, 10GiB or unlimited".into()),
    }
}

/// In the largest unit that [`size`] reads back exactly.
pub(super) fn size_text(bytes: u64) -> String {
    let units = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("kB", 1_000),
    ];
    let texts = units.map(|(unit, factor)| format!("{}{unit}", bytes / factor));
    let exact = texts.into_iter().find(|text| size(text) == Ok(bytes));
    exact.unwrap_or_else(|| bytes.to_string())
}

/// Reads back what [`duration_text`] wrote. [`duration`] computes in floating point, and so may
/// round a time of many months that an SDK has set to the microsecond.
pub(super) fn exact_duration(text: &str) -> Option<u64> {
    let (count, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
    let (_, size) = TIME_UNITS.iter().find(|(name, _)| *name == unit)?;
    let micros = count.parse::<u64>().ok()?.checked_mul(*size);
    micros.filter(|micros| *micros > 0)
}

/// In the largest unit that is exact.
pub(super) fn duration_text(micros: u64) -> String {
    match TIME_UNITS
        .iter()
        .find(|(_, size)| micros.is_multiple_of(*size))
    {
        // A topic stores no limit as zero too.
        Some((unit, size)) if ![0, UNLIMITED].contains(&micros) => {
            format!("{}{unit}", micros / size)
        }
        _ => "forever".to_owned(),
    }
}

/// `KEY=VALUE`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text
        .split_once('=')
        .and_then(|(key, value)| name(key).ok().zip(name(value).ok()));
    pair.ok_or_else(|| "write KEY=VALUE, each of 1 to 255 bytes".to_owned())
}

/// Where in a partition reading begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    End,
    /// This many messages before the end.
    BeforeEnd(u64),
    Offset(u64),
    /// Microseconds since the epoch.
    Time(u64),
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let since_epoch = |micros: i64| Self::Time(micros.try_into().unwrap_or(0));
        match text.to_lowercase().as_str() {
            "start" | "beginning" | "earliest" => return Ok(Self::Start),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }
        if text.starts_with('+') {
            return Err("only `group seek` takes a distance, in offsets such as +2".to_owned());
        }
        if let Ok(number) = text.parse::<u64>() {
            return Ok(if TIMESTAMPS.contains(&number) {
                Self::Time(number)
            } else {
                Self::Offset(number)
            });
        }
        // The second form is the one that commands print.
        if let Ok(time) = text.replace(" UTC", "Z").parse::<Timestamp>() {
            return Ok(since_epoch(time.as_microsecond()));
        }
        if let Ok(day) = Date::strptime("%Y-%m-%d", text.trim()) {
            if text.trim().find('-') != Some(4) {
                return Err("write the year first and in full, as in 2026-01-31".to_owned());
            }
            let midnight = day.duration_since(jiff::civil::date(1970, 1, 1));
            return Ok(since_epoch(midnight.as_secs() * 1_000_000));
        }
        match duration(text.trim_start_matches('-').trim_end_matches("ago")) {
            Ok(age) if age != UNLIMITED => Ok(Self::Time(clock::wall_micros().saturating_sub(age))),
            _ => Err(
                "write start, end, an offset, an age such as 2h, a day such as 2026-01-31, \
                      or a time with its zone such as 2026-01-31T09:00:00Z"
                    .to_owned(),
            ),
        }
    }
}

/// The timestamps that a [`Position::Time`] is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Timestamps {
    /// By the producers' clocks, which `topic copy` keeps. The search reads the whole partition
    Origin,
    /// By the cluster's clock, even where that is the time of a copy
    Server,
}

/// Where a seek leads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Destination {
    At(Position),
    /// This many offsets from the group's current position.
    By(i64),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(distance) if text.starts_with(['+', '-']) => Ok(Self::By(distance)),
            _ => text.parse().map(Self::At),
        }
    }
}
