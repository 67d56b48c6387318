//! Tracks the position of each record in the file of a log, and which records are dead.
//!
//! A slot is what the log holds of one op. While a new prepare for an op waits to be written,
//! the record it will replace is still the one in the file, and a rewrite for another reason
//! must carry it over.

use std::collections::BTreeMap;

use biplane_wire::{Checksum, Message, PrepareHeader};

use crate::recovery::{FileRange, Layout};

#[derive(Clone, Debug)]
pub(super) enum Content {
    Prepare {
        message: Message,
        checksum: Checksum,
        /// What the file has in place of the prepare, if its body is in another file.
        reference: Option<Message>,
    },
    /// Found unreadable; the file holds damage or a marker for it. If only a body in another file
    /// is damaged, its reference stays in place of the marker, because it describes what is lost.
    Damaged(Option<Message>),
}

impl Content {
    pub(super) fn of(message: Message) -> Self {
        let checksum = message.header::<PrepareHeader>().frame.checksum();
        Self::Prepare {
            message,
            checksum,
            reference: None,
        }
    }

    /// Returns the same content, to be written as this reference, or whole if there is none.
    pub(super) fn with_reference(&self, record: Option<Message>) -> Self {
        let mut content = self.clone();
        content.set_reference(record);
        content
    }

    fn set_reference(&mut self, record: Option<Message>) {
        if let Self::Prepare { reference, .. } = self {
            *reference = record;
        }
    }

    fn reference(&self) -> Option<&Message> {
        match self {
            Self::Prepare { reference, .. } | Self::Damaged(reference) => reference.as_ref(),
        }
    }

    /// Returns the frame that the file has, unless that is a damage marker.
    pub(super) fn record(&self) -> Option<&Message> {
        self.reference().or(self.message())
    }

    pub(super) fn message(&self) -> Option<&Message> {
        match self {
            Self::Prepare { message, .. } => Some(message),
            Self::Damaged(_) => None,
        }
    }

    pub(super) fn checksum(&self) -> Option<Checksum> {
        match self {
            Self::Prepare { checksum, .. } => Some(*checksum),
            Self::Damaged(_) => None,
        }
    }
}

/// A record in the file.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) content: Content,
    pub(super) append_id: u64,
    pub(super) place: FileRange,
}

#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) content: Content,
    /// A serial number, which distinguishes this append from an earlier one of the same op.
    pub(super) append_id: u64,
    /// The id of the first append of this op since it was last truncated.
    pub(super) first_append_id: u64,
    /// The record's position; `None` until it is durable.
    pub(super) place: Option<FileRange>,
    /// The record that the file has for this op until then.
    pub(super) previous: Option<Stored>,
}

impl Slot {
    /// Returns the slot of an op whose record is at `place`.
    pub(super) fn at(content: Content, append_id: u64, place: FileRange) -> Self {
        Self {
            content,
            append_id,
            first_append_id: append_id,
            place: Some(place),
            previous: None,
        }
    }

    /// What the file holds for this op by now.
    pub(super) fn stored(&self) -> Option<(&Content, u64)> {
        match (&self.place, &self.previous) {
            (Some(_), _) => Some((&self.content, self.append_id)),
            (None, Some(previous)) => Some((&previous.content, previous.append_id)),
            (None, None) => None,
        }
    }

    pub(super) fn into_stored(self) -> Option<Stored> {
        let Self {
            content,
            append_id,
            place,
            previous,
            ..
        } = self;
        match place {
            Some(place) => Some(Stored {
                content,
                append_id,
                place,
            }),
            None => previous,
        }
    }

    /// Records the position of a written record. Returns `None` if that record was truncated or
    /// replaced meanwhile.
    pub(super) fn record_place(&mut self, written: &Stored) -> Option<Placed> {
        if self.append_id == written.append_id {
            self.place = Some(written.place);
            self.content
                .set_reference(written.content.reference().cloned());
            let displaced = self.previous.take().map(|previous| previous.place);
            return Some(Placed { displaced });
        }
        if let Some(previous) = &mut self.previous
            && previous.append_id == written.append_id
        {
            previous.place = written.place;
            previous
                .content
                .set_reference(written.content.reference().cloned());
            return Some(Placed { displaced: None });
        }
        if self.place.is_some() || written.append_id < self.first_append_id {
            return None;
        }
        // A newer append waits behind this one: until that is written, this one counts.
        let displaced = self
            .previous
            .replace(written.clone())
            .map(|previous| previous.place);
        Some(Placed { displaced })
    }

    /// Handles a rewrite that wrote a repair in place of this op's damage marker, if the repair was
    /// truncated meanwhile. The op is damaged again, and the next rewrite writes its marker.
    pub(super) fn on_marker_omitted(&mut self) {
        if matches!(self.content, Content::Damaged(_)) {
            self.place = Some(FileRange::NOWHERE);
        }
        if let Some(previous) = &mut self.previous
            && matches!(previous.content, Content::Damaged(_))
        {
            previous.place = FileRange::NOWHERE;
        }
    }

    fn is_unmarked(&self) -> bool {
        self.place_in_file() == Some(FileRange::NOWHERE)
    }

