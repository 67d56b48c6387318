//! Decides how far a partition is copied. [`decide`] is a pure function of what the two sides hold,
//! and it continues only on proof. There are three kinds:
//!
//! 1. **The end.** The checkpoint, or this run, has recorded a cursor at the target's present end.
//!    A partition never gives an offset to a second message, so that cursor still holds.
//! 2. **The messages.** One of the target's messages equals the source's at a known shift, and all
//!    later ones equal the source's later ones.
//! 3. **A new target.** It has never had a message, and no copy can have passed any of the source.
//!
//! A copy appends only at a cursor, and a crash takes only the newest messages. So if the target's
//! last message is the source's, all earlier ones are too.

#[cfg(test)]
mod model;

use std::cmp::Reverse;
use std::ops::Range;

use biplane_partition_plane::restore_jump::last_target;

use super::checkpoint::{Checkpoint, Cursor, Salt};
use super::failure::{Failure, Result};
use super::page::{Fingerprint, Page};
use super::source::{Amount, Bounds, Partition};
use crate::tools::words;

const START_OVER: &str =
    "Copy into a new topic. Purge the target to start over only if none of its messages is needed";
/// The size of each page when the two sides are compared.
const PAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

/// The messages of one partition on both sides.
pub(super) trait Messages {
    /// The first messages at or after `from`. The page is empty only if there is none.
    fn read(&mut self, side: Side, from: u64, amount: Amount) -> Result<Page>;

    /// The target's message that is `count` messages before its end, or else its oldest.
    fn counted_back(&mut self, count: u64) -> Result<Page>;
}

/// A message, as far as a comparison needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seen {
    offset: u64,
    fingerprint: Fingerprint,
}

impl Seen {
    pub(super) fn all(page: &Page) -> impl Iterator<Item = Self> {
        page.records().map(|record| Self {
            offset: record.offset,
            fingerprint: record.fingerprint(),
        })
    }
}

/// What a run knows of a partition before it reads either side.
#[derive(Debug, Clone, Copy)]
pub(super) struct Knowledge {
    pub(super) target: Partition,
    pub(super) salt: Salt,
    /// How far this run had come.
    pub(super) earlier: Option<Cursor>,
    /// Whether the target has the checkpoint group, and so was accepted for this source before.
    pub(super) has_begun: bool,
    /// Whether the source has gained the partition since then, so that all its messages are due.
    pub(super) is_added: bool,
    pub(super) accepts_missing: bool,
    pub(super) source_reports_purges: bool,
}

/// What both sides show at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct State {
    pub(super) checkpoint: Option<Checkpoint>,
    /// The target's end. In an emptied partition it also counts skipped offsets.
    pub(super) end: u64,
    /// The target's last message.
    pub(super) last: Option<Seen>,
    pub(super) source: Bounds,
}

/// Where a copy continues.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) next: u64,
    /// What `--accept-missing` has passed over: a number of offsets, and a description.
    pub(super) accepted: Option<(u64, String)>,
}

/// Returns where the copy continues, or a [`Failure::Mismatch`] if nothing proves that.
pub(super) fn decide(known: Knowledge, state: State, sides: &mut impl Messages) -> Result<Place> {
    let mut judge = Judge {
        known,
        state,
        sides,
    };
    if let Some(next) = judge.proven_by_end()? {
        return judge.check_source(next);
    }
    let next = match state.last {
        Some(last) => judge.proven_by_messages(last)?,
        None => judge.proven_new()?,
    };
    match next {
        Some(next) => judge.check_source(next),
        None => judge.accept(
            0,
            format!(
                "partition {} of the source no longer has the messages that would show how far it \
                 was copied, so some may be missing",
                known.target.id
            ),
        ),
    }
}

struct Judge<'s, M> {
    known: Knowledge,
    state: State,
    sides: &'s mut M,
}

