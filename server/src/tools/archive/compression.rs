//! The compressed form of a chunk: one zstd frame, which `zstd -d` turns into the plain file.

use std::io;

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{CParameter, compress_bound};

/// Higher levels are slower, and gain under 3 % on typical messages.
const LEVEL: i32 = 1;

/// The largest frame that [`compress`] makes of so many bytes.
pub(super) fn frame_bytes_max(plain_bytes: usize) -> usize {
    compress_bound(plain_bytes)
}

/// Replaces `content` with its frame, after checking that the frame expands to bytes with `hash`.
pub(super) fn compress(content: &mut Vec<u8>, hash: blake3::Hash) -> io::Result<()> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.set_parameter(CParameter::ChecksumFlag(true))?;
    let frame = compressor.compress(content)?;
    // The buffer is used again, so that a run needs only one more for each frame in progress.
    content.clear();
    Decompressor::new()?.decompress_to_buffer(&frame, content)?;
    if blake3::hash(content) != hash {
        return Err(io::Error::other("the frame expands to other bytes"));
    }
    content.clear();
    content.extend_from_slice(&frame);
    Ok(())
}

/// Expands a frame. It fails beyond `bytes_max`, whatever length the frame claims.
pub(super) fn expand(frame: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(bytes_max);
    Decompressor::new()?.decompress_to_buffer(frame, &mut content)?;
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame_of(plain: &[u8]) -> Vec<u8> {
        let mut content = plain.to_vec();
        compress(&mut content, blake3::hash(plain)).unwrap();
        content
    }

    #[test]
    fn no_flipped_bit_or_cut_gives_other_bytes() {
        let plain = Vec::from_iter((0..300).flat_map(|it| format!("order {it};").into_bytes()));
        let frame = frame_of(&plain);
        assert!(frame.len() < plain.len() / 2);
        assert_eq!(expand(&frame, plain.len()).unwrap(), plain);
        for bit in 0..8 * frame.len() {
            let mut flipped = frame.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = expand(&flipped, plain.len()).ok();
            assert!(read.is_none_or(|read| read == plain), "bit {bit}");
        }
        for length in 1..frame.len() {
            assert!(expand(&frame[..length], plain.len()).is_err(), "{length}");
        }
    }

    #[test]
    fn a_frame_is_not_expanded_beyond_the_limit() {
        let plain = vec![0; 1 << 20];
        // A streamed frame does not state its length.
        let streamed = zstd::encode_all(&plain[..], LEVEL).unwrap();
        for frame in [frame_of(&plain), streamed] {
            assert!(expand(&frame, plain.len() - 1).is_err());
        }
    }
}
