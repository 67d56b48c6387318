//! Reads the text of the file for `apply`, and finds the line of a position in it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::tools::connect::Outcome;
use crate::tools::words;

/// The largest file, which is enough for several hundred thousand topics.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why a line of the file cannot be applied.
pub(super) struct Problem {
    pub(super) line: usize,
    pub(super) cause: String,
}

pub(super) struct Source {
    /// How messages name the file.
    pub(super) name: String,
    pub(super) text: String,
    /// The position of each newline in `text`.
    line_ends: Vec<usize>,
}

impl Source {
    pub(super) fn read(path: &Path) -> Outcome<Self> {
        let mut bytes = Vec::new();
        let (name, read) = if path == Path::new("-") {
            let read = io::stdin().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
            ("standard input".to_owned(), read)
        } else {
            let read = File::open(path)
                .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
            (path.display().to_string(), read)
        };
        let length = read.map_err(|error| format!("cannot read {name}: {error}"))?;
        if length as u64 > FILE_BYTES_MAX {
            let limit = words::bytes(FILE_BYTES_MAX);
            return Err(format!("{name} has more than {limit}; split it").into());
        }
        let text = decode(&bytes).map_err(|line| {
            format!("{name}, line {line}: this is not UTF-8; save the file in that encoding")
        })?;
        Ok(Self {
            name,
            line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
            text,
        })
    }

    pub(super) fn line_at(&self, position: usize) -> usize {
        self.line_ends.partition_point(|end| *end < position) + 1
    }
}

/// Returns the text, or the first line that cannot be decoded.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // TOML has no zero byte, and would name it less clearly.
    let is_bad = |letter| letter == '\0' || is_malformed && letter == char::REPLACEMENT_CHARACTER;
    match text.split_once(is_bad) {
        Some((before, _)) => Err(before.matches('\n').count() + 1),
        None => Ok(text.into_owned()),
    }
}
