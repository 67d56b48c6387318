//! One round: makes the folder's segments those of a generation, and copies only the difference.
//!
//! It copies the offsets that the folder lacks, and only then removes what the generation no longer
//! has. A plain restore is one round on an empty folder.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Instant;

use biplane_metadata_plane::snapshot::{TableImage, encode_snapshot};
use biplane_partition_plane::offline::Contents;
use biplane_partition_plane::{Log, gap};
use biplane_wire::GroupId;

use super::complete_generation::{CompleteGeneration, shrunk, surplus_bytes};
use super::compression::Compression;
use super::gauges::Gauges;
use super::record::{Basis, PartitionRecord, Record};
use super::segmentation::{SegmentRecord, Segmentation};
use super::segments::{Folder, Writer, first_batch};
use super::space::{Budget, PARTITION_OVERHEAD};
use super::sweep::PendingSweep;
use super::target::{Target, create_dirs_unsynced, read_record};
use super::{Node, RestoreError, history};
use crate::tools::archive::chunk::Chunk;
use crate::tools::files::FileError;
use crate::tools::progress::Progress;
use crate::tools::source::{Finding, Origin, Severity, Source};
use crate::tools::words;

/// The record is committed after this many copied bytes, unless it is large. That bounds what is
/// copied again after a kill.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// A large record is committed once this many times its own size has been copied.
const RECORD_FACTOR: u64 = 32;

/// Who runs a round.
pub(super) enum Run<'a> {
    /// The round of a finish. It fails at damage in the source, unless the callback agrees to leave
    /// the damage out.
    Finish(&'a mut dyn FnMut(&Finding) -> bool),
    /// The round of a follower. At damage it copies the other partitions, and then fails. Its
    /// removals wait for readers.
    Follower(&'a Gauges),
}

/// What a complete round has done.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) copied_bytes: u64,
    pub(super) contents: BTreeMap<GroupId, Contents>,
}

/// A locked folder and its record.
pub(super) struct Standby {
    pub(super) target: Target,
    pub(super) record: Record,
    pub(super) compression: Compression,
    record_bytes: u64,
    uncommitted_bytes: u64,
    budget: Budget,
    pending_sweep: PendingSweep,
}

/// Offsets of one partition that the folder lacks.
struct MissingRange<'a> {
    spec: &'a Log,
    offsets: Range<u64>,
    placement: SegmentPlacement,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentPlacement {
    /// The messages replace the segment that begins at this offset.
    Instead(u64),
    Back,
}

impl Standby {
    pub(super) fn open(node: &Node, target: Target, budget: Budget) -> Result<Self, RestoreError> {
        let mut record = read_record(target.root())?;
        record.mark_missing(target.root());
        Ok(Self {
            compression: Compression::open(node, &mut record)?,
            target,
            record,
            record_bytes: 0,
            uncommitted_bytes: 0,
            budget,
            pending_sweep: PendingSweep::Everywhere,
        })
    }

    pub(super) fn commit(&mut self) -> Result<(), FileError> {
        self.record_bytes = self.target.commit(&self.record)?;
        self.uncommitted_bytes = 0;
        Ok(())
    }

    /// Compresses the segments that earlier runs have left plain, and begins none after `end`.
    pub(super) fn compress_backlog(&mut self, end: Option<Instant>) {
        self.compression
            .catch_up(self.target.root(), &self.record, end);
    }

