//! What a replica knows about its files: how far they are synced (the segment manifest), and where
//! they are damaged (the faults). Recovery computes both, and the running replica keeps them
//! current.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use biplane_wire::{GroupId, Op};

use crate::format::consumer_offsets::ConsumerKey;
use crate::format::segment_manifest::ScrubPosition;
use crate::format::segments::{self, Segment};
use crate::format::walk::Hole;

/// Whether a partition of a single node uses shared commits. In every state but `Off`, the records
/// of `segments.end` have the commit mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Off,
    /// The next sync round writes the mark into both slots.
    Starting,
    On,
    /// The mark of this earlier run stays open, because commits of that run may still be kept.
    Inherited(u32),
    /// The node is stopping, and has all commits of this run in place. So the mark is closed.
    Ended(u32),
}

/// The in-memory state from which two files are written: `segments.end`, which says how far the
/// segments are synced, and `segments.table`, which lists the segments and the offset files.
#[derive(Debug, Clone)]
pub(crate) struct SegmentManifest {
    /// The synced part of a segment. All earlier segments are completely synced.
    pub(crate) synced: Segment,
    /// The sum of that part, if it is known.
    pub(crate) synced_sum: Option<u64>,
    /// The segments that start below this offset have a synced index. On a single node, a flush
    /// advances `synced` without syncing the index.
    pub(crate) indexed_below: u64,
    /// How far the scrub has come.
    pub(crate) scrub_position: ScrubPosition,
    /// The sequence number of the last write of `segments.end`.
    pub(crate) sequence: u64,
    /// In a cluster: whether that write had no sync of its own, and no background sync has followed
    /// yet.
    pub(crate) is_end_unsynced: bool,
    /// On a single node: whether that write had no sync, or is an earlier run's with an open commit
    /// mark, so that a stop has to write and sync the file.
    pub(crate) needs_end_sync_at_stop: bool,
    pub(crate) sharing: Sharing,
    /// The offset after the last message that was submitted to the disk.
    pub(crate) written_end: u64,
    /// The checksum of `segments.table` as it is on disk.
    pub(crate) table_checksum: u64,
    /// The start of the segment that was active when the directory was last synced.
    pub(crate) dir_synced_for: Option<u64>,
    /// Whether bytes after `synced` were found at startup, or their sync failed. They may then not
    /// be on the disk, even under a policy that syncs every flush.
    pub(crate) has_uncertain_bytes: bool,
    /// Whether a sync has failed. The operating system may have dropped the bytes after `synced`,
    /// and would report the next sync as a success. So they must be written again.
    pub(crate) needs_rewrite: bool,
    /// The start of the last segment whose first batch was synced ahead of a sync round.
    pub(crate) early_synced: Option<u64>,
    /// Whether startup found segments without `segments.end`, and no sync round has made that file
    /// durable since.
    pub(crate) lacks_end_file: bool,
    /// The number of purges and installs. Work that began under an earlier number is obsolete.
    pub(crate) epoch: u64,
    /// The op in `purge.floor`.
    pub(crate) purge_floor: Op,
    /// The file `checkpoints` has a synced entry for this op or a later one. It is zero if no such
    /// entry is known.
    pub(crate) checkpoint_op: Op,
    /// The consumer offsets whose file was written, and whose removal has not begun.
    pub(crate) offset_files: BTreeSet<ConsumerKey>,
    /// Whether a deleted offset file stays under another name, as a tombstone, until the table no
    /// longer lists it. A listed file that is missing is then damage.
    pub(crate) keeps_tombstones: bool,
}

impl SegmentManifest {
    pub(crate) fn new() -> Self {
        Self {
            synced: Segment::empty(0),
            synced_sum: None,
            indexed_below: 0,
            scrub_position: ScrubPosition::default(),
            sequence: 0,
            is_end_unsynced: false,
            needs_end_sync_at_stop: false,
            sharing: Sharing::Off,
            written_end: 0,
            table_checksum: 0,
            dir_synced_for: None,
            has_uncertain_bytes: false,
            needs_rewrite: false,
            early_synced: None,
            lacks_end_file: false,
            epoch: 0,
            purge_floor: Op::ZERO,
            checkpoint_op: Op::ZERO,
            offset_files: BTreeSet::new(),
            keeps_tombstones: false,
        }
    }

    /// Forgets what was synced. The caller must also clear the two manifest files on disk.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            epoch: self.epoch + 1,
            scrub_position: self.scrub_position,
            purge_floor: self.purge_floor,
            offset_files: std::mem::take(&mut self.offset_files),
            keeps_tombstones: self.keeps_tombstones,
            ..Self::new()
        };
    }

    pub(crate) fn on_failed_sync(&mut self) {
        self.has_uncertain_bytes = true;
        self.needs_rewrite = true;
    }

    /// Records that a sync of `segments.end` has completed, which followed the write with this
    /// sequence number.
    pub(crate) fn on_end_synced(&mut self, sequence: u64) {
        self.is_end_unsynced &= self.sequence != sequence;
    }

    /// Returns the bytes of a segment that are not known to be synced.
    pub(crate) fn unsynced(&self, segment: &Segment) -> Range<u64> {
        let synced = match segment.start.cmp(&self.synced.start) {
            std::cmp::Ordering::Less => segment.size,
            std::cmp::Ordering::Equal => self.synced.size,
            std::cmp::Ordering::Greater => 0,
        };
        synced..segment.size
    }
}

/// The only part of a segment that needs to be verified.
#[derive(Debug, Clone)]
pub(crate) struct SuspectRange {
    pub(crate) bytes: Range<u64>,
    /// Whether a read has failed there, and no known hole explains that yet.
    pub(crate) is_unexplained: bool,
}

