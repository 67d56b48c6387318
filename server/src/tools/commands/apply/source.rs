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

/// Returns the text without its byte order mark, or the first line that cannot be decoded.
/// Windows PowerShell saves the output of a command as UTF-16 with such a mark.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    let line_after = |text: &str| text.matches('\n').count() + 1;
    let (units, unit_of): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xff, 0xfe, units @ ..] => (units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => (units, u16::from_be_bytes),
        _ => {
            let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            // UTF-16 without a mark is valid UTF-8 with many zeros.
            return match text.split_once('\0') {
                Some((before, _)) => Err(line_after(before)),
                None if text.len() < bytes.len() => Err(line_after(text)),
                None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
            };
        }
    };
    let pairs = units.chunks_exact(2).map(|it| unit_of([it[0], it[1]]));
    let mut text = String::new();
    for letter in char::decode_utf16(pairs) {
        match letter {
            Ok('\0') | Err(_) => return Err(line_after(&text)),
            Ok(letter) => text.push(letter),
        }
    }
    if units.len().is_multiple_of(2) {
        Ok(text)
    } else {
        Err(line_after(&text))
    }
}