    /// The source must have passed [`history::check`]. After a [`RestoreError::File`] the record in
    /// memory is invalid; after another error all that was copied is kept.
    pub(super) fn round(
        &mut self,
        node: &Node,
        source: &Source<'_>,
        mut run: Run<'_>,
        start_progress: fn(u64) -> Progress,
    ) -> Result<Outcome, RestoreError> {
        let specs = source.specs();
        self.take_basis(node, source, &specs)?;
        if matches!(self.pending_sweep, PendingSweep::Everywhere) || self.record.whole.is_none() {
            self.commit()?;
            self.sweep_for(&run)?;
        }
        // A standby does this between rounds, and its finish leaves the rest to the node.
        if !self.record.is_followed {
            self.compress_backlog(None);
        }
        self.make_space(source, &specs, &run)?;
        for spec in &specs {
            self.cut_front(spec.group, offsets(source, spec).start)?;
        }
        let wants = self.wants(source, &specs);
        let progress = start_progress(wants.iter().map(|want| want.bytes(source)).sum());
        let plan = |wants: &[MissingRange<'_>]| {
            let mut reads = wants
                .iter()
                .map(|want| (want.spec.group, want.offsets.clone()));
            source.partitions.plan(&mut reads);
        };
        plan(&wants);
        let mut outcome = Outcome::default();
        let mut failure = None;
        for (index, want) in wants.iter().enumerate() {
            let Err(finding) = self.copy(source, want, &mut run, &progress, &mut outcome)? else {
                continue;
            };
            failure = Some(RestoreError::unusable(source, &finding));
            match (&run, finding.severity) {
                (Run::Follower(_), Severity::Data) => plan(&wants[index + 1..]),
                _ => break,
            }
        }
        plan(&[]);
        if failure.is_none() {
            self.release_complete();
            if let Origin::Backup { manifest, later } = &source.origin {
                self.record.whole = Some(CompleteGeneration {
                    // The form of the backup's files says nothing about this folder.
                    manifest: manifest.to_plain(),
                    later: later
                        .clone()
                        .map(|(name, freeze)| (name.to_string(), freeze)),
                    kept: None,
                });
            }
        }
        self.commit()?;
        self.sweep_for(&run)?;
        failure.map_or(Ok(()), Err)?;
        progress.finish();
        Ok(outcome)
    }

    /// Takes the source as the basis. It changes only the record in memory.
    fn take_basis(
        &mut self,
        node: &Node,
        source: &Source<'_>,
        specs: &[Log],
    ) -> Result<(), FileError> {
        let metadata = &source.metadata;
        self.record.save_complete();
        let earlier = std::mem::take(&mut self.record.partitions);
        let is_continued = self.record.basis.is_some();
        for spec in specs {
            let pass = node.config.data_maintenance.messages.interval.0;
            let cuts = Segmentation::of(spec, &metadata.state, pass);
            let offsets = offsets(source, spec);
            let existing = earlier.get(&spec.group.0);
            let existing = existing.filter(|existing| {
                is_continued && existing.is_of(spec) && !existing.lacks_messages
            });
            if existing.is_some_and(|existing| existing.cuts != cuts && !existing.pieces.is_empty())
            {
                let name = words::partition(&metadata.state, spec.group);
                node.format.note(format_args!(
                    "{name} has another retention, and is copied again."
                ));
            }
            let existing = existing.filter(|existing| existing.cuts == cuts).cloned();
            let mut partition = existing.unwrap_or_else(|| PartitionRecord::empty(spec, cuts));
            let folder = Folder::of(self.target.root(), spec.group, &partition);
            partition.keep_only(&offsets, &folder)?;
            self.record.partitions.insert(spec.group.0, partition);
        }
        self.pending_sweep
            .add(shrunk(&earlier, &self.record.partitions));
        self.record.basis = source.manifest().map(|manifest| {
            let table = TableImage::default();
            let snapshot =
                encode_snapshot(metadata.created_at, metadata.op, &metadata.state, &table);
            Basis::of(manifest, snapshot)
        });
        Ok(())
    }

