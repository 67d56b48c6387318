//! What is known of a partition's files: how far they are synced, and where they are damaged.
//! Recovery finds it, and the running group keeps it current.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use biplane_wire::{GroupId, Op};

use crate::format::consumer_offsets::ConsumerKey;
use crate::format::ledger::ScrubPlace;
use crate::format::segments::{self, Segment};
use crate::format::walk::Hole;

/// The state behind the files of [`crate::format::ledger`].
#[derive(Debug, Clone)]
pub(crate) struct Ledger {
    /// The synced part of a segment. All segments before it are synced whole.
    pub(crate) synced: Segment,
    pub(crate) synced_sum: Option<u64>,
    /// The segments that start below this offset have a synced index. A flush of a single node
    /// moves `synced` without it.
    pub(crate) indexed_below: u64,
    pub(crate) scrubbed: ScrubPlace,
    /// Of the last write of the end file.
    pub(crate) sequence: u64,
    /// In a cluster: that write has no sync of its own, and no background sync has followed yet.
    pub(crate) is_end_unsynced: bool,
    /// Offset after the last message that was handed to the disk.
    pub(crate) written: u64,
    /// Fingerprint of the table on disk.
    pub(crate) table: u64,
    /// Start of the active segment when its directory was last synced.
    pub(crate) named: Option<u64>,
    /// Bytes behind `synced` were found at the start, or their sync failed: also where every flush
    /// is synced, they may not be on the disk.
    pub(crate) has_unsynced: bool,
    /// A sync failed. The operating system may have dropped the bytes behind `synced` and would
    /// report the next sync as a success, so they are written again.
    pub(crate) needs_rewrite: bool,
    /// Start of the last segment whose first batch was synced ahead of a round.
    pub(crate) anchored: Option<u64>,
    /// The start found segments without an end file, and no round has made one durable since.
    pub(crate) lacks_end: bool,
    /// Counts the purges and installs: work that began before one is void.
    pub(crate) epoch: u64,
    /// The op in `purge.floor`.
    pub(crate) purged_at: Op,
    /// See [`End::checkpoint_op`](crate::format::ledger::End::checkpoint_op).
    pub(crate) checkpoint_op: Op,
    /// The consumer offsets whose file was written, and whose removal has not begun.
    pub(crate) offset_files: BTreeSet<ConsumerKey>,
    /// The deletion of such a file leaves a tombstone, so the table may call its keys exact.
    pub(crate) keeps_tombstones: bool,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self {
            synced: Segment::empty(0),
            synced_sum: None,
            indexed_below: 0,
            scrubbed: ScrubPlace::default(),
            sequence: 0,
            is_end_unsynced: false,
            written: 0,
            table: 0,
            named: None,
            has_unsynced: false,
            needs_rewrite: false,
            anchored: None,
            lacks_end: false,
            epoch: 0,
            purged_at: Op::ZERO,
            checkpoint_op: Op::ZERO,
            offset_files: BTreeSet::new(),
            keeps_tombstones: false,
        }
    }

    /// Goes with [`crate::format::ledger::reset`].
    pub(crate) fn reset(&mut self) {
        *self = Self {
            epoch: self.epoch + 1,
            scrubbed: self.scrubbed,
            purged_at: self.purged_at,
            offset_files: std::mem::take(&mut self.offset_files),
            keeps_tombstones: self.keeps_tombstones,
            ..Self::new()
        };
    }

    pub(crate) fn note_failed_sync(&mut self) {
        (self.has_unsynced, self.needs_rewrite) = (true, true);
    }

    /// A sync of the end file has completed that followed the write with this number.
    pub(crate) fn note_end_synced(&mut self, sequence: u64) {
        self.is_end_unsynced &= self.sequence != sequence;
    }

    /// The bytes of a segment that are not known to be synced.
    pub(crate) fn unsynced(&self, segment: &Segment) -> Range<u64> {
        let synced = match segment.start.cmp(&self.synced.start) {
            std::cmp::Ordering::Less => segment.size,
            std::cmp::Ordering::Equal => self.synced.size,
            std::cmp::Ordering::Greater => 0,
        };
        synced..segment.size
    }
}

/// The only part of a segment that is in doubt.
#[derive(Debug, Clone)]
pub(crate) struct Spot {
    pub(crate) bytes: Range<u64>,
    /// A reader has failed there, and no hole says why yet.
    pub(crate) is_unexplained: bool,
}

