//! The text of log lines: a name that a client chose cannot forge a line.

use std::fmt;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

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
