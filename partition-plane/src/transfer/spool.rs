//! Segments on their way in: chunks go to staging files, and are walked over once they are
//! written (chapter 04 section 3.11).
//!
//! The request for the next chunk leaves before the last one is checked: the peer reads and
//! sends while this node writes and verifies. Chunks are gathered and written several at once,
//! because disks take large pieces more quickly. What is written is made durable piece by piece,
//! so that the sync at the end, which everything waits for, finds little left to do.

use std::collections::BTreeMap;

use biplane_journal::{Chunk, DiskCompletion, DiskErrorKind, DiskOp};
use biplane_state_transfer::{
    MemorySpool, Offer, Puller, SegmentWalk, WalkedBatch, WalkedSegment, artifact_kind,
};
use biplane_wire::{ManifestEntry, StateChunkHeader, Typed};

use super::tail::Comparison;
use crate::format::gap_runs::Finder;
use crate::format::paths;
use crate::format::removal;
use crate::format::segments::{BatchMeta, Segment};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::scan::{self, BatchMark};

/// Writes under way at which no further chunk is asked for.
const WRITES_MAX: usize = 16;
/// The same for their bytes, which the pulls of a plane share.
const WRITE_BYTES_MAX: usize = 32 << 20;

/// Bytes of a staging file that are written before they are made durable.
const SYNC_BYTES: u64 = 32 << 20;

/// A segment that is staged, or that is here already.
#[derive(Debug)]
pub(super) struct Staged {
    entry: ManifestEntry,
    /// It is a segment of this group already: there is nothing to move.
    pub(super) held: bool,
    /// Size and digest of the segment here that it continues. Only the rest is staged.
    pub(super) continues: Option<(u64, Option<u64>)>,
    /// The segment here, if a tail did not fit it.
    comparison: Option<Box<Comparison>>,
    pub(super) walked: Option<WalkedSegment>,
    pub(super) segment: Segment,
    /// Its last batches, as far as it was walked over.
    pub(super) marks: Vec<BatchMark>,
    /// The gap batches of one that is pulled.
    pub(super) gaps: Finder,
    /// What is left to do for one that is pulled.
    work: Option<Work>,
}

/// The pull of one segment.
#[derive(Debug)]
struct Work {
    /// Tells it from an earlier attempt at the same segment, whose writes may be under way.
    number: u64,
    walk: SegmentWalk,
    /// The byte of the segment that comes next.
    received: u64,
    gathered: Gathered,
    /// Writes under way.
    unwalked: u32,
    /// No more chunks follow.
    is_whole: bool,
    /// Bytes written since the last sync was asked for, and whether one is under way.
    unsynced: u64,
    syncing: bool,
}

/// Chunks that follow each other and wait to be written.
#[derive(Debug, Default)]
struct Gathered {
    offset: u64,
    bytes: u64,
    chunks: Vec<Typed<StateChunkHeader>>,
}

/// The start of a segment and the number of one pull of it.
type Attempt = (u64, u64);

/// What a request of the spool was for.
#[derive(Debug)]
enum Purpose {
    /// Chunks, to be walked over.
    Chunks(Attempt, Vec<Typed<StateChunkHeader>>),
    /// Durability ahead of the end.
    SyncAhead(Attempt),
    /// Names, indexes, the last sync.
    Files,
}

/// What is kept of an attempt until it is installed.
#[derive(Debug, Default)]
pub(super) struct Spool {
    segments: BTreeMap<u64, Staged>,
    offsets: MemorySpool,
    /// The last segment here when the offer came, of which the puller may ask for the tail.
    prefix: Option<Segment>,
    /// Start of the segment that a tail did not fit. It is pulled whole from then on.
    misfit: Option<u64>,
    requests: BTreeMap<u64, Purpose>,
    numbers: u64,
}

/// Why staged data cannot be used.
pub(super) enum SpoolError {
    /// These bytes are the ones that were announced, and no segment.
    NoSegment(ManifestEntry),
    /// A write failed. What is on disk is unknown, so all these segments are forgotten.
    Disk(Vec<ManifestEntry>),
}

impl Staged {
    /// Whether it builds on a segment here, and retention took it or it has grown.
    pub(super) fn is_gone(&self, part: &Partition) -> bool {
        let key = |it: &Segment| (it.size, it.digest);
        let kept = self.continues.or(self.held.then(|| key(&self.segment)));
        let own = part.segments.get(self.segment.start);
        kept.is_some_and(|kept| own.map(key) != Some(kept))
    }

    /// Whether the segment here is known not to be its start.
    pub(super) fn differs(&self) -> bool {
        self.comparison.as_ref().is_some_and(|it| it.differs())
    }