impl<M: Messages> Judge<'_, M> {
    fn mismatch(&self, finding: &str) -> Failure {
        let id = self.known.target.id;
        Failure::Mismatch(format!(
            "partition {id} of the target {finding}. {START_OVER}"
        ))
    }

    fn foreign(&self, offset: u64) -> Failure {
        self.mismatch(&format!(
            "has a message at offset {offset} that is not the source's. Another client has written \
             to the target, or the source was purged or has lost that message"
        ))
    }

    fn without_checkpoint(&self) -> Failure {
        self.mismatch(
            "has had messages, but has no checkpoint of a copy from this source. Either they are \
             not from a copy, or the source was purged or created again, or the checkpoints were \
             deleted",
        )
    }

    fn beyond_source(&self) -> Failure {
        let cause = if self.known.source_reports_purges {
            "the source is an older backup, or it has lost them in a crash. After a crash, add \
             --accept-missing"
        } else {
            "the source was purged"
        };
        Failure::Mismatch(format!(
            "partition {} of the target has messages beyond the source's end, {}. Another client \
             has written them, or {cause}",
            self.known.target.id, self.state.source.end
        ))
    }

    fn first(&mut self, side: Side, from: u64) -> Result<Option<Seen>> {
        Ok(Seen::all(&self.sides.read(side, from, Amount::One)?).next())
    }

    /// Whether the source has `message` at `offset`; `None` if it has no message there.
    fn source_has(&mut self, offset: u64, message: Seen) -> Result<Option<bool>> {
        let Bounds { oldest, end } = self.state.source;
        if !(oldest..end).contains(&offset) {
            return Ok(None);
        }
        let found = self.first(Side::Source, offset)?;
        let found = found.filter(|it| it.offset == offset);
        Ok(found.map(|it| it.fingerprint == message.fingerprint))
    }

    fn proven_by_end(&mut self) -> Result<Option<u64>> {
        let State { end, last, .. } = self.state;
        let stored_at = |end| self.state.checkpoint?.proven_at(end, self.known.salt);
        // A restore has moved the end of a target that had not got its first batch.
        let is_restored = last.is_none() && end == last_target(end);
        let stored = stored_at(end).or(stored_at(0).filter(|_| is_restored));
        let own = self.known.earlier.filter(|it| it.end == end);
        let next = stored.max(own.map(|it| it.next));
        // The hash is short, and a source may not report a purge.
        if let Some((next, last)) = next.zip(last)
            && self.source_has(next.wrapping_sub(1), last)? == Some(false)
        {
            return Ok(None);
        }
        Ok(next)
    }

    /// For a target without messages. Returns `None` if the source has deleted what the copy had
    /// read, or might have read.
    fn proven_new(&self) -> Result<Option<u64>> {
        let State {
            checkpoint,
            end,
            source,
            ..
        } = self.state;
        match checkpoint {
            // A purge may have kept the numbering, so the end does not count the messages since.
            None if self.known.target.was_purged() => Ok(Some(source.oldest)),
            None if end == last_target(end) && self.known.is_added => Ok(Some(0)),
            None if end == last_target(end) => Ok(Some(source.oldest)),
            None => Err(self.without_checkpoint()),
            // A crash has taken all messages that the checkpoint accounts for.
            Some(_) if end == 0 => Ok((source.oldest == 0).then_some(0)),
            Some(_) if self.has_source_deleted_all_copied() => Ok(None),
            Some(_) => Err(self.mismatch(
                "was emptied by retention, and nothing shows how far it was copied. Its end has \
                 moved since its checkpoint, or the source's partition was created again",
            )),
        }
    }

    /// Judges by the checkpoint's shift, which is no proof.
    fn has_source_deleted_all_copied(&self) -> bool {
        let State { end, source, .. } = self.state;
        let shift = self.state.checkpoint.map_or(0, Checkpoint::shift);
        source.oldest > 0 && source.oldest >= end.wrapping_add(shift).min(source.end)
    }

    /// Returns `None` if the source has deleted every message that could be compared.
    fn proven_by_messages(&mut self, last: Seen) -> Result<Option<u64>> {
        if self.state.checkpoint.is_none() && !self.known.has_begun {
            return Err(self.without_checkpoint());
        }
        match self.find_common(last)? {
            Some(common) => self.compare_from(common).map(Some),
            None if self.has_source_deleted_all_copied() => Ok(None),
            None if self.state.source.end == 0 => Err(self.beyond_source()),
            None => Err(self.foreign(last.offset)),
        }
    }

    /// Returns the cursor after a message that both sides have. It tries the newest ones first, at
    /// doubling distances from the end.
    fn find_common(&mut self, last: Seen) -> Result<Option<Cursor>> {
        let State { end, source, .. } = self.state;
        let recorded = self.state.checkpoint.map(Checkpoint::shift);
        if let Some(shift) = recorded
            && let Some(common) = self.match_at(last, shift)?
        {
            return Ok(Some(common));
        }
        let oldest = self.first(Side::Target, 0)?.unwrap_or(last);
        let mut shifts = Vec::from_iter(recorded);
        shifts.extend(self.known.earlier.map(Cursor::shift));
        shifts.extend([0, source.oldest.wrapping_sub(oldest.offset)]);
        let mut probes = vec![last, oldest];
        for count in (1..u32::BITS).map(|power| 1 << power) {
            match Seen::all(&self.sides.counted_back(count)?).next() {
                Some(probe) if probe.offset > oldest.offset => probes.push(probe),
                _ => break,
            }
        }
        for shift in &shifts {
            let offset = source.oldest.wrapping_sub(*shift);
            if offset < end {
                probes.extend(self.first(Side::Target, offset)?);
            }
        }
        // A second run may have appended meanwhile.
        probes.retain(|probe| probe.offset < end);
        probes.sort_by_key(|probe| Reverse(probe.offset));
        probes.dedup();
        // The likeliest shift comes first, since a retried send leaves equal messages.
        for shift in shifts {
            for probe in &probes {
                if let Some(common) = self.match_at(*probe, shift)? {
                    return Ok(Some(common));
                }
            }
        }
        Ok(None)
    }

    fn match_at(&mut self, message: Seen, shift: u64) -> Result<Option<Cursor>> {
        let offset = message.offset.wrapping_add(shift);
        let is_equal = self.source_has(offset, message)? == Some(true);
        Ok(is_equal.then(|| Cursor {
            next: offset + 1,
            end: message.offset + 1,
        }))
    }

    fn page(&mut self, side: Side, offsets: Range<u64>) -> Result<Vec<Seen>> {
        let amount = Amount::Bytes(PAGE_BYTES);
        let page = self.sides.read(side, offsets.start, amount)?;
        let seen = Seen::all(&page).take_while(|it| it.offset < offsets.end);
        Ok(seen.collect())
    }

    /// Compares both sides from `cursor` to the target's end, and returns the source's next offset.
    fn compare_from(&mut self, mut cursor: Cursor) -> Result<u64> {
        let mut originals = Vec::new().into_iter();
        while cursor.end < self.state.end {
            let copies = self.page(Side::Target, cursor.end..self.state.end)?;
            if copies.is_empty() {
                return Err(self.foreign(cursor.end));
            }
            for copy in copies {
                if originals.len() == 0 {
                    originals = self.page(Side::Source, cursor.next..u64::MAX)?.into_iter();
                }
                let original = originals.next().ok_or_else(|| self.beyond_source())?;
                if original.fingerprint != copy.fingerprint {
                    return Err(self.foreign(copy.offset));
                }
                (cursor.next, cursor.end) = (original.offset + 1, copy.offset + 1);
            }
        }
        Ok(cursor.next)
    }

    /// Checks that the source can go on at `next`.
    fn check_source(&self, next: u64) -> Result<Place> {
        let State { end, source, .. } = self.state;
        if next < source.oldest {
            let finding = format!(
                "partition {} of the source no longer has {}, which the copy has not read. \
                 Retention has deleted them, or they were skipped in a crash or a restore",
                self.known.target.id,
                words::offsets(&(next..source.oldest))
            );
            return self.accept(source.oldest - next, finding);
        }
        // A source whose only message has expired reports the end 0.
        let is_beyond = next > source.end.max(1);
        // Within one incarnation, only a crash takes messages back, and it never reuses offsets.
        let is_own = self.known.earlier == Some(Cursor { next, end });
        let may_be_beyond =
            self.known.source_reports_purges && (is_own || self.known.accepts_missing);
        if is_beyond && !may_be_beyond {
            return Err(self.beyond_source());
        }
        Ok(Place {
            next,
            accepted: None,
        })
    }

    /// Goes on at the source's oldest message, if the user accepts that some are missing.
    fn accept(&self, offsets: u64, finding: String) -> Result<Place> {
        if !self.known.accepts_missing {
            return Err(Failure::Mismatch(format!(
                "{finding}. To go on without them, add --accept-missing"
            )));
        }
        Ok(Place {
            next: self.state.source.oldest,
            accepted: Some((offsets, finding)),
        })
    }
}
