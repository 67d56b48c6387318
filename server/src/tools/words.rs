//! How the commands put sizes, times and names into words.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::ops::Range;
use std::process::ExitCode;

use biplane_metadata_plane::state::MetadataState;
use biplane_wire::GroupId;

use crate::config::ConfigSize;
pub(super) use crate::core::utc::text as time;

/// Prints a line.
pub(super) fn say(line: impl Display) {
    println!("{}", printable(&line.to_string()));
}

/// Prints why a command failed.
pub(super) fn complain(error: impl Display) {
    let _ = writeln!(io::stderr(), "biplane: {}", printable(&error.to_string()));
}

/// Prints the error, if there is one, and returns the exit code.
pub(super) fn exit_code(outcome: Result<(), impl Display>) -> ExitCode {
    outcome
        .map_err(complain)
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Escapes what a terminal would act on, line breaks and changes of direction included.
fn printable(text: &str) -> String {
    let escape = |it: char| match it {
        '"' | '\'' | '\\' => it.to_string(),
        _ => it.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}

pub(super) fn bytes(count: u64) -> String {
    ConfigSize(count).rounded()
}

/// A rounded duration, as the cluster page writes it.
pub(super) fn span(seconds: u64) -> String {
    let units = [(86_400, "days"), (3_600, "h"), (60, "min")];
    let fitting = units.into_iter().find(|(length, _)| seconds >= 2 * length);
    let (length, unit) = fitting.unwrap_or((1, "s"));
    format!("{} {unit}", seconds.saturating_add(length / 2) / length)
}

/// The bytes in a size of the HTTP API, such as `1048.577 KB`. It has at most three decimals, and
/// is exact, which floating point would spoil.
pub(super) fn bytes_in(size: &str) -> Option<u64> {
    let (amount, unit) = size.split_once(' ')?;
    let (whole, decimals) = amount.split_once('.').unwrap_or((amount, ""));
    let thousandths: u128 = format!("{whole}{decimals:0<3}").parse().ok()?;
    let unit = ConfigSize::parse(&format!("1 {unit}")).ok()?.0;
    (thousandths.checked_mul(unit.into())? / 1000)
        .try_into()
        .ok()
}

pub(super) fn messages(count: u64) -> String {
    counted(count, "message")
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A range that ends at `u64::MAX` has no known end.
pub(super) fn offsets(range: &Range<u64>) -> String {
    match (range.start, range.end) {
        (first, u64::MAX) => format!("offsets from {first} on"),
        (first, end) if end <= first + 1 => format!("offset {first}"),
        (first, end) => format!("offsets {first} to {}", end - 1),
    }
}

/// A partition by name, as far as `state` knows it, and by number.
pub(super) fn partition(state: &MetadataState, group: GroupId) -> String {
    let Some(key) = group.unpack() else {
        return "the metadata".to_owned();
    };
    let number = format!("{}/{}/{}", key.stream, key.topic, key.partition);
    let stream = state.streams().by_id().get(&key.stream);
    match stream.and_then(|stream| Some((stream, stream.topics().get(&key.topic)?))) {
        Some((stream, topic)) => format!(
            "stream {:?}, topic {:?}, partition {} ({number})",
            stream.name, topic.name, key.partition
        ),
        None => format!("partition {number}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_stay_text() {
        let shown = printable("\"größe\"\x1b[2J\n\u{9b}\u{202e}");
        assert_eq!(shown, r#""größe"\u{1b}[2J\n\u{9b}\u{202e}"#);
    }

    #[test]
    fn amounts_have_their_units() {
        let shown = [0, 1023, 1536, 5 << 30, 1 << 50].map(bytes);
        assert_eq!(shown, ["0 B", "1023 B", "1.5 KiB", "5.0 GiB", "1024.0 TiB"]);
        let shown = [119, 150, 7_200, 200_000].map(span);
        assert_eq!(shown, ["119 s", "3 min", "2 h", "2 days"]);
        assert_eq!(time(86_461_000_000), "1970-01-02 00:01:01 UTC");
    }

    #[test]
    fn the_cluster_page_has_the_same_units() {
        let script = include_str!("../driver/http/page/format.js");
        let unit = |amount: String| amount.split_once(' ').unwrap().1.to_owned();
        let sizes = [0, 10, 20, 30, 40].map(|power| unit(bytes(1 << power)));
        assert!(script.contains(&format!("SIZE_UNITS = {sizes:?};")));
        for name in [1, 120, 7_200, 172_800].map(span).map(unit) {
            assert!(script.contains(&format!(")}} {name}`;")), "{name}");
        }
    }
}
