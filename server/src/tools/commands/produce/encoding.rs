//! Byte order marks, and warnings about text whose lines are probably not what the user means.

use crate::tools::words;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Removes the marks from the beginning of a line. Each of several joined files may begin with
/// one, and an empty file has nothing else.
pub(super) fn remove_marks(line: &mut Vec<u8>) {
    if line.starts_with(UTF8_MARK) {
        let marks = line.chunks(UTF8_MARK.len());
        let count = marks.take_while(|bytes| *bytes == UTF8_MARK).count();
        line.drain(..count * UTF8_MARK.len());
    }
}

/// Gives each warning once.
#[derive(Default)]
pub(super) struct Warnings {
    has_named_utf16: bool,
    has_named_mark: bool,
}

impl Warnings {
    pub(super) fn check_utf16(&mut self, text: &[u8], line: u64) {
        let is_marked = UTF16_MARKS.iter().any(|mark| text.starts_with(mark));
        if !self.has_named_utf16 && (is_marked || line == 1 && has_alternating_zeros(text)) {
            self.has_named_utf16 = true;
            words::complain(format_args!(
                "the input may be UTF-16 from line {line} on, and is read as bytes; `iconv` \
                 converts it"
            ));
        }
    }

    pub(super) fn check_marks(&mut self, text: &[u8], line: u64) {
        // The search for one byte is much faster, and rules out most lines.
        if !self.has_named_mark
            && text.contains(&UTF8_MARK[0])
            && text.windows(UTF8_MARK.len()).any(|it| it == UTF8_MARK)
        {
            self.has_named_mark = true;
            words::complain(format_args!(
                "line {line} has a byte order mark within it, and is sent as one message; if \
                 files were joined, one lacks its last newline, which `awk 1 FILES` adds"
            ));
        }
    }
}

/// Whether it begins like Latin letters in UTF-16 of either byte order.
fn has_alternating_zeros(text: &[u8]) -> bool {
    matches!(
        text,
        [1..=0xff, 0, 1..=0xff, 0, ..] | [0, 1..=0xff, 0, 1..=0xff, ..]
    )
}