    /// Frees space for the round. It deletes the complete generation only if that is necessary and
    /// sufficient for the next one to fit.
    fn make_space(
        &mut self,
        source: &Source<'_>,
        specs: &[Log],
        run: &Run<'_>,
    ) -> Result<(), RestoreError> {
        let [least, _] = self.needed_space(source, specs);
        if self.budget.check(least, 0).is_ok() {
            return Ok(());
        }
        self.commit()?;
        self.sweep()?;
        self.compress_backlog(None);
        let [least, most] = self.needed_space(source, specs);
        if self.budget.check(least, 0).is_ok() {
            return Ok(());
        }
        let freed = surplus_bytes(
            self.target.root(),
            self.record.complete_or_current_partitions(),
            &self.record.partitions,
        )?;
        self.budget.check(most, freed)?;
        match run {
            Run::Follower(gauges) => gauges.withdraw()?,
            Run::Finish(_) => Gauges::new(self.target.root(), None).withdraw()?,
        }
        words::complain(
            "the disk has no space for two generations, so the standby deletes first. Until this \
             round ends, it cannot be finished without the backup",
        );
        self.release_complete();
        self.commit()?;
        Ok(self.sweep()?)
    }

    /// Estimates the least and the most space that the round takes.
    fn needed_space(&self, source: &Source<'_>, specs: &[Log]) -> [u64; 2] {
        let wants = self.wants(source, specs).into_iter();
        let wants = wants.filter(|want| !want.offsets.is_empty());
        wants.fold([0; 2], |sums, want| {
            let group = want.spec.group.0;
            let partition = &self.record.partitions[&group];
            let bytes = self
                .compression
                .estimate(group, partition, want.bytes(source));
            [0, 1].map(|index| sums[index] + bytes[index] + PARTITION_OVERHEAD)
        })
    }

    fn release_complete(&mut self) {
        self.pending_sweep.add(shrunk(
            self.record.complete_or_current_partitions(),
            &self.record.partitions,
        ));
        self.record.whole = None;
    }

    /// Removes the files that the record does not name. The record must be committed.
    fn sweep(&mut self) -> Result<(), FileError> {
        self.pending_sweep.sweep(self.target.root(), &self.record)
    }

    /// Like [`Self::sweep`], but a follower skips it while a command reads the folder.
    pub(super) fn sweep_for(&mut self, run: &Run<'_>) -> Result<(), FileError> {
        match run {
            _ if self.pending_sweep.is_empty() => Ok(()),
            Run::Finish(_) => self.sweep(),
            Run::Follower(_) => self
                .target
                .exclude_readers()?
                .map_or(Ok(()), |_lock| self.sweep()),
        }
    }

    /// Rewrites the oldest segment without the messages before `first`, from the folder's own copy.
    /// If that copy is damaged, the segment stays and is fetched from the source.
    fn cut_front(&mut self, group: GroupId, first: u64) -> Result<(), FileError> {
        let partition = &self.record.partitions[&group.0];
        let Some(oldest) = partition
            .pieces
            .first()
            .filter(|segment| segment.start < first)
        else {
            return Ok(());
        };
        let folder = Folder::of(self.target.root(), group, partition);
        let mut writer = Writer::new(&folder, partition.cuts);
        let mut rest = Vec::new();
        let mut written = Ok(());
        let entry = folder.last_entry(oldest, |entry| entry.offset <= first)?;
        let is_intact = folder.replay(oldest, entry, &mut |header, bytes| {
            if header.base_offset >= first && written.is_ok() {
                written = writer.append(&mut rest, header, bytes).map(drop);
            }
            ControlFlow::Continue(())
        })?;
        written.and_then(|()| writer.close())?;
        if is_intact {
            self.replace_segment(group, &folder, 0, rest);
        }
        self.pending_sweep.add([group.0]);
        Ok(())
    }

    /// Puts segments that were just written in the place of the one at `index`. The writer has
    /// closed all but the last of them.
    fn replace_segment(
        &mut self,
        group: GroupId,
        folder: &Folder,
        index: usize,
        segments: Vec<SegmentRecord>,
    ) {
        let is_closed = index < self.partition_mut(group).closed().len();
        if let Some(last) = segments.last().filter(|_| is_closed) {
            self.compression.on_closed(group.0, folder, last);
        }
        let pieces = &mut self.partition_mut(group).pieces;
        pieces.splice(index..=index, segments);
    }

