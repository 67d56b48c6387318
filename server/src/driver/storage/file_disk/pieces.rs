//! Splits a read into pieces, so that a sync does not wait behind the whole read. A sync passes
//! through the disk's queue several times.

use std::io;
use std::time::{Duration, Instant};

/// A multiple of any block.
const PIECE: usize = 256 << 10;
/// A piece that takes this long has itself waited behind writes, so the rest of the read would
/// starve if it were also read in pieces.
const SLOW_PIECE: Duration = Duration::from_millis(100);

/// How much of a read the disk gets at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Portion {
    Whole,
    Pieces,
}

impl Portion {
    /// Fills `buffer` from `offset` by `read`, which returns less only at the end of the file.
    pub(super) fn fill(
        self,
        offset: u64,
        buffer: &mut [u8],
        mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut done = 0;
        while self == Self::Pieces && buffer.len() - done > PIECE {
            let began = Instant::now();
            let len = read(offset + done as u64, &mut buffer[done..done + PIECE])?;
            done += len;
            if len < PIECE {
                return Ok(done);
            }
            if began.elapsed() >= SLOW_PIECE {
                break;
            }
        }
        Ok(done + read(offset + done as u64, &mut buffer[done..])?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn pieces_give_the_same_bytes_wherever_the_file_ends() {
        for len in [5, PIECE, PIECE + 5, 2 * PIECE + 9, 4 * PIECE] {
            let file: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let mut asked = Vec::new();
            let read = |offset: u64, piece: &mut [u8]| {
                asked.push(piece.len());
                (&file[offset as usize..]).read(piece)
            };
            let mut buffer = vec![0; 3 * PIECE];
            let filled = Portion::Pieces.fill(5, &mut buffer, read).unwrap();
            assert!(buffer[..filled] == file[5..len.min(5 + 3 * PIECE)]);
            assert_eq!(asked[0], PIECE);
        }
    }
}
