//! The text of log lines: levels as people write them, and names that cannot forge a line.

use std::fmt;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// `directives` with other usual names of levels replaced by ours.
pub(crate) fn with_known_levels(directives: &str) -> String {
    let directive = |text: &str| {
        let (target, level) = text.split_at(text.rfind('=').map_or(0, |at| at + 1));
        let level = match level.trim().to_ascii_lowercase().as_str() {
            "warning" => "warn",
            "information" => "info",
            "err" | "fatal" | "critical" => "error",
            _ => level.trim(),
        };
        format!("{}{level}", target.trim())
    };
    directives
        .split(',')
        .map(directive)
        .collect::<Vec<_>>()
        .join(",")
}

/// Whether `directives` are only words that would be taken for names of other programs' modules,
/// which turns all logging off.
pub(crate) fn names_no_level(directives: &str) -> bool {
    with_known_levels(directives).split(',').all(|word| {
        word.parse::<LevelFilter>().is_err()
            && !word.starts_with("biplane")
            && !word.contains(['=', '['])
    })
}

/// Writes the fields of an event with their control characters escaped.
pub(super) struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        text.chars()
            .try_for_each(|letter| match letter.is_control() {
                true => write!(writer, "{}", letter.escape_default()),
                false => writer.write_char(letter),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_names_of_levels_are_read_and_other_words_are_noticed() {
        assert_eq!(
            with_known_levels(" Warning, biplane_vsr=FATAL"),
            "warn,biplane_vsr=error"
        );
        for level in [
            "warning",
            "off",
            "INFO",
            "biplane_server",
            "x=debug",
            "loud,info",
        ] {
            assert!(!names_no_level(level), "{level}");
        }
        assert!(names_no_level("verbose") && names_no_level("inof"));
    }
}
