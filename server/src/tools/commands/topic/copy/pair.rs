//! Reads what [`resume`] decides from. That happens at the start, and after every refusal or lost
//! answer, while a second run and retention may change both sides.

use super::checkpoint::{Checkpoint, Cursor};
use super::client::{Client, OffsetKey};
use super::failure::{Failure, Result};
use super::page::Page;
use super::resume::{self, Knowledge, Messages, Place, Seen, Side, State};
use super::source::{Amount, Partition, Reader};

/// One partition on both sides, with the connections to them.
pub(super) struct Pair<'p, 'a> {
    pub(super) reader: &'p mut dyn Reader,
    pub(super) writer: &'p mut Client<'a>,
    pub(super) source: Partition,
    pub(super) target: Partition,
}

pub(super) struct Found {
    pub(super) state: State,
    pub(super) place: Place,
    /// Whether the target's end is 0 or 1 by a guess, which a conditional store must confirm.
    pub(super) is_guess: bool,
}

impl Found {
    pub(super) fn cursor(&self) -> Cursor {
        Cursor {
            next: self.place.next,
            end: self.state.end,
        }
    }
}

impl Pair<'_, '_> {
    /// Returns `None` if a side has changed between two reads; the caller then tries again.
    ///
    /// A partition without messages reports the same whether it ends at 0 or at 1. The checkpoint
    /// suggests one of them, and `doubts_suggested_end` is set once the target has refused that.
    pub(super) fn find_cursor(
        &mut self,
        group: &str,
        known: Knowledge,
        doubts_suggested_end: bool,
    ) -> Result<Option<Found>> {
        let checkpoint = self.checkpoint(group)?;
        let polled = self.writer.counted_back(self.target, 1);
        let polled = polled.map_err(Failure::Target)?;
        let is_guess = polled.end == 0;
        if !is_guess && self.checkpoint(group)? != checkpoint {
            return Ok(None);
        }
        let suggests_one = checkpoint.is_some_and(|it| it.proven_at(1, known.salt).is_some());
        let guess = u64::from(suggests_one != doubts_suggested_end);
        let state = State {
            checkpoint,
            end: if is_guess { guess } else { polled.end },
            last: Seen::all(&polled.page).last(),
            // Read last, so that it covers all that a second run has copied.
            source: self.reader.bounds(self.source)?,
        };
        match resume::decide(known, state, self) {
            Err(Failure::Mismatch(_)) if self.has_changed_since(group, state)? => Ok(None),
            place => Ok(Some(Found {
                state,
                place: place?,
                is_guess,
            })),
        }
    }

    /// A second run stores a checkpoint before it lets the source delete what it has copied.
    fn has_changed_since(&mut self, group: &str, state: State) -> Result<bool> {
        let oldest = self.reader.bounds(self.source)?.oldest;
        Ok(oldest != state.source.oldest || self.checkpoint(group)? != state.checkpoint)
    }

    fn checkpoint(&mut self, group: &str) -> Result<Option<Checkpoint>> {
        let stored = self.writer.offset(self.target, OffsetKey::External(group));
        Ok(stored.map_err(Failure::Target)?.map(Checkpoint))
    }
}

impl Messages for Pair<'_, '_> {
    fn read(&mut self, side: Side, from: u64, amount: Amount) -> Result<Page> {
        match side {
            Side::Source => self.reader.read(self.source, from, amount),
            Side::Target => {
                let page = self.writer.page(self.target, from, amount);
                page.map_err(Failure::Target)
            }
        }
    }

    fn counted_back(&mut self, count: u64) -> Result<Page> {
        let polled = self.writer.counted_back(self.target, count);
        Ok(polled.map_err(Failure::Target)?.page)
    }
}
