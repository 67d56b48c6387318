//! One round: makes the folder's segments those of a generation, at the cost of the difference.
//!
//! It first gives up what the generation no longer has, which needs no download, and then copies
//! the offsets that the folder lacks. A plain restore is one round on an empty folder.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use biplane_metadata_plane::snapshot::{TableImage, encode_snapshot};
use biplane_partition_plane::offline::Contents;
use biplane_partition_plane::{GroupSpec, gap};
use biplane_wire::GroupId;

use super::cuts::{Cuts, Piece};
use super::record::{Basis, Holding, Reached, Record};
use super::segments::{Folder, Writer, first_batch};
use super::target::{Target, read_record};
use super::{Node, RestoreError, history};
use crate::tools::files::FileError;
use crate::tools::progress::Progress;
use crate::tools::source::{Finding, Severity, Source};
use crate::tools::words;

/// What a kill makes the next round copy again, unless the record is large.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// A large record is written after so many times its size in messages.
const RECORD_FACTOR: u64 = 32;

/// What a round does at damage in the source.
pub(super) enum AtDamage<'a> {
    /// It ends, unless this agrees to leave the damage out.
    Ask(&'a mut dyn FnMut(&Finding) -> bool),
    /// It copies the other partitions, and then fails.
    GoOn,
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
    record_bytes: u64,
    uncommitted_bytes: u64,
    /// The folder has been cleared of what a killed run has left.
    is_swept: bool,
}

/// Offsets of one partition that the folder lacks.
struct Want<'a> {
    spec: &'a GroupSpec,
    offsets: Range<u64>,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// They replace the first segment.
    Front,
    Back,
}

impl Standby {
    pub(super) fn open(target: Target) -> Result<Self, RestoreError> {
        let mut record = read_record(target.root())?;
        // Somebody may have made room on the disk.
        let is_whole = |group: &u64, holding: &mut Holding| {
            target.folder(GroupId(*group)).has(&holding.pieces)
        };
        record.partitions.retain(is_whole);
        Ok(Self {
            target,
            record,
            record_bytes: 0,
            uncommitted_bytes: 0,
            is_swept: false,
        })
    }

    pub(super) fn commit(&mut self) -> Result<(), FileError> {
        self.record_bytes = self.target.commit(&self.record)?;
        self.uncommitted_bytes = 0;
        Ok(())
    }

    /// The source must have passed [`history::check`]. After a [`RestoreError::File`] the record in
    /// memory is void; after another error all that was copied is kept.
    pub(super) fn round(
        &mut self,
        node: &Node,
        source: &Source<'_>,
        mut at_damage: AtDamage<'_>,
        start_progress: fn(u64) -> Progress,
    ) -> Result<Outcome, RestoreError> {
        let specs = source.specs();
        self.give_up(node, source, &specs)?;
        let wants: Vec<Want<'_>> = (specs.iter())
            .flat_map(|spec| self.wants(source, spec))
            .collect();
        let progress = start_progress(wants.iter().map(|want| want.bytes(source)).sum());
        let plan = |wants: &[Want<'_>]| {
            let mut reads = (wants.iter()).map(|want| (want.spec.group, want.offsets.clone()));
            source.partitions.plan(&mut reads);
        };
        plan(&wants);
        let mut outcome = Outcome::default();
        let mut failure = None;
        for (index, want) in wants.iter().enumerate() {
            let Err(finding) = self.copy(source, want, &mut at_damage, &progress, &mut outcome)?
            else {
                continue;
            };
            failure = Some(RestoreError::unusable(source, &finding));
            match (&at_damage, finding.severity) {
                (AtDamage::GoOn, Severity::Data) => plan(&wants[index + 1..]),
                _ => break,
            }
        }
        plan(&[]);
        if failure.is_none() {
            self.record.reached = source.manifest().map(|manifest| Reached {
                generation: manifest.generation().to_string(),
                began_at: manifest.began_at,
                is_final: manifest.is_final(),
            });
        }
        self.commit()?;
        let fronts = wants.iter().filter(|want| want.place == Place::Front);
        self.tidy(fronts.map(|want| want.spec.group.0))?;
        failure.map_or(Ok(()), Err)?;
        progress.finish();
        Ok(outcome)
    }

