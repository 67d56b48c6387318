//! The spool of a state transfer: writes the chunks of incoming segments to staging files, and
//! verifies them after the write. The replica's own files thus stay intact until the install (spec
//! chapter 04 section 3.11).
//!
//! The request for the next chunk is sent before the last one is verified, so the peer reads and
//! sends while this node writes and verifies. Several chunks are written at once, because large
//! writes are faster. The files are synced along the way, so that the final sync, which everything
//! waits for, has little left to do.
//!
//! Verified bytes survive a failed attempt and a restart: the *progress log* records them. Any
//! later offer that identifies its segments by sums continues them. If only the end of a local
//! segment is missing, its local bytes are the *prefix*, and the pulled bytes the *tail*.

mod batch_ids;

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskCompletion, DiskOp};
use biplane_state_transfer::{MemorySpool, Offer, Puller, artifact_kind};
use biplane_wire::{ManifestEntry, StateChunkHeader, Typed};

use self::batch_ids::KeptBatchIds;
use super::checksum_scheme;
use super::local_segments::{self, SegmentSource};
use super::pulled::{Chunks, Ending, PullNeed, PulledSegment, SpoolError};
use crate::format::removal;
use crate::format::segments::Segment;
use crate::format::staged::{PROGRESS_LOG_NAME, ProgressLog, RelationToLocal, StagedSegment};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The number of disk requests in progress at which no further chunk is requested.
const WRITES_MAX: usize = 28;

/// The start of a segment and the number of one pull of it.
type Attempt = (u64, u64);

/// What a disk request of the spool is for.
#[derive(Debug)]
enum Purpose {
    Segment(Attempt, SpoolStep),
    /// A change of the progress log, for the segment with this start.
    ProgressLog(u64),
    /// A removal. It may fail, because the next startup removes what is left.
    Removal,
}

#[derive(Debug)]
enum SpoolStep {
    /// A write of these chunks, which are verified afterwards.
    Chunks(Chunks),
    /// An intermediate sync, which makes this much of the segment durable.
    SyncAhead(Box<StagedSegment>),
    /// The last step of a *save*, which makes this much of the segment durable, with its index. The
    /// progress log may then record it.
    Saved(Box<StagedSegment>),
    Other,
}

/// The data of a state transfer until it is installed.
#[derive(Debug, Default)]
pub(super) struct Spool {
    segments: BTreeMap<u64, PulledSegment>,
    progress_log: ProgressLog,
    /// The artifact with the consumer offsets, which stays in memory.
    offsets: MemorySpool,
    /// The entries that the puller believes to be here already, identified by their digests.
    known_digests: Vec<ManifestEntry>,
    /// The last local segment when the offer arrived. The puller may request only its tail.
    prefix: Option<Box<StagedSegment>>,
    /// The start of a local segment that is pulled whole, for example because a pulled tail did not
    /// match it.
    mismatch: Option<u64>,
    batch_ids: KeptBatchIds,
    /// The disk requests in progress, by token.
    requests: BTreeMap<u64, Purpose>,
    /// Numbers the pulls of segments, so that a completion of an earlier pull is recognised.
    pull_count: u64,
}

impl Spool {
    pub(super) fn recovered(staged: Vec<StagedSegment>, progress_log: ProgressLog) -> Self {
        let keyed = |staged: StagedSegment| (staged.segment.start, PulledSegment::new(staged));
        Self {
            segments: staged.into_iter().map(keyed).collect(),
            progress_log,
            ..Self::default()
        }
    }

    /// Returns the size of the writes that are in progress.
    pub(super) fn unwritten_bytes(&self) -> usize {
        let chunks = self.requests.values().flat_map(|purpose| match purpose {
            Purpose::Segment(_, SpoolStep::Chunks(chunks)) => chunks.as_slice(),
            _ => &[],
        });
        chunks.map(|chunk| chunk.body().len()).sum()
    }

    /// Whether so much is in progress that the peer should wait. A partition that has fetched
    /// everything no longer counts as pulling, but its writes still count for the plane.
    pub(super) fn is_overloaded(&self, cx: &Context) -> bool {
        let budgets = &cx.budgets;
        let memory = budgets.transfer_memory(&cx.options);
        // The limit is divided among the pulls that are running (`live`).
        let share = memory.unwritten_max() / budgets.transfer_pulls.live().max(1) as usize;
        self.requests.len() >= WRITES_MAX
            || self.unwritten_bytes() >= share
            || budgets.unwritten_transfers.bytes() >= memory.unwritten_max()
            || budgets.tail_copies.is_full(memory)
    }

