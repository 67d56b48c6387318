//! Fits the tables and sentences of `biplane status` into 80 columns.

use super::table::columns;

pub(super) const WIDTH: usize = 80;
/// The further indentation of a line that continues another.
const HANGING_INDENT: usize = 2;

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Like [`columns`], but the columns that do not fit continue in another table. Each table begins
/// with the first `keys` columns.
pub(super) fn tables(lines: &[Vec<String>], keys: usize) -> String {
    let part = |from: usize, to: usize| {
        let cells = |line: &Vec<String>| [&line[..keys], &line[from..to]].concat();
        columns(&Vec::from_iter(lines.iter().map(cells)))
    };
    let count = lines[0].len();
    let mut parts = Vec::new();
    let mut from = keys;
    while from < count {
        let fits = |to: &usize| part(from, *to).lines().all(|line| width(line) <= WIDTH);
        let to = (from + 1..=count).rfind(fits).unwrap_or(from + 1);
        parts.push(part(from, to));
        from = to;
    }
    parts.join("\n")
}

/// Breaks long lines at spaces. A word, or a command in backticks, stays whole even if it is longer
/// than a line, because operators copy paths and commands.
pub(super) fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let mut rest = line.trim_start_matches(' ');
        let first_indent = line.len() - rest.len();
        let mut indent = first_indent;
        loop {
            let (head, tail) = split(rest, WIDTH.saturating_sub(indent));
            out.extend([&" ".repeat(indent), head.trim_end_matches(' '), "\n"]);
            rest = tail.trim_start_matches(' ');
            indent = first_indent + HANGING_INDENT;
            if rest.is_empty() {
                break;
            }
        }
    }
    out
}

/// Splits at the last space that leaves a head of at most `room` columns, or else at the first.
fn split(text: &str, room: usize) -> (&str, &str) {
    if width(text) <= room {
        return (text, "");
    }
    let mut is_in_command = false;
    let mut end = None;
    for (column, (at, character)) in text.char_indices().enumerate() {
        match character {
            _ if column > room && end.is_some() => break,
            '`' => is_in_command = !is_in_command && text[at + 1..].contains('`'),
            ' ' if !is_in_command => end = Some(at),
            _ => {}
        }
    }
    text.split_at(end.unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_breaks_only_beyond_the_width_and_never_in_a_word_or_a_command() {
        let full = format!("  {} ü\n\n", "ä".repeat(76));
        assert_eq!(wrapped(&full), full);
        let word = "a".repeat(70);
        assert_eq!(
            wrapped(&format!("  {word} run `biplane drain` now")),
            format!("  {word} run\n    `biplane drain` now\n")
        );
        assert_eq!(
            wrapped(&format!("see {word}{word} or `biplane lead {word}`.")),
            format!("see\n  {word}{word}\n  or\n  `biplane lead {word}`.\n")
        );
        assert_eq!(
            wrapped(&format!("a`b {word} and the rest")),
            format!("a`b {word} and\n  the rest\n")
        );
    }
}
