//! The output for one message, piece by piece. Escapes make a payload up to six times as long, so
//! its text is never in memory whole.

use std::io::{self, Write};

use base64ct::{Base64, Encoding as _};

use super::output::{Delivery, Format};
use crate::driver::messages::Head;
use crate::tools::terminal;

/// The payload bytes that are rendered at once. A multiple of three, so that base64 pads only the
/// last piece.
const PIECE_BYTES: usize = 48 << 10;

#[derive(Clone, Copy)]
enum Encoding {
    Raw,
    Line,
    Terminal,
    JsonText,
    /// For a payload that is not UTF-8.
    JsonBase64,
}

#[derive(PartialEq)]
pub(super) enum Piece {
    Inner,
    Last,
}

pub(super) struct Rendering<'a> {
    pub(super) message: Delivery<'a>,
    encoding: Encoding,
    /// Bytes of the payload that earlier pieces had.
    done: usize,
}

impl<'a> Rendering<'a> {
    pub(super) fn new(message: Delivery<'a>, format: Format, is_terminal: bool) -> Self {
        let encoding = match format {
            Format::Json if str::from_utf8(message.frame.payload).is_ok() => Encoding::JsonText,
            Format::Json => Encoding::JsonBase64,
            _ if is_terminal => Encoding::Terminal,
            Format::Raw => Encoding::Raw,
            Format::Lines => Encoding::Line,
        };
        Self {
            message,
            encoding,
            done: 0,
        }
    }

    pub(super) fn write_whole(mut self, out: &mut impl Write) -> io::Result<()> {
        while self.write_piece(out)? == Piece::Inner {}
        Ok(())
    }

    pub(super) fn write_piece(&mut self, out: &mut impl Write) -> io::Result<Piece> {
        if self.done == 0 {
            self.write_head(out)?;
        }
        let rest = &self.message.frame.payload[self.done..];
        let piece = match self.encoding {
            _ if rest.len() <= PIECE_BYTES => rest,
            Encoding::Terminal | Encoding::JsonText => whole_characters(rest),
            Encoding::Raw | Encoding::Line | Encoding::JsonBase64 => &rest[..PIECE_BYTES],
        };
        match self.encoding {
            Encoding::Raw | Encoding::Line => out.write_all(piece)?,
            Encoding::Terminal => out.write_all(terminal::shown(piece).as_bytes())?,
            Encoding::JsonBase64 => out.write_all(Base64::encode_string(piece).as_bytes())?,
            Encoding::JsonText => {
                let quoted = terminal::json(&str::from_utf8(piece).map_err(io::Error::other)?);
                out.write_all(&quoted.as_bytes()[1..quoted.len() - 1])?;
            }
        }
        self.done += piece.len();
        if piece.len() < rest.len() {
            return Ok(Piece::Inner);
        }
        match self.encoding {
            Encoding::Raw => {}
            Encoding::Line | Encoding::Terminal => out.write_all(b"\n")?,
            Encoding::JsonText | Encoding::JsonBase64 => out.write_all(b"\"}\n")?,
        }
        Ok(Piece::Last)
    }

    fn write_head(&self, out: &mut impl Write) -> io::Result<()> {
        let key = match self.encoding {
            Encoding::JsonText => "payload",
            Encoding::JsonBase64 => "payload_base64",
            Encoding::Raw | Encoding::Line | Encoding::Terminal => return Ok(()),
        };
        let mut object = terminal::json(&Head::of(&self.message));
        // The last piece closes the object.
        object.pop();
        write!(out, "{object},\"{key}\":\"")
    }
}

/// The first piece of a longer text. It splits no character of UTF-8.
fn whole_characters(text: &[u8]) -> &[u8] {
    let begins_character = |position: &usize| text[*position] & 0xc0 != 0x80;
    let end = (PIECE_BYTES - 3..=PIECE_BYTES).rfind(begins_character);
    &text[..end.unwrap_or(PIECE_BYTES)]
}