    /// Whether no disk request is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn has_files(&self) -> bool {
        !self.segments.is_empty() || self.progress_log.bytes() > 0
    }

    pub(super) fn awaits(&self, token: u64) -> bool {
        self.requests.contains_key(&token)
    }

    /// Whether anything is staged of the segment at `start`.
    pub(super) fn has(&self, start: u64) -> bool {
        self.segments.contains_key(&start)
    }

    /// Returns an offered segment once it is complete, durable and recorded.
    pub(super) fn saved(&self, entry: &ManifestEntry) -> Option<&StagedSegment> {
        let pulled = self.segments.get(&entry.frontier)?;
        let is_busy = self.requests.values().any(|purpose| {
            matches!(purpose, Purpose::Segment((start, _), _) | Purpose::ProgressLog(start)
                if *start == entry.frontier)
        });
        (pulled.is_complete(entry) && !is_busy).then_some(&pulled.staged)
    }

    /// Returns the source of each segment of an offer, in order: pulled, or the replica's own.
    /// Returns `None` if retention has removed a local one, or it has grown.
    pub(super) fn listed<'a>(
        &'a self,
        offer: &Offer,
        part: &'a Partition,
    ) -> Option<Vec<SegmentSource<'a>>> {
        let source = |entry: &ManifestEntry| match self.segments.get(&entry.frontier) {
            Some(pulled) if pulled.is_usable(part) && pulled.matches_entry(entry) => {
                Some(SegmentSource::Pulled(pulled))
            }
            _ => local_segments::matching(entry, part).map(SegmentSource::Own),
        };
        segments_of(offer).map(source).collect()
    }

    /// Returns the consumer offsets artifact of an offer.
    pub(super) fn offsets(&self, offer: &Offer) -> Option<&[u8]> {
        let is_offsets = |entry: &&ManifestEntry| entry.kind == artifact_kind::CONSUMER_OFFSETS;
        self.offsets.get(offer.entries.iter().find(is_offsets)?)
    }

    /// Leaves the progress log and the offer's staging files to the install, and removes the rest.
    pub(super) fn leave_to_install(&mut self, offer: &Offer, part: &Partition, cx: &mut Context) {
        for entry in segments_of(offer) {
            let pulled = self.segments.get(&entry.frontier);
            if pulled.is_some_and(|pulled| pulled.is_usable(part) && pulled.matches_entry(entry)) {
                self.segments.remove(&entry.frontier);
            }
        }
        self.progress_log = ProgressLog::default();
        self.clear(part, cx);
    }

    /// Removes everything that is staged.
    pub(super) fn clear(&mut self, part: &Partition, cx: &mut Context) {
        if self.progress_log.bytes() > 0 {
            self.remove_progress_log(part, cx);
        }
        self.retain(|_| false, part, cx);
        *self = Self {
            requests: std::mem::take(&mut self.requests),
            pull_count: self.pull_count,
            ..Self::default()
        };
    }

    fn remove_progress_log(&mut self, part: &Partition, cx: &mut Context) {
        for op in self.progress_log.remove(&part.paths) {
            self.submit(op, Purpose::Removal, part, cx);
        }
    }

    fn retain(
        &mut self,
        stays: impl Fn(&PulledSegment) -> bool,
        part: &Partition,
        cx: &mut Context,
    ) {
        let gone = self.segments.iter().filter(|(_, pulled)| !stays(pulled));
        for start in gone.map(|(start, _)| *start).collect::<Vec<_>>() {
            self.remove(start, part, cx);
        }
    }

    pub(super) fn remove(&mut self, start: u64, part: &Partition, cx: &mut Context) {
        if self.segments.remove(&start).is_some() {
            for path in part.paths.staged(start) {
                self.submit(removal::discard(path), Purpose::Removal, part, cx);
            }
        }
    }

    /// Removes the staged segments that an offer does not list.
    pub(super) fn remove_unlisted(&mut self, offer: &Offer, part: &Partition, cx: &mut Context) {
        let listed: BTreeSet<_> = segments_of(offer).map(|entry| entry.frontier).collect();
        self.retain(
            |pulled| listed.contains(&pulled.staged.segment.start),
            part,
            cx,
        );
    }

    /// Updates `prefix` from the last local segment.
    pub(super) fn refresh_prefix(&mut self, part: &Partition) {
        self.prefix = local_segments::last(part).map(Box::new);
    }

    /// Gives up the tail of a local segment that the peer has sealed since, and pulls it whole.
    /// Only a whole segment can be compressed while it is staged.
    pub(super) fn avoid_sealed_tail(&mut self, offer: &Offer, part: &Partition, cx: &mut Context) {
        let last = segments_of(offer).last().map(|entry| entry.frontier);
        let own = self.prefix.as_ref().map(|own| own.segment.start);
        if own != last {
            self.mismatch = own;
            self.retain(|pulled| pulled.staged.local_bytes() == 0, part, cx);
        }
    }

    /// Returns the segment in `prefix`, unless it is to be pulled whole.
    fn usable_prefix(&self) -> Option<&Segment> {
        Some(&self.prefix.as_ref()?.segment).filter(|own| self.mismatch != Some(own.start))
    }

    /// Whether a staged segment can be reused or continued.
    fn is_reusable(pulled: &PulledSegment, part: &Partition) -> bool {
        let own = part.segments.get(pulled.staged.segment.start);
        pulled.is_usable(part)
            && (pulled.staged.local_bytes() == 0
                || own.is_some_and(|own| local_segments::is_intact(own, part)))
    }

    /// Tells the puller which segments it need not pull, for an offer that uses digests.
    pub(super) fn announce_digests(&mut self, puller: &mut Puller, part: &Partition) {
        for entry in &self.known_digests {
            // `disprove` withdraws an entry. No offer lists it yet, so the outputs need no action.
            puller.disprove(entry, &mut Vec::new());
        }
        self.refresh_prefix(part);
        puller.hold_prefix(
            self.usable_prefix()
                .and(part.current_verified_prefix())
                .cloned(),
        );
        let own = part
            .stored_segments()
            .filter(|own| local_segments::is_intact(own, part));
        let staged = self
            .segments
            .values()
            .filter(|pulled| Self::is_reusable(pulled, part));
        let entry = |segment: &Segment| {
            Some(ManifestEntry {
                kind: artifact_kind::SEGMENT_LOG,
                frontier: segment.start,
                length: segment.size,
                checksum: segment.digest?,
            })
        };
        self.known_digests = own
            .chain(staged.map(|pulled| &pulled.staged.segment))
            .filter_map(entry)
            .collect();
        puller.hold(self.known_digests.iter().copied());
    }

    /// Returns how many leading bytes of an offered segment are already here. For a partial match
    /// this is an assumption, which the sum confirms once the rest has arrived.
    pub(super) fn bytes_present(&self, entry: &ManifestEntry, part: &Partition) -> u64 {
        let pulled = self
            .segments
            .get(&entry.frontier)
            .filter(|pulled| Self::is_reusable(pulled, part));
        if pulled.is_some_and(|pulled| pulled.matches_entry(entry))
            || local_segments::matching(entry, part)
                .is_some_and(|own| local_segments::is_intact(own, part))
        {
            return entry.length;
        }
        let prefixes = [
            pulled.map(|pulled| &pulled.staged.segment),
            self.usable_prefix(),
        ];
        let begins =
            |prefix: &&Segment| prefix.start == entry.frontier && prefix.size < entry.length;
        prefixes
            .into_iter()
            .flatten()
            .find(begins)
            .map_or(0, |prefix| prefix.size)
    }

    fn submit(&mut self, op: DiskOp, purpose: Purpose, part: &Partition, cx: &mut Context) {
        let queue = match purpose {
            // Use another queue, so that the following chunks do not wait for the sync.
            Purpose::Segment(_, SpoolStep::SyncAhead(_)) => part.queues.files(),
            _ => part.queues.background(),
        };
        self.requests.insert(cx.submit(queue, op), purpose);
    }

    /// Handles the next chunk of an artifact. Returns `None` if it continues no known bytes.
    pub(super) fn on_chunk(
        &mut self,
        entry: &ManifestEntry,
        offset: u64,
        chunk: Typed<StateChunkHeader>,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<()> {
        if !artifact_kind::is_segment(entry.kind) {
            self.offsets.store(entry, offset, chunk.body());
            return Some(());
        }
        let start = entry.frontier;
        let position = self
            .segments
            .get(&start)
            .and_then(|pulled| pulled.position_in(entry));
        if position != Some(offset) {
            // The puller starts over when a pulled tail has led to the wrong digest.
            self.mismatch = position.map(|_| start).or(self.mismatch);
            self.begin(entry, offset, part, cx)?;
        }
        if self.segments.get_mut(&start)?.gather(chunk)?
            >= u64::from(cx.limits.transfer_block_bytes)
        {
            self.write_gathered(start, part, cx);
        }
        Some(())
    }

    /// Begins to pull a segment at byte `offset`: after the staged bytes, after the local segment,
    /// or from the start.
    fn begin(
        &mut self,
        entry: &ManifestEntry,
        offset: u64,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<()> {
        let start = entry.frontier;
        let is_resumed = self.segments.get(&start).is_some_and(|pulled| {
            checksum_scheme::is_summed(entry)
                && offset > 0
                && pulled.staged.segment.size == offset
                && pulled.is_usable(part)
        });
        self.pull_count += 1;
        let number = self.pull_count;
        if !is_resumed {
            self.segments
                .insert(start, PulledSegment::new(self.unstaged(entry, offset)?));
            self.retract(start, part, cx);
            for path in part.paths.staged(start) {
                self.submit(
                    removal::discard(path),
                    Purpose::Segment((start, number), SpoolStep::Other),
                    part,
                    cx,
                );
            }
        }
        self.pulled(start)
            .begin(*entry, number, cx.limits.message_bytes_max as u64);
        Some(())
    }

    /// Removes a segment's records from the progress log, before its staged bytes change.
    fn retract(&mut self, start: u64, part: &Partition, cx: &mut Context) {
        if let Some(retraction) = self.progress_log.truncate_at_segment(start, &part.paths) {
            self.submit(retraction, Purpose::ProgressLog(start), part, cx);
        }
    }

    /// Returns the state of a segment before byte `offset`, if nothing of it is staged.
    fn unstaged(&self, entry: &ManifestEntry, offset: u64) -> Option<StagedSegment> {
        let own = self.prefix.as_deref();
        let own = own
            .filter(|own| own.segment.start == entry.frontier && own.segment.size < entry.length);
        if offset > 0 {
            return own.filter(|own| own.segment.size == offset).cloned();
        }
        // A mismatch does not prove a divergence yet: the peer's tail may have been damaged. So
        // `Contradicts` is provisional, and is withdrawn if the pulled bytes begin with the local
        // segment after all.
        let contradicted = own.filter(|_| self.mismatch == Some(entry.frontier));
        Some(StagedSegment {
            segment: Segment::empty(entry.frontier),
            sum: 0,
            relation: contradicted.map_or(RelationToLocal::Replaces, |own| {
                RelationToLocal::Contradicts(own.prefix())
            }),
            gap_runs: Vec::new(),
        })
    }

    fn write_gathered(&mut self, start: u64, part: &Partition, cx: &mut Context) {
        if let Some(pulled) = self.segments.get_mut(&start)
            && let Some((write, chunks)) = pulled.write_gathered(&part.paths)
        {
            let purpose = Purpose::Segment((start, pulled.number), SpoolStep::Chunks(chunks));
            self.submit(write, purpose, part, cx);
        }
    }

    /// Handles the end of a segment's chunks. Returns `false` if that segment was not being pulled.
    pub(super) fn end_segment(
        &mut self,
        entry: &ManifestEntry,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        self.known_digests
            .extend((!checksum_scheme::is_summed(entry)).then_some(*entry));
        self.write_gathered(entry.frontier, part, cx);
        self.segments
            .get_mut(&entry.frontier)
            .is_some_and(|pulled| pulled.end(Ending::Whole))
    }

    /// Ends the attempt, and saves what has arrived of unfinished segments.
    pub(super) fn interrupt(&mut self, part: &Partition, cx: &mut Context) {
        let segments = self.segments.iter_mut();
        let open = segments
            .filter_map(|(start, pulled)| pulled.end(Ending::Interrupted).then_some(*start));
        for start in open.collect::<Vec<_>>() {
            self.write_gathered(start, part, cx);
            // This cannot fail, because only a complete segment is compared with its entry.
            let _ = self.advance(start, part, cx);
        }
    }

    /// Drops an artifact that the puller no longer needs. Segments stay, for a later offer.
    pub(super) fn discard(&mut self, entry: &ManifestEntry) {
        self.offsets.discard(entry);
    }

    /// Handles the completion of one of the spool's disk requests.
    pub(super) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &Partition,
        cx: &mut Context,
    ) -> Result<(), SpoolError> {
        let ((start, number), step) = match self.requests.remove(&done.token) {
            Some(Purpose::Segment(attempt, step)) => (attempt, step),
            Some(Purpose::ProgressLog(_)) if done.result.is_err() => {
                self.remove_progress_log(part, cx);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let Some(pulled) = self.segments.get(&start) else {
            return Ok(());
        };
        let is_tail = pulled.staged.local_bytes() > 0;
        let result = match &done.result {
            Ok(_) if pulled.number != number => Ok(()),
            Ok(_) => self.on_step_done(start, step, part, cx),
            // A failure of an earlier pull counts too: its sync may have received this pull's
            // error.
            Err(error) => {
                tracing::warn!(group = %part.id(), %error, "staging failed");
                self.retract(start, part, cx);
                Err(SpoolError::Disk)
            }
        };
        if is_tail && matches!(result, Err(SpoolError::PrefixMismatch(_))) {
            self.mismatch = Some(start);
        }
        result.inspect_err(|_| self.remove(start, part, cx))
    }

    fn pulled(&mut self, start: u64) -> &mut PulledSegment {
        self.segments
            .get_mut(&start)
            .expect("the caller has found it")
    }

    fn on_step_done(
        &mut self,
        start: u64,
        step: SpoolStep,
        part: &Partition,
        cx: &mut Context,
    ) -> Result<(), SpoolError> {
        match step {
            SpoolStep::Chunks(chunks) => {
                self.pulled(start).walk(&chunks, part)?;
                self.advance(start, part, cx)?;
            }
            SpoolStep::SyncAhead(staged) if self.pulled(start).on_synced() => {
                self.save(staged, part, cx)
            }
            // Record no progress, so that after a restart these bytes are pulled again and the
            // divergence is detected again.
            SpoolStep::Saved(_) if self.pulled(start).contradicted_batch.is_some() => {}
            SpoolStep::Saved(staged) => {
                let append =
                    self.progress_log
                        .append(&staged, &part.paths, part.spec.created_revision);
                self.submit(append, Purpose::ProgressLog(start), part, cx);
                // Without this record, a restart would expand the compressed file to truncate it.
                if cx.disk.compresses {
                    let path = part.paths.file(PROGRESS_LOG_NAME);
                    self.submit(DiskOp::Sync { path }, Purpose::ProgressLog(start), part, cx);
                }
            }
            SpoolStep::SyncAhead(_) | SpoolStep::Other => {}
        }
        Ok(())
    }

    /// Syncs the staged log file of a segment, if that is due.
    fn advance(
        &mut self,
        start: u64,
        part: &Partition,
        cx: &mut Context,
    ) -> Result<(), SpoolError> {
        let pulled = self.pulled(start);
        let need = pulled.advance()?;
        let attempt = (start, pulled.number);
        let staged = Box::new(pulled.staged.clone());
        let [path, _] = part.paths.staged(start);
        match need {
            PullNeed::Nothing => {}
            PullNeed::SyncAhead => {
                self.submit(
                    DiskOp::Sync { path },
                    Purpose::Segment(attempt, SpoolStep::SyncAhead(staged)),
                    part,
                    cx,
                );
            }
            PullNeed::Save(ending) => {
                let cut = removal::trim(path.clone(), staged.log_bytes());
                let cut = (ending == Ending::Interrupted).then_some(cut);
                for step in [DiskOp::Sync { path }].into_iter().chain(cut) {
                    self.submit(step, Purpose::Segment(attempt, SpoolStep::Other), part, cx);
                }
                self.save(staged, part, cx);
                self.batch_ids.on_saved(start, &mut self.segments);
            }
        }
        Ok(())
    }

    /// Makes the index and the file names durable. This follows the sync of the log file.
    fn save(&mut self, staged: Box<StagedSegment>, part: &Partition, cx: &mut Context) {
        let pulled = self.pulled(staged.segment.start);
        let attempt = (staged.segment.start, pulled.number);
        let index = pulled.write_index(&part.paths);
        self.submit(index, Purpose::Segment(attempt, SpoolStep::Other), part, cx);
        self.submit(
            part.paths.sync_dir(),
            Purpose::Segment(attempt, SpoolStep::Saved(staged)),
            part,
            cx,
        );
    }
}

pub(super) fn segments_of(offer: &Offer) -> impl Iterator<Item = &ManifestEntry> {
    offer
        .entries
        .iter()
        .filter(|entry| artifact_kind::is_segment(entry.kind))
}

#[cfg(test)]
mod tests;
