//! The encoding of the lines that `produce` reads.

use std::fs::File;
use std::io::{self, Read, Take};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::tools::words;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_MARK_BYTES: usize = 2;

/// Converts input that begins with a byte order mark of UTF-16 to UTF-8, and passes on all other
/// input unchanged.
///
/// Each call reads the file at most once, and is `Interrupted` if that completes no character. The
/// reader of `encoding_rs_io` would block instead, and so delay a first line of one letter, or a
/// stop.
pub(super) struct Decoded {
    pub(super) file: Take<File>,
    state: State,
    /// Bytes that were read and not yet passed on.
    pending: Vec<u8>,
}

enum State {
    /// Too few bytes have arrived to tell the encoding.
    Unknown,
    Unchanged,
    Converting(Decoder),
    Malformed,
    Ended,
}

impl Decoded {
    pub(super) fn new(file: File, is_text: bool) -> Self {
        Self {
            file: file.take(u64::MAX),
            state: if is_text {
                State::Unknown
            } else {
                State::Unchanged
            },
            pending: Vec::new(),
        }
    }

    /// Whether a read returns without reading the file.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, State::Malformed | State::Ended)
    }
}

impl Read for Decoded {
    /// `output` must be the whole buffer of a `BufReader`, and not a few bytes.
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        match self.state {
            State::Unchanged => return self.file.read(output),
            State::Ended => return Ok(0),
            State::Malformed => {
                let cause = "it begins as UTF-16, and is not valid in that encoding";
                return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
            }
            State::Unknown | State::Converting(_) => {}
        }
        // UTF-8 takes at most 1.5 times the bytes, so all that is read fits.
        let half = output.len() / 2;
        let count = self.file.read(&mut output[..half])?;
        self.pending.extend_from_slice(&output[..count]);
        let is_last = count == 0;
        let is_decidable = self.pending.len() >= UTF16_MARK_BYTES || self.pending.is_ascii();
        if matches!(self.state, State::Unknown) && (is_decidable || is_last) {
            self.state = match Encoding::for_bom(&self.pending) {
                Some((found, _)) if found != UTF_8 => State::Converting(found.new_decoder()),
                _ => State::Unchanged,
            };
        }
        let written = match &mut self.state {
            State::Unknown => return Err(io::ErrorKind::Interrupted.into()),
            State::Converting(decoder) => {
                let (result, _, written) =
                    decoder.decode_to_utf8_without_replacement(&self.pending, output, is_last);
                match result {
                    DecoderResult::InputEmpty if is_last => self.state = State::Ended,
                    DecoderResult::InputEmpty => {}
                    _ => self.state = State::Malformed,
                }
                written
            }
            _ => self.pending.as_slice().read(output)?,
        };
        self.pending.clear();
        match self.state {
            State::Unchanged => Ok(written),
            _ if written == 0 => Err(io::ErrorKind::Interrupted.into()),
            _ => Ok(written),
        }
    }
}

/// Removes the marks from the beginning of a line. Each of several joined files may begin with
/// one, and an empty file has nothing else.
pub(super) fn remove_marks(line: &mut Vec<u8>) {
    if line.starts_with(UTF8_MARK) {
        let marks = line.chunks(UTF8_MARK.len());
        let count = marks.take_while(|bytes| *bytes == UTF8_MARK).count();
        line.drain(..count * UTF8_MARK.len());
    }
}

/// Warns of a mark within a line, and returns whether there is one.
pub(super) fn warn_of_mark(text: &[u8], line: u64) -> bool {
    // The search for one byte is much faster, and rules out most lines.
    let has_mark =
        text.contains(&UTF8_MARK[0]) && text.windows(UTF8_MARK.len()).any(|it| it == UTF8_MARK);
    if has_mark {
        words::complain(format_args!(
            "line {line} has a byte order mark within it, and is sent as one message; if files \
             were joined, one lacks its last newline, which `awk 1 FILES` adds"
        ));
    }
    has_mark
}