/// The known and the suspected damage in a partition's files. Segments are identified by their
/// start offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    /// The known holes, ascending.
    pub(crate) holes: Vec<Hole>,
    /// Segments with a sign of damage, which are verified at once.
    pub(crate) suspects: BTreeSet<u64>,
    /// The ranges to verify, for those suspects and segments with holes that need no complete
    /// verification.
    pub(crate) suspect_ranges: BTreeMap<u64, SuspectRange>,
    /// Segments without a sign of damage that are verified at once, for example to rebuild an
    /// index.
    pub(crate) to_verify: BTreeSet<u64>,
    /// Segments whose index is sparser than it should be, because it has lost entries. The first
    /// poll that needs such an index triggers a verification.
    pub(crate) sparse_indexes: BTreeSet<u64>,
    /// Segments whose end is lost and was not recorded. Their size is an estimate, and their
    /// offsets may include those of further missing segments.
    pub(crate) estimated_sizes: BTreeSet<u64>,
    /// The segment and byte position of the last *miss*: a peer's request for a segment repair that
    /// found no batch there.
    last_peer_miss: Option<(u64, u64)>,
    /// Consumer offsets whose file is damaged or missing.
    pub(crate) lost_consumer_offsets: BTreeSet<ConsumerKey>,
}

impl Faults {
    pub(crate) fn is_damaged(&self) -> bool {
        !self.holes.is_empty()
            || !self.suspects.is_empty()
            || !self.lost_consumer_offsets.is_empty()
    }

    pub(crate) fn holes_in(&self, segment: u64) -> impl Iterator<Item = &Hole> {
        self.holes.iter().filter(move |it| it.segment == segment)
    }

    /// Whether a segment has a hole or is a suspect.
    pub(crate) fn affects(&self, segment: u64) -> bool {
        self.suspects.contains(&segment) || self.holes_in(segment).next().is_some()
    }

    /// Returns the segments for which [`Self::affects`] is true.
    pub(crate) fn segments(&self) -> BTreeSet<u64> {
        let holed = self.holes.iter().map(|hole| hole.segment);
        holed.chain(self.suspects.iter().copied()).collect()
    }

    /// Marks a segment as a suspect, because a reader has found no valid batch within these bytes.
    pub(crate) fn suspect_at(&mut self, segment: u64, mut bytes: Range<u64>) {
        let is_first = !self.affects(segment);
        if !self.suspects.insert(segment) {
            return;
        }
        match self.suspect_ranges.get(&segment) {
            Some(known) => {
                bytes = bytes.start.min(known.bytes.start)..bytes.end.max(known.bytes.end)
            }
            None if is_first => {}
            // The segment has holes without a recorded range, so all of it is verified.
            None => return,
        }
        self.suspect_ranges.insert(
            segment,
            SuspectRange {
                bytes,
                is_unexplained: true,
            },
        );
    }

    /// Replaces the holes of a segment after a verification. Returns how many of them are new.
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
        self.suspect_ranges.remove(&segment);
        self.holes.retain(|hole| hole.segment != segment);
        self.holes.extend(holes);
        self.holes
            .sort_by_key(|hole| (hole.segment, hole.bytes.start));
        found
    }

    pub(crate) fn is_new(&self, hole: &Hole) -> bool {
        self.holes.iter().all(|known| known.offsets != hole.offsets)
    }

    /// Schedules a verification, because a peer's request found no batch at `position`. The peer
    /// will repeat its request, but the segment is verified only once.
    pub(crate) fn on_peer_miss(&mut self, segment: u64, position: u64) {
        if self.last_peer_miss.replace((segment, position)) != Some((segment, position)) {
            self.to_verify.insert(segment);
        }
    }

    /// Forgets the faults of the segments for which `stays` is false.
    pub(crate) fn retain(&mut self, stays: impl Fn(u64) -> bool) {
        self.holes.retain(|hole| stays(hole.segment));
        self.suspect_ranges.retain(|start, _| stays(*start));
        for set in [
            &mut self.suspects,
            &mut self.to_verify,
            &mut self.sparse_indexes,
            &mut self.estimated_sizes,
        ] {
            set.retain(|start| stays(*start));
        }
    }

    /// Lists the holes and the lost consumer offsets, for the host's reports.
    pub(crate) fn damage(&self, group: GroupId) -> impl Iterator<Item = Damage> {
        let offsets = self.lost_consumer_offsets.iter();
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
    /// The path of the file, relative to the partition's folder.
    pub file: String,
    /// The messages that cannot be read; `None` for a file without messages.
    pub offsets: Option<Range<u64>>,
    /// Whether other files have all the content of this one, so that no data is missing.
    pub is_redundant: bool,
    /// Whether a node without peers crashed before it had recorded these messages as synced. A
    /// start gives them up by itself.
    pub is_unsynced: bool,
    /// Whether this prepare log has no sign of damage, but ends before the recorded commit point.
    /// A start fetches the rest from the peers.
    pub is_incomplete: bool,
}

impl Damage {
    pub(crate) fn of_hole(group: GroupId, hole: &Hole) -> Self {
        Self {
            offsets: Some(hole.offsets.clone()),
            ..Self::of_file(group, segments::log_name(hole.segment))
        }
    }

    pub(crate) fn of_file(group: GroupId, file: String) -> Self {
        Self {
            group,
            file,
            offsets: None,
            is_redundant: false,
            is_unsynced: false,
            is_incomplete: false,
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
