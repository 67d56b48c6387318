//! PEM files as editors and shells save them.
//!
//! The parser takes a block only if `-----BEGIN` opens its line, and skips any other in silence.

use encoding_rs::UTF_8;
use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file in UTF-8 or UTF-16, without byte order marks and indentation. Files that were
/// joined may have a mark in the middle, or no line end between them.
pub(crate) fn plain(bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    let text = Zeroizing::new(UTF_8.decode(bytes).0.into_owned());
    let text = Zeroizing::new(text.replace("----------BEGIN ", "-----\n-----BEGIN "));
    // It never grows, which would leave a copy of a key behind.
    let mut plain = Zeroizing::new(Vec::with_capacity(text.len() + 1));
    for line in text.split(['\n', '\r', BYTE_ORDER_MARK]) {
        plain.extend(line.trim().bytes());
        plain.push(b'\n');
    }
    plain
}