    /// Bytes of the segment in front of those in the staging file.
    pub(super) fn skipped(&self) -> u64 {
        self.continues.map_or(0, |(size, _)| size)
    }
}

impl Spool {
    /// Whether so much is under way that the peer should wait, while so many groups pull.
    pub(super) fn is_behind(&self, pulls: u32) -> bool {
        let chunks = self.requests.values().flat_map(|purpose| match purpose {
            Purpose::Chunks(_, chunks) => chunks.as_slice(),
            Purpose::SyncAhead(_) | Purpose::Files => &[],
        });
        let bytes: usize = chunks.map(|chunk| chunk.body().len()).sum();
        self.requests.len() >= WRITES_MAX || bytes >= WRITE_BYTES_MAX / pulls.max(1) as usize
    }

    /// Whether nothing is under way.
    pub(super) fn is_settled(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn awaits(&self, token: u64) -> bool {
        self.requests.contains_key(&token)
    }

    /// The segments of an offer, in its order.
    pub(super) fn listed(&self, offer: &Offer) -> impl Iterator<Item = &Staged> {
        let entries = offer.entries.iter();
        let entries = entries.filter(|entry| entry.kind == artifact_kind::SEGMENT_LOG);
        entries.filter_map(|entry| self.segments.get(&entry.frontier))
    }

    /// The consumer offsets of an offer.
    pub(super) fn offsets(&self, offer: &Offer) -> Option<&[u8]> {
        let is_offsets = |entry: &&ManifestEntry| entry.kind == artifact_kind::CONSUMER_OFFSETS;
        self.offsets.get(offer.entries.iter().find(is_offsets)?)
    }

    pub(super) fn clear(&mut self) {
        self.segments.clear();
        self.offsets.clear();
        (self.prefix, self.misfit) = (None, None);
    }

    /// Own segments that were read whole and not appended to since are not pulled again when the
    /// offer lists them. One that has changed since the attempt before is pulled like any other.
    pub(super) fn hold_own_segments(&mut self, puller: &mut Puller, part: &Partition) {
        self.segments.retain(|_, staged| {
            let is_gone = staged.is_gone(part);
            if is_gone {
                // Its outputs need no action: no offer lists the entry yet, and no file was staged.
                puller.disprove(&staged.entry, &mut Vec::new());
            }
            !is_gone
        });
        // Bytes whose sync failed are pulled again like damaged ones.
        let is_sound = |segment: &Segment| {
            !part.faults.affects(segment.start)
                && (!part.ledger.needs_rewrite || part.ledger.unsynced(segment).is_empty())
        };
        self.prefix = part
            .stored_segments()
            .next_back()
            .filter(|it| is_sound(it))
            .cloned();
        let usable = self
            .prefix
            .as_ref()
            .filter(|it| self.misfit != Some(it.start));
        puller.hold_prefix(usable.and(part.current_prefix()).cloned());
        for segment in part.stored_segments() {
            let is_pulled = self.segments.get(&segment.start).is_some_and(|it| !it.held);
            let Some(checksum) = segment.digest.filter(|_| !is_pulled && is_sound(segment)) else {
                continue;
            };
            let entry = ManifestEntry {
                kind: artifact_kind::SEGMENT_LOG,
                frontier: segment.start,
                length: segment.size,
                checksum,
            };
            let walked = Some(WalkedSegment {
                base_offset: segment.start,
                next_offset: segment.next,
                length: segment.size,
                batches: segment.messages,
                last_timestamp: segment.max_timestamp,
            });
            let staged = Staged {
                entry,
                held: true,
                continues: None,
                comparison: None,
                walked,
                segment: segment.clone(),
                marks: Vec::new(),
                gaps: Finder::default(),
                work: None,
            };
            self.segments.insert(entry.frontier, staged);
            puller.hold([entry]);
        }
    }

    fn work(&mut self, base: u64) -> Option<&mut Work> {
        self.segments.get_mut(&base)?.work.as_mut()
    }

    fn submit(&mut self, op: DiskOp, purpose: Purpose, part: &Partition, cx: &mut Context) {
        let queue = match purpose {
            // Chunks that follow shall not wait for it.
            Purpose::SyncAhead(_) => part.queues.files(),
            Purpose::Chunks(..) | Purpose::Files => part.queues.spool(),
        };
        self.requests.insert(cx.submit(queue, op), purpose);
    }

    /// Takes the next bytes of an artifact; `false` when they continue nothing.
    pub(super) fn take_chunk(
        &mut self,
        entry: &ManifestEntry,
        offset: u64,
        chunk: Typed<StateChunkHeader>,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        if entry.kind != artifact_kind::SEGMENT_LOG {
            self.offsets.store(entry, offset, chunk.body());
            return true;
        }
        let is_tail = |it: &Staged| it.entry == *entry && it.continues.is_some();
        if offset == 0 && self.segments.get(&entry.frontier).is_some_and(is_tail) {
            self.misfit = Some(entry.frontier);
        }
        let own = self.prefix.as_ref().filter(|it| it.start == entry.frontier);
        if offset == 0 {
            let own = own.filter(|it| self.misfit == Some(it.start) && it.size < entry.length);
            let comparison = own.map(|it| Box::new(Comparison::with(it)));
            self.begin_segment(entry, Segment::empty(entry.frontier), comparison, part, cx);
        } else if let Some(own) = own
            .filter(|it| it.size == offset && !self.is_at(entry, offset))
            .cloned()
        {
            self.begin_segment(entry, own, None, part, cx);
        }
        let Some(Work {
            gathered, received, ..
        }) = self.work(entry.frontier)
        else {
            return false;
        };
        *received += chunk.body().len() as u64;
        if gathered.chunks.is_empty() {
            gathered.offset = offset;
        }
        gathered.bytes += chunk.body().len() as u64;
        gathered.chunks.push(chunk);
        if gathered.bytes >= u64::from(cx.limits.transfer_block_bytes) {
            self.write_gathered(entry.frontier, part, cx);
        }
        true
    }

    /// Whether the pull of an artifact has come to this byte.
    fn is_at(&self, entry: &ManifestEntry, offset: u64) -> bool {
        let staged = self
            .segments
            .get(&entry.frontier)
            .filter(|it| it.entry == *entry);
        let gathered = staged.and_then(|it| it.work.as_ref());
        gathered.is_some_and(|it| it.received == offset)
    }

    /// Begins to pull what the artifact has behind `segment`.
    fn begin_segment(
        &mut self,
        entry: &ManifestEntry,
        segment: Segment,
        comparison: Option<Box<Comparison>>,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.numbers += 1;
        let work = Work {
            number: self.numbers,
            walk: SegmentWalk::new(segment.next, cx.limits.message_bytes_max as u64),
            received: segment.size,
            gathered: Gathered::default(),
            unwalked: 0,
            is_whole: false,
            unsynced: 0,
            syncing: false,
        };
        let staged = Staged {
            entry: *entry,
            held: false,
            comparison,
            continues: (segment.size > 0).then_some((segment.size, segment.digest)),
            walked: None,
            gaps: Finder::behind(segment.size, part.segments.gap_runs.of(&segment)),
            segment,
            marks: Vec::new(),
            work: Some(work),
        };
        self.segments.insert(entry.frontier, staged);
        let [log, _] = part.paths.staged(entry.frontier);
        self.submit(removal::discard(log), Purpose::Files, part, cx);
    }

    /// Writes the chunks of a segment that wait for that.
    fn write_gathered(&mut self, base: u64, part: &Partition, cx: &mut Context) {
        let skipped = self.segments.get(&base).map_or(0, Staged::skipped);
        let Some(work) = self.work(base).filter(|it| !it.gathered.chunks.is_empty()) else {
            return;
        };
        let Gathered { offset, chunks, .. } = std::mem::take(&mut work.gathered);
        work.unwalked += 1;
        let [log, _] = part.paths.staged(base);
        let data = chunks.iter().map(|it| Chunk::Body(it.message().clone()));
        let op = paths::write(log, offset - skipped, data.collect(), false);
        let purpose = Purpose::Chunks((base, work.number), chunks);
        self.submit(op, purpose, part, cx);
    }

    /// All bytes of a segment are there; some may not be written and walked over. `None` when none
    /// was being pulled, `false` when the bytes are no segment.
    pub(super) fn end_segment(
        &mut self,
        entry: &ManifestEntry,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<bool> {
        self.write_gathered(entry.frontier, part, cx);
        let work = self.work(entry.frontier)?;
        work.is_whole = true;
        Some(work.unwalked > 0 || self.finish_segment(entry.frontier, part, cx).is_some())
    }

    /// The walk reached the end: the index follows, then both files are made durable. `None` when
    /// it ends within a batch.
    fn finish_segment(&mut self, base: u64, part: &Partition, cx: &mut Context) -> Option<()> {
        let staged = self.segments.get_mut(&base)?;
        let walked = staged.work.take()?.walk.finish().ok()?;
        staged.walked = Some(WalkedSegment {
            base_offset: base,
            length: staged.skipped() + walked.length,
            ..walked
        });
        staged.segment.digest = Some(staged.entry.checksum);
        let [path, index] = part.paths.staged(base);
        let index = paths::replace(index, staged.segment.rebuild_index());
        self.submit(DiskOp::Sync { path }, Purpose::Files, part, cx);
        self.submit(index, Purpose::Files, part, cx);
        Some(())
    }

    pub(super) fn discard(&mut self, entry: &ManifestEntry, part: &Partition, cx: &mut Context) {
        if entry.kind != artifact_kind::SEGMENT_LOG {
            return self.offsets.discard(entry);
        }
        let base = entry.frontier;
        let is_same = self
            .segments
            .get(&base)
            .is_some_and(|it| it.entry == *entry);
        if is_same && self.segments.remove(&base).is_some_and(|it| !it.held) {
            for path in part.paths.staged(base) {
                self.submit(removal::discard(path), Purpose::Files, part, cx);
            }
        }
    }

    /// A request of the spool completed.
    pub(super) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &Partition,
        cx: &mut Context,
    ) -> Result<(), SpoolError> {
        let purpose = self.requests.remove(&done.token);
        let is_gone = matches!(&done.result, Err(error) if error.kind == DiskErrorKind::NotFound);
        if let Some(Purpose::SyncAhead((base, number))) = purpose {
            match self.work(base).filter(|work| work.number == number) {
                Some(work) => work.syncing = false,
                // The file may be gone with the attempt it was for. Any other error is one that the
                // last sync of the file will not be told again.
                None if is_gone => return Ok(()),
                None => {}
            }
        }
        if let Err(error) = &done.result {
            tracing::warn!(group = %part.id(), %error, "staging failed");
            let staged = std::mem::take(&mut self.segments).into_values();
            return Err(SpoolError::Disk(staged.map(|it| it.entry).collect()));
        }
        match purpose {
            Some(Purpose::Chunks(attempt, chunks)) => self.walk(attempt, &chunks, part, cx),
            _ => Ok(()),
        }
    }

    /// Walks over chunks that were written.
    fn walk(
        &mut self,
        (base, number): Attempt,
        chunks: &[Typed<StateChunkHeader>],
        part: &Partition,
        cx: &mut Context,
    ) -> Result<(), SpoolError> {
        let Some(staged) = self.segments.get_mut(&base) else {
            return Ok(());
        };
        let Some(work) = staged.work.as_mut().filter(|work| work.number == number) else {
            return Ok(());
        };
        let no_segment = SpoolError::NoSegment(staged.entry);
        work.unwalked -= 1;
        for chunk in chunks {
            work.unsynced += chunk.body().len() as u64;
            if let Some(comparison) = &mut staged.comparison {
                comparison.feed(chunk.body());
            }
            staged.gaps.feed(chunk.body());
            let note = |batch: WalkedBatch| {
                staged.segment.append(&meta_of(&batch));
                scan::push_mark(&mut staged.marks, (batch.base_offset, batch.checksum));
            };
            if work.walk.feed(chunk.body(), note).is_err() {
                self.misfit = staged.continues.map(|_| base).or(self.misfit);
                return Err(no_segment);
            }
        }
        if work.is_whole && work.unwalked == 0 {
            return self.finish_segment(base, part, cx).ok_or(no_segment);
        }
        if work.unsynced >= SYNC_BYTES && !work.syncing {
            (work.unsynced, work.syncing) = (0, true);
            let [path, _] = part.paths.staged(base);
            let purpose = Purpose::SyncAhead((base, number));
            self.submit(DiskOp::Sync { path }, purpose, part, cx);
        }
        Ok(())
    }
}

fn meta_of(batch: &WalkedBatch) -> BatchMeta {
    BatchMeta {
        base_offset: batch.base_offset,
        base_timestamp: batch.base_timestamp,
        count: batch.message_count,
        len: batch.length,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;
    use crate::transfer::pull::Transfer;

    #[test]
    fn an_own_segment_is_kept_only_with_a_digest_and_without_damage() {
        let (mut part, cx) = partition(3);
        let mut puller = Transfer::new(&part, &cx).puller().clone();
        part.segments.get_mut(0).unwrap().extend_to(400, 1);
        for (digest, is_suspect, is_kept) in [
            (None, false, false),
            (Some(5), false, true),
            (Some(5), true, false),
        ] {
            part.segments.get_mut(0).unwrap().digest = digest;
            part.faults.suspects.extend(is_suspect.then_some(0));
            let mut spool = Spool::default();
            spool.hold_own_segments(&mut puller, &part);
            assert_eq!(spool.segments.contains_key(&0), is_kept);
        }
    }
}