    /// Takes the source as the basis, and removes what it does not have.
    fn give_up(
        &mut self,
        node: &Node,
        source: &Source<'_>,
        specs: &[GroupSpec],
    ) -> Result<(), FileError> {
        let metadata = &source.metadata;
        let mut earlier = std::mem::take(&mut self.record.partitions);
        let is_continued = self.record.basis.is_some();
        let mut shrunk = Vec::new();
        for spec in specs {
            let pass = node.config.data_maintenance.messages.interval.0;
            let cuts = Cuts::of(spec, &metadata.state, pass);
            let offsets = offsets(source, spec);
            let held = earlier.remove(&spec.group.0);
            let before = held.as_ref().and_then(Holding::extent);
            let held = held.filter(|held| is_continued && held.is_of(spec) && !held.lacks_messages);
            if before.is_some() && held.as_ref().is_some_and(|held| held.cuts != cuts) {
                let name = words::partition(&metadata.state, spec.group);
                words::say(format_args!(
                    "{name} has another retention, and is copied again."
                ));
            }
            let held = held.filter(|held| held.cuts == cuts);
            let mut holding = held.unwrap_or_else(|| Holding::empty(spec, cuts));
            holding.keep_only(&offsets, &self.target.folder(spec.group))?;
            shrunk.extend((holding.extent() != before).then_some(spec.group.0));
            self.record.partitions.insert(spec.group.0, holding);
        }
        shrunk.extend(earlier.keys());
        self.record.basis = source.manifest().map(|manifest| Basis {
            cluster: manifest.cluster.clone(),
            number: manifest.number,
            began_at: manifest.began_at,
            key_fingerprint: manifest.key_fingerprint.clone(),
            restores: manifest.restores.clone(),
            history: manifest.history,
            snapshot: encode_snapshot(0, metadata.op, &metadata.state, &TableImage::default()),
        });
        if !self.is_swept || !shrunk.is_empty() {
            self.commit()?;
        }
        match std::mem::replace(&mut self.is_swept, true) {
            true => self.tidy(shrunk.into_iter()),
            false => self.target.sweep(&self.record),
        }
    }

    fn tidy(&self, mut groups: impl Iterator<Item = u64>) -> Result<(), FileError> {
        groups.try_for_each(|group| {
            (self.target.folder(GroupId(group))).tidy(self.record.pieces(group))
        })
    }

    fn wants<'a>(&self, source: &Source<'_>, spec: &'a GroupSpec) -> Vec<Want<'a>> {
        let holding = &self.record.partitions[&spec.group.0];
        let Range { start, end } = offsets(source, spec);
        let oldest = holding.pieces.first();
        let outdated = oldest.filter(|oldest| start < holding.first || oldest.start < start);
        let front = outdated.map(|oldest| (start..oldest.next, Place::Front));
        (front.into_iter().chain([(holding.end..end, Place::Back)]))
            .map(|(offsets, place)| Want {
                spec,
                offsets,
                place,
            })
            .collect()
    }

