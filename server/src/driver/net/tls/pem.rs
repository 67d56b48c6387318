//! PEM files as editors and shells save them.
//!
//! The parser takes a block only if `-----BEGIN` opens its line, and skips any other in silence.

use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file in UTF-8 or UTF-16, without byte order marks and indentation. Files that were
/// joined may have a mark in the middle, or no line end between them.
pub(super) fn plain(bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    let text = Zeroizing::new(match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    });
    let text = Zeroizing::new(text.replace("----------BEGIN ", "-----\n-----BEGIN "));
    // It never grows, which would leave a copy of a key behind.
    let mut plain = Zeroizing::new(Vec::with_capacity(text.len() + 1));
    for line in text.split(['\n', '\r', BYTE_ORDER_MARK]) {
        plain.extend(line.trim().bytes());
        plain.push(b'\n');
    }
    plain
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    let mut text = String::with_capacity(bytes.len());
    text.extend(char::decode_utf16(units).flatten());
    text
}