    fn wants<'a>(&self, source: &Source<'_>, specs: &'a [Log]) -> Vec<MissingRange<'a>> {
        let mut wants = Vec::new();
        for spec in specs {
            let partition = &self.record.partitions[&spec.group.0];
            let Range { start, end } = offsets(source, spec);
            let mut want = |offsets, place| {
                wants.push(MissingRange {
                    spec,
                    offsets,
                    placement: place,
                })
            };
            for (index, segment) in partition.pieces.iter().enumerate() {
                if index == 0 && (start < partition.first || segment.start < start) {
                    want(
                        start..segment.next,
                        SegmentPlacement::Instead(segment.start),
                    );
                } else if segment.is_damaged {
                    want(
                        segment.start..segment.next,
                        SegmentPlacement::Instead(segment.start),
                    );
                }
            }
            want(partition.end..end, SegmentPlacement::Back);
        }
        wants
    }

    /// Returns the directory for the batches. It is a temporary one if another incarnation of the
    /// partition may still use the final one.
    fn folder_for(&mut self, want: &MissingRange<'_>) -> Result<Folder, FileError> {
        let group = want.spec.group;
        let root = self.target.root();
        let partition = &self.record.partitions[&group.0];
        let kept = self.record.complete_or_current_partitions().get(&group.0);
        let is_taken = || match kept.filter(|kept| !kept.pieces.is_empty()) {
            Some(kept) => !kept.is_of(want.spec),
            None => Folder::home(root, group).path().exists(),
        };
        if partition.pieces.is_empty() && !want.offsets.is_empty() && is_taken() {
            create_dirs_unsynced(Folder::aside(root, group, partition).path())?;
            self.pending_sweep.add([group.0]);
        }
        Ok(Folder::of(root, group, partition))
    }

    /// Copies one missing range. The inner error is a problem of the source.
    fn copy(
        &mut self,
        source: &Source<'_>,
        want: &MissingRange<'_>,
        run: &mut Run<'_>,
        progress: &Progress,
        outcome: &mut Outcome,
    ) -> Result<Result<(), Finding>, RestoreError> {
        let group = want.spec.group;
        let folder = self.folder_for(want)?;
        let mut writer = Writer::new(&folder, self.partition_mut(group).cuts);
        let mut replacement = Vec::new();
        let has_left_out = std::cell::Cell::new(false);
        let mut accept = |finding: &Finding| {
            progress.clear();
            let is_accepted = run.accepts(finding);
            has_left_out.set(has_left_out.get() || is_accepted);
            is_accepted
        };
        let mut written = Ok(());
        let mut fits = Ok(());
        let offsets = want.offsets.clone();
        let read = source
            .partitions
            .read(want.spec, offsets, &mut accept, &mut |header, bytes| {
                fits = self.budget.spend(header.length);
                if fits.is_err() {
                    return ControlFlow::Break(());
                }
                progress.add(header.length);
                outcome.copied_bytes += header.length;
                self.uncommitted_bytes += header.length;
                let partition = self.partition_mut(group);
                partition.lacks_messages |= has_left_out.get();
                let appended = match want.placement {
                    // The next message, or the end, leaves a gap without bytes.
                    _ if gap::is_gap(bytes) => Ok(None),
                    SegmentPlacement::Instead(_) => writer.append(&mut replacement, header, bytes),
                    SegmentPlacement::Back => {
                        partition.end = header.meta().next_offset();
                        writer.append(&mut partition.pieces, header, bytes)
                    }
                };
                if let Ok(Some(closed)) = &appended {
                    self.compression.on_closed(group.0, &folder, closed);
                }
                written = appended.map(drop);
                let most = UNCOMMITTED_BYTES_MAX.max(RECORD_FACTOR * self.record_bytes);
                if written.is_ok() && self.uncommitted_bytes >= most {
                    written = writer.close().and_then(|()| self.commit());
                }
                match written {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            });
        written?;
        writer.close()?;
        if let Err(error) = fits {
            self.commit()?;
            return Err(error);
        }
        self.pending_sweep
            .add((want.placement != SegmentPlacement::Back).then_some(group.0));
        self.partition_mut(group).lacks_messages |= has_left_out.get();
        Ok(read.map(|contents| match want.placement {
            SegmentPlacement::Instead(start) => {
                let partition = self.partition_mut(group);
                let index = partition.position(start).expect("a piece is wanted once");
                partition.first = partition.first.min(want.offsets.start);
                self.replace_segment(group, &folder, index, replacement);
            }
            SegmentPlacement::Back => {
                self.partition_mut(group).end = contents.end;
                outcome.contents.insert(group, contents);
            }
        }))
    }

    fn partition_mut(&mut self, group: GroupId) -> &mut PartitionRecord {
        let partition = self.record.partitions.get_mut(&group.0);
        partition.expect("each partition of the basis has one")
    }
}

impl Run<'_> {
    fn accepts(&mut self, finding: &Finding) -> bool {
        match self {
            Self::Finish(accept) => accept(finding),
            Self::Follower(_) => false,
        }
    }
}