/// What is wrong with the files, or may be. Segments go by their start.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    /// Ascending.
    pub(crate) holes: Vec<Hole>,
    /// Segments with a sign of damage, which are verified at once.
    pub(crate) suspects: BTreeSet<u64>,
    /// Of those suspects and segments with holes that need not be verified whole.
    pub(crate) spots: BTreeMap<u64, Spot>,
    /// Segments that are verified at once for another reason.
    pub(crate) unchecked: BTreeSet<u64>,
    /// Segments whose index has lost entries. The first poll that needs it has them verified.
    pub(crate) coarse: BTreeSet<u64>,
    /// Segments whose end is lost and was not recorded. Their size is a guess, and their offsets
    /// may include those of further missing segments.
    pub(crate) estimated: BTreeSet<u64>,
    /// The last place at which a peer asked for a batch and none was found.
    doubted: Option<(u64, u64)>,
    /// Consumer offsets whose file is damaged or missing.
    pub(crate) lost_offsets: BTreeSet<ConsumerKey>,
}

impl Faults {
    pub(crate) fn is_damaged(&self) -> bool {
        !self.holes.is_empty() || !self.suspects.is_empty() || !self.lost_offsets.is_empty()
    }

    pub(crate) fn holes_in(&self, segment: u64) -> impl Iterator<Item = &Hole> {
        self.holes.iter().filter(move |it| it.segment == segment)
    }

    pub(crate) fn affects(&self, segment: u64) -> bool {
        self.suspects.contains(&segment) || self.holes_in(segment).next().is_some()
    }

    /// The segments that [`Self::affects`].
    pub(crate) fn segments(&self) -> BTreeSet<u64> {
        let holed = self.holes.iter().map(|hole| hole.segment);
        holed.chain(self.suspects.iter().copied()).collect()
    }

    /// A reader has found no batch within these bytes.
    pub(crate) fn suspect_at(&mut self, segment: u64, mut bytes: Range<u64>) {
        let is_first = !self.affects(segment);
        if !self.suspects.insert(segment) {
            return;
        }
        match self.spots.get(&segment) {
            Some(known) => {
                bytes = bytes.start.min(known.bytes.start)..bytes.end.max(known.bytes.end)
            }
            None if is_first => {}
            None => return,
        }
        self.spots.insert(
            segment,
            Spot {
                bytes,
                is_unexplained: true,
            },
        );
    }

    /// Replaces the holes of a segment; how many of them are new.
    pub(crate) fn set_holes(&mut self, group: GroupId, segment: u64, holes: Vec<Hole>) -> u64 {
        let found = holes
            .iter()
            .filter(|hole| self.is_new(hole))
            .inspect(|hole| {
                let (first, last) = (hole.offsets.start, hole.offsets.end - 1);
                let file = segments::log_name(segment);
                tracing::warn!(%group, segment, first, last, file, "messages are damaged");
            });
        let found = found.count() as u64;
        self.suspects.remove(&segment);
        self.spots.remove(&segment);
        self.holes.retain(|hole| hole.segment != segment);
        self.holes.extend(holes);
        self.holes
            .sort_by_key(|hole| (hole.segment, hole.bytes.start));
        found
    }

    pub(crate) fn is_new(&self, hole: &Hole) -> bool {
        self.holes.iter().all(|known| known.offsets != hole.offsets)
    }

    /// A peer's request found no batch at `position`. The peer will ask again and again, and the
    /// segment is verified once.
    pub(crate) fn doubt(&mut self, segment: u64, position: u64) {
        if self.doubted.replace((segment, position)) != Some((segment, position)) {
            self.unchecked.insert(segment);
        }
    }

    /// Forgets the segments that do not stay.
    pub(crate) fn retain(&mut self, stays: impl Fn(u64) -> bool) {
        self.holes.retain(|hole| stays(hole.segment));
        self.spots.retain(|start, _| stays(*start));
        for set in [
            &mut self.suspects,
            &mut self.unchecked,
            &mut self.coarse,
            &mut self.estimated,
        ] {
            set.retain(|start| stays(*start));
        }
    }

    pub(crate) fn damage(&self, group: GroupId) -> impl Iterator<Item = Damage> {
        let offsets = self.lost_offsets.iter();
        let holes = self.holes.iter().map(move |it| Damage::of_hole(group, it));
        holes.chain(offsets.map(move |key| Damage::of_file(group, key.file())))
    }
}

/// A damaged or missing part of a partition's files.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The partition.
    pub group: GroupId,
    /// Path of the file below the partition's directory.
    pub file: String,
    /// The messages that cannot be read; `None` for a file without messages.
    pub offsets: Option<Range<u64>>,
    /// Other files have all that this one had, so no data is missing.
    pub is_redundant: bool,
}

impl Damage {
    pub(crate) fn of_hole(group: GroupId, hole: &Hole) -> Self {
        Self {
            group,
            file: segments::log_name(hole.segment),
            offsets: Some(hole.offsets.clone()),
            is_redundant: false,
        }
    }

    pub(crate) fn of_file(group: GroupId, file: String) -> Self {
        Self {
            group,
            file,
            offsets: None,
            is_redundant: false,
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.offsets {
            Some(it) => write!(f, "offsets {} to {} in {}", it.start, it.end - 1, self.file),
            None => f.write_str(&self.file),
        }
    }
}
