//! Recognizes compressed data, which would be stored as useless fragments if it were split into
//! lines. Every rule needs a byte that text does not have, so no text is mistaken for it.

use std::path::Path;

/// How many bytes from the beginning of a line the rules examine.
pub(super) const HEAD_BYTES: usize = 64;

/// The name of a format, and a command that writes its content to standard output.
pub(super) type Format = (&'static str, &'static str);

/// Signatures that are too long to begin a line of other binary data by chance.
pub(super) fn by_signature(head: &[u8]) -> Option<Format> {
    Some(match head {
        [0x1f, 0x8b, 8, 0..=0x1f, ..] => ("gzip", "gzip -dc"),
        [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..] if is_bzip2(rest) => ("bzip2", "bzip2 -dc"),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => ("xz", "xz -dc"),
        // The second is a skippable frame, with which `pzstd` begins.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => ("zstd", "zstd -dc"),
        [4, 0x22, 0x4d, 0x18, ..] | [2, 0x21, 0x4c, 0x18, ..] => ("LZ4", "lz4 -dc"),
        [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] | [b'P', b'K', 7, 8, ..] => {
            ("ZIP (a spreadsheet must be saved as CSV)", "unzip -p")
        }
        [b'7', b'z', 0xbc, 0xaf, 0x27, 0x1c, ..] => ("7z", "7z e -so"),
        [b'R', b'a', b'r', b'!', 0x1a, 7, ..] => ("RAR", "unrar p"),
        [b'L', b'Z', b'I', b'P', 0 | 1, ..] => ("lzip", "lzip -dc"),
        [0x89, b'L', b'Z', b'O', 0, ..] => ("lzop", "lzop -dc"),
        [0xff, 6, 0, 0, b's', b'N', b'a', b'P', b'p', b'Y', ..]
        | [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, ..] => ("Snappy", "snzip -dc"),
        _ => return None,
    })
}

/// Formats with a short signature or none, which count only at the beginning of the input.
pub(super) fn by_beginning(head: &[u8], path: &Path) -> Option<Format> {
    Some(match head {
        [0x1f, 0x9d, 0x89..=0x90, ..] => ("compress", "gzip -dc"),
        // The header ends with the size of the content, or with ones if that is unknown.
        [0x5d, 0, 0, _, _, _, _, _, _, _, 0, 0, 0, ..]
        | [0x5d, 0, 0, _, _, _, _, _, _, _, 0xff, 0xff, 0xff, ..] => ("LZMA", "xz -dc"),
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] if is_binary(head) => ("zlib", "pigz -dc"),
        _ if path.extension().is_some_and(|it| it == "br") && is_binary(head) => {
            ("Brotli", "brotli -dc")
        }
        _ => return None,
    })
}

/// The signature of a block is printable. After it and a checksum comes the high byte of a
/// position in the block, which is a control character.
fn is_bzip2(block: &[u8]) -> bool {
    let is_empty = block.starts_with(b"\x17\x72\x45\x38\x50\x90");
    is_empty || block.starts_with(b"1AY&SY") && matches!(block.get(10).copied(), Some(0..=6))
}

/// Whether it is neither UTF-8 nor text in a code page.
fn is_binary(head: &[u8]) -> bool {
    let is_control = |byte: &u8| *byte < b' ' && !b"\t\n\r\x1b".contains(byte);
    let is_invalid = str::from_utf8(head).is_err_and(|error| error.error_len().is_some());
    is_invalid && head.iter().any(is_control)
}
