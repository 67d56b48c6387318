//! How many pieces of an artifact go into one chunk.
//!
//! A receiver asks for the next chunk when it has the last one, so the link stands idle for a
//! round trip between two. Chunks grow until one takes as long as the owner wants, and shrink when
//! other traffic slows them.

/// A chunk that had the full size. Others tell nothing of the link: an artifact ended, or storage
/// was late.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) pieces: usize,
    pub(super) at_tick: u32,
}

/// The size of the chunks of one offer, in pieces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pieces: usize,
    /// Pieces to have ready, the next chunk included. It never falls, or some would be read twice.
    ahead: usize,
}

impl Span {
    pub(super) const ONE: Self = Self {
        pieces: 1,
        ahead: 1,
    };

    /// Records that the receiver has asked for what follows `sent`, and accepts `most` pieces at
    /// once.
    pub(super) fn adapt(&mut self, sent: Option<Sent>, now: u32, wanted: u32, most: usize) {
        if let Some(sent) = sent {
            let took = now.wrapping_sub(sent.at_tick).max(1);
            let fitting = sent.pieces * wanted as usize / took as usize;
            self.pieces = fitting.min(2 * sent.pieces);
        }
        self.pieces = self.pieces.clamp(1, most.max(1));
        if wanted > 0 {
            self.ahead = self.ahead.max(self.pieces + most.min(2 * self.pieces));
        }
    }

    pub(super) fn pieces(self) -> usize {
        self.pieces
    }

    pub(super) fn ahead(self) -> usize {
        self.ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The span after many chunks on a link with a round trip of 2 ticks.
    fn settle(span: &mut Span, ticks_per_piece: usize, wanted: u32) -> usize {
        for _ in 0..20 {
            let pieces = span.pieces();
            let sent = Sent { pieces, at_tick: 0 };
            span.adapt(
                Some(sent),
                (2 + pieces * ticks_per_piece) as u32,
                wanted,
                32,
            );
        }
        span.pieces()
    }

    #[test]
    fn chunks_follow_the_rate_of_the_link() {
        let mut span = Span::ONE;
        assert_eq!(settle(&mut span, 0, 0), 1, "the owner wants none larger");
        assert_eq!(settle(&mut span, 0, 26), 32, "the receiver takes no more");
        assert_eq!(settle(&mut span, 2, 26), 12);
        assert_eq!(settle(&mut span, 40, 26), 1);
    }
}