/// Returns the offsets that the source has of a partition. If the source is the copy of a node,
/// they are not known beforehand, and the range covers all offsets.
fn offsets(source: &Source<'_>, spec: &Log) -> Range<u64> {
    let part = source
        .manifest()
        .map(|manifest| history::part(manifest, spec));
    part.map_or(0..u64::MAX, |part| part.first..part.end)
}

impl MissingRange<'_> {
    /// An estimate, since a chunk does not say where its messages lie.
    fn bytes(&self, source: &Source<'_>) -> u64 {
        let Some(manifest) = source.manifest() else {
            return source.partitions.bytes(self.spec);
        };
        let chunks = history::part(manifest, self.spec).chunks_at(&self.offsets);
        let share = |chunk: &Chunk| {
            let wanted = chunk.end.min(self.offsets.end) - chunk.first.max(self.offsets.start);
            let all = chunk.end - chunk.first;
            (u128::from(chunk.bytes) * u128::from(wanted) / u128::from(all)) as u64
        };
        chunks.iter().map(share).sum()
    }
}

impl PartitionRecord {
    fn empty(spec: &Log, cuts: Segmentation) -> Self {
        Self {
            created_revision: spec.created_revision,
            purge_generation: spec.purge_generation,
            cuts,
            first: 0,
            end: 0,
            lacks_messages: false,
            pieces: Vec::new(),
        }
    }

    /// Drops the segments before these offsets, and the batches after them.
    fn keep_only(&mut self, offsets: &Range<u64>, folder: &Folder) -> Result<(), FileError> {
        self.pieces
            .retain(|segment| offsets.start < segment.next && segment.start < offsets.end);
        self.first = self.first.max(offsets.start);
        self.end = self.end.min(offsets.end);
        if let Some(long) = self.pieces.pop_if(|segment| segment.next > offsets.end) {
            let mut short = SegmentRecord::empty(long.start);
            short.is_damaged = long.is_damaged;
            folder.replay(&long, first_batch(&long), &mut |header, _| {
                if header.base_offset >= offsets.end {
                    return ControlFlow::Break(());
                }
                short.append(header);
                ControlFlow::Continue(())
            })?;
            self.end = short.next;
            self.pieces
                .extend((short.next > offsets.start && short.size > 0).then_some(short));
        }
        if self.pieces.is_empty() {
            (self.first, self.end) = (offsets.start, offsets.start);
        }
        Ok(())
    }
}