    /// The inner error is the source's.
    fn copy(
        &mut self,
        source: &Source<'_>,
        want: &Want<'_>,
        at_damage: &mut AtDamage<'_>,
        progress: &Progress,
        outcome: &mut Outcome,
    ) -> Result<Result<(), Finding>, FileError> {
        let group = want.spec.group;
        let folder = self.target.folder(group);
        let mut writer = Writer::new(&folder, self.holding(group).cuts);
        let mut front = Vec::new();
        let has_left_out = std::cell::Cell::new(false);
        let mut accept = |finding: &Finding| {
            progress.clear();
            let is_accepted = at_damage.accepts(finding);
            has_left_out.set(has_left_out.get() || is_accepted);
            is_accepted
        };
        let mut written = Ok(());
        let offsets = want.offsets.clone();
        let read =
            (source.partitions).read(want.spec, offsets, &mut accept, &mut |header, bytes| {
                progress.add(header.length);
                outcome.copied_bytes += header.length;
                self.uncommitted_bytes += header.length;
                let holding = self.holding(group);
                holding.lacks_messages |= has_left_out.get();
                written = match want.place {
                    // The next message, or the end, leaves a gap without bytes.
                    _ if gap::is_gap(bytes) => Ok(()),
                    Place::Front => writer.append(&mut front, header, bytes),
                    Place::Back => {
                        holding.end = header.meta().next_offset();
                        writer.append(&mut holding.pieces, header, bytes)
                    }
                };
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
        let holding = self.holding(group);
        holding.lacks_messages |= has_left_out.get();
        Ok(read.map(|contents| match want.place {
            Place::Front => {
                holding.first = want.offsets.start;
                holding.pieces.splice(..1, front);
            }
            Place::Back => {
                holding.end = contents.end;
                outcome.contents.insert(group, contents);
            }
        }))
    }

    fn holding(&mut self, group: GroupId) -> &mut Holding {
        let holding = self.record.partitions.get_mut(&group.0);
        holding.expect("each partition of the basis has one")
    }
}

impl AtDamage<'_> {
    fn accepts(&mut self, finding: &Finding) -> bool {
        match self {
            Self::Ask(accept) => accept(finding),
            Self::GoOn => false,
        }
    }
}

/// Of the copy of a node they are not known beforehand.
fn offsets(source: &Source<'_>, spec: &GroupSpec) -> Range<u64> {
    let part = (source.manifest()).map(|manifest| history::part(manifest, spec));
    part.map_or(0..u64::MAX, |part| part.first..part.end)
}

impl Want<'_> {
    fn bytes(&self, source: &Source<'_>) -> u64 {
        let Some(manifest) = source.manifest() else {
            return source.partitions.bytes(self.spec);
        };
        let chunks = history::part(manifest, self.spec).chunks_at(&self.offsets);
        chunks.iter().map(|chunk| chunk.bytes).sum()
    }
}

impl Holding {
    fn empty(spec: &GroupSpec, cuts: Cuts) -> Self {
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

    fn extent(&self) -> Option<Range<u64>> {
        Some(self.pieces.first()?.start..self.pieces.last()?.next)
    }

    /// Gives up the batches that begin outside these offsets. The copy mends a damaged segment.
    fn keep_only(&mut self, offsets: &Range<u64>, folder: &Folder) -> Result<(), FileError> {
        (self.pieces).retain(|piece| offsets.start < piece.next && piece.start < offsets.end);
        self.first = self.first.max(offsets.start);
        self.end = self.end.min(offsets.end);
        if let Some(long) = self.pieces.pop_if(|piece| piece.next > offsets.end) {
            let mut short = Piece::empty(long.start);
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
        if let Some(oldest) = (self.pieces.first()).filter(|piece| piece.start < offsets.start) {
            let mut writer = Writer::new(folder, self.cuts);
            let mut rest = Vec::new();
            let mut written = Ok(());
            let entry = folder.last_entry(oldest, |entry| entry.offset <= offsets.start)?;
            let is_intact = folder.replay(oldest, entry, &mut |header, bytes| {
                if header.base_offset >= offsets.start && written.is_ok() {
                    written = writer.append(&mut rest, header, bytes);
                }
                ControlFlow::Continue(())
            })?;
            written.and_then(|()| writer.close())?;
            if is_intact {
                self.pieces.splice(..1, rest);
            }
        }
        if self.pieces.is_empty() {
            (self.first, self.end) = (offsets.start, offsets.start);
        }
        Ok(())
    }
}