    fn place_in_file(&self) -> Option<FileRange> {
        self.place
            .or(self.previous.as_ref().map(|previous| previous.place))
    }
}

/// The result of [`Slot::record_place`].
pub(super) struct Placed {
    /// The position of the record that the new one replaces.
    pub(super) displaced: Option<FileRange>,
}

/// How a suffix of ops leaves the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Truncation {
    /// None of its records was written.
    Nothing,
    /// Its records are the last ones, so the file is shortened.
    Cut { len: u64 },
    /// Its records lie between others that stay.
    Rewrite,
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// Length in bytes, without what is in flight.
    pub(super) len: u64,
    /// The records that were truncated, replaced or drained, by op.
    dead: BTreeMap<u64, Vec<FileRange>>,
    /// The position of each reference, ascending, with the total size of the prepares that it and
    /// the earlier ones stand for.
    references: Vec<(u64, u64)>,
}

impl File {
    pub(super) fn from_layout(layout: &Layout) -> Self {
        let mut file = Self {
            len: layout.file_len,
            ..Self::default()
        };
        for (offset, size) in &layout.reference_sizes {
            file.add_reference(*offset, *size);
        }
        for dead in &layout.dead {
            file.mark_dead(dead.op, dead.place);
        }
        file
    }

    /// Records that these records now end the file.
    pub(super) fn extend(&mut self, written: &[(u64, Stored)]) {
        for (_, Stored { content, place, .. }) in written {
            if let Some(prepare) = content.reference().and(content.message()) {
                self.add_reference(place.offset, prepare.size());
            }
            self.len = place.end();
        }
    }

    /// Records that the newest reference is at `offset`, and stands for a prepare of `size` bytes.
    fn add_reference(&mut self, offset: u64, size: usize) {
        let earlier = self.references.last().map_or(0, |(_, total)| *total);
        self.references.push((offset, earlier + size as u64));
    }

    /// Returns the bytes before `offset`, with the prepares that references there stand for.
    pub(super) fn bytes_before(&self, offset: u64) -> u64 {
        let count = self.references.partition_point(|(at, _)| *at < offset);
        offset
            + self.references[..count]
                .last()
                .map_or(0, |(_, total)| *total)
    }

    fn bytes_of(&self, place: FileRange) -> u64 {
        self.bytes_before(place.end()) - self.bytes_before(place.offset)
    }

    /// Whether the record of any slot is a reference.
    pub(super) fn has_live_references(&self, slots: &BTreeMap<u64, Slot>) -> bool {
        let mut places = slots.values().filter_map(Slot::place_in_file);
        places.any(|place| self.bytes_of(place) > place.len)
    }

    pub(super) fn mark_dead(&mut self, op: u64, place: FileRange) {
        if place == FileRange::NOWHERE {
            return;
        }
        self.dead.entry(op).or_default().push(place);
    }

    /// Whether the file still has a dead record of `op`.
    pub(super) fn has_dead(&self, op: u64) -> bool {
        self.dead.contains_key(&op)
    }

    pub(super) fn dead_ops(&self) -> usize {
        self.dead.len()
    }

    /// The file was shortened.
    pub(super) fn cut(&mut self, len: u64) {
        self.len = len;
        self.references.retain(|(offset, _)| *offset < len);
        self.dead.retain(|_, places| {
            places.retain(|place| place.offset < len);
            !places.is_empty()
        });
    }

    /// The file was replaced by one with only these records.
    pub(super) fn replaced(&mut self, written: &[(u64, Stored)]) {
        *self = Self::default();
        self.extend(written);
    }

    /// Returns how to remove the dead records of the ops from `from` on, so that no restart finds
    /// them.
    pub(super) fn truncation(&self, from: u64, slots: &BTreeMap<u64, Slot>) -> Truncation {
        if slots.values().any(Slot::is_unmarked) {
            return Truncation::Rewrite;
        }
        let truncated = self.dead.range(from..).flat_map(|(_, places)| places);
        let Some(lowest) = truncated.map(|place| place.offset).min() else {
            return Truncation::Nothing;
        };
        let kept = slots.values().filter_map(Slot::place_in_file);
        if kept
            .map(FileRange::end)
            .max()
            .is_some_and(|end| end > lowest)
        {
            return Truncation::Rewrite;
        }
        Truncation::Cut { len: lowest }
    }

    /// Bytes of the file that hold nothing a reader needs.
    pub(super) fn dead_bytes(&self, slots: &BTreeMap<u64, Slot>) -> u64 {
        let places = slots.values().filter_map(Slot::place_in_file);
        let live: u64 = places.map(|place| self.bytes_of(place)).sum();
        self.bytes_before(self.len).saturating_sub(live)
    }

    pub(super) fn check_invariants(&self, slots: &BTreeMap<u64, Slot>) {
        for place in slots.values().filter_map(Slot::place_in_file) {
            assert!(place.end() <= self.len, "a record lies in the file");
        }
        for place in self.dead.values().flatten() {
            assert!(place.end() <= self.len, "a dead record lies in the file");
        }
        for slot in slots.values() {
            assert!(
                slot.place.is_none() || slot.previous.is_none(),
                "a durable record has replaced its predecessor"
            );
        }
    }
}
