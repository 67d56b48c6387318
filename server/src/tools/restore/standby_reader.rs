//! The complete generation in a standby's folder, as a source for `restore` and `verify`.
//!
//! A reader changes nothing there. It holds a shared lock, under which the follower goes on copying
//! and defers its removals.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use biplane_metadata_plane::snapshot::decode_snapshot;
use biplane_partition_plane::Log;
use biplane_partition_plane::offline::{Contents, Sink};
use biplane_wire::GroupId;

use super::complete_generation::CompleteGeneration;
use super::record::{PartitionRecord, Record};
use super::segmentation::SegmentRecord;
use super::segments::{Damage, Folder, first_batch};
use super::{history, target};
use crate::core::boot::{RESTORE_UNFINISHED, RESTORE_UNUSED};
use crate::tools::archive::Manifest;
use crate::tools::archive::generations::Generation;
use crate::tools::files::{FileError, Lock};
use crate::tools::progress::Progress;
use crate::tools::source::{Finding, Origin, Partitions, Severity, Source};
use crate::tools::store::Location;

/// Why a standby's folder cannot be read.
#[derive(Debug, thiserror::Error)]
pub(in crate::tools) enum StandbyReadError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "the record of the restore in {} is damaged, or needs a newer release: move the folder \
         away, or name another one",
        .0.display()
    )]
    UnreadableRecord(PathBuf),
    #[error(
        "the standby in {} has no complete generation: let `biplane restore --follow` copy one",
        .0.display()
    )]
    Incomplete(PathBuf),
    #[error("{} holds generation {}, not {}", .0.display(), .1, .2)]
    OtherGeneration(PathBuf, Generation, Generation),
}

impl StandbyReadError {
    pub(in crate::tools) fn is_damage(&self) -> bool {
        matches!(self, Self::UnreadableRecord(_) | Self::Incomplete(_))
    }
}

/// How a command reads a finished restore on which no node has started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum Finished {
    AsGeneration,
    /// As the folder of a stopped node, unless the command names a generation.
    AsNode,
}

pub(in crate::tools) struct StandbyReader {
    root: PathBuf,
    complete: CompleteGeneration,
    record: Record,
    /// The partitions in a temporary directory, which may still move to their own.
    aside: BTreeSet<u64>,
    _lock: Option<Lock>,
}

impl StandbyReader {
    /// Opens a standby; `None` if the location is a backup, the folder of a node, or anything else.
    pub(in crate::tools) fn open(
        location: &Location,
        generation: Option<&Generation>,
        finished: Finished,
    ) -> Result<Option<Self>, StandbyReadError> {
        let Some(root) = location.other_folder() else {
            return Ok(None);
        };
        let is_unfinished = root.join(RESTORE_UNFINISHED).exists();
        let takes_finished = finished == Finished::AsGeneration || generation.is_some();
        let is_unused = root.join(RESTORE_UNUSED).exists() && !target::has_served(root);
        if !(is_unfinished || takes_finished && is_unused) {
            return Ok(None);
        }
        let lock = target::join_readers(root)?;
        let record = target::read_record(root)?;
        let is_source = if is_unfinished {
            record.is_followed
        } else {
            record.whole.is_some()
        };
        if !is_source {
            return Ok(None);
        }
        if let Some((held, wanted)) = record.generation().zip(generation)
            && held != *wanted
        {
            return Err(StandbyReadError::OtherGeneration(
                root.to_owned(),
                held,
                wanted.clone(),
            ));
        }
        Self::of(root, record, Some(lock)).map(Some)
    }

    /// A run that has locked the folder itself needs no `lock`.
    pub(super) fn of(
        root: &Path,
        mut record: Record,
        lock: Option<Lock>,
    ) -> Result<Self, StandbyReadError> {
        record.roll_back_to_complete();
        let is_aside = |(group, partition): &(&u64, &PartitionRecord)| {
            Folder::aside(root, GroupId(**group), partition)
                .path()
                .exists()
        };
        let aside = record.partitions.iter().filter(is_aside);
        Ok(Self {
            root: root.to_owned(),
            aside: aside.map(|(group, _)| *group).collect(),
            complete: record
                .whole
                .take()
                .ok_or_else(|| StandbyReadError::Incomplete(root.to_owned()))?,
            record,
            _lock: lock,
        })
    }

    pub(in crate::tools) fn manifest(&self) -> &Manifest {
        &self.complete.manifest
    }

    pub(in crate::tools) fn is_final(&self) -> bool {
        self.complete.is_final()
    }

    pub(in crate::tools) fn source(&self) -> Result<Source<'_>, StandbyReadError> {
        let manifest = self.manifest();
        let basis = self.record.basis.as_ref();
        let metadata = basis.and_then(|basis| decode_snapshot(&basis.snapshot).ok());
        let later = self.complete.later();
        Ok(Source {
            title: format!(
                "standby of cluster {:?} (generation {})",
                manifest.cluster,
                manifest.generation()
            ),
            origin: Origin::Backup { manifest, later },
            metadata: metadata
                .ok_or_else(|| StandbyReadError::UnreadableRecord(self.root.clone()))?,
            findings: Vec::new(),
            partitions: self,
        })
    }

    fn folder(&self, group: GroupId) -> Folder {
        if self.aside.contains(&group.0) {
            Folder::of(&self.root, group, &self.record.partitions[&group.0])
        } else {
            Folder::home(&self.root, group)
        }
    }

    /// A follower that lacks disk space does not wait for readers, and neither does a finish. So a
    /// bad segment is damage only if the folder's record still names it.
    fn finding(&self, spec: &Log, segment: &SegmentRecord, damage: Damage) -> Finding {
        let is_dropped = target::read_record(&self.root).is_ok_and(|now| {
            let partition = now
                .complete_or_current_partitions()
                .get(&spec.group.0)
                .filter(|partition| partition.is_of(spec));
            partition.is_none_or(|partition| partition.position(segment.start).is_none())
        });
        if is_dropped {
            let name = self.manifest().generation();
            let root = self.root.display();
            return unread(format!("{root} has given up generation {name} meanwhile"));
        }
        Finding {
            severity: Severity::Data,
            group: Some(spec.group),
            text: damage.to_string(),
            offsets: damage.offsets,
        }
    }

    fn left_out(&self, spec: &Log) -> Option<Finding> {
        let partition = self.record.partitions.get(&spec.group.0)?;
        partition.lacks_messages.then(|| Finding {
            severity: Severity::Data,
            group: Some(spec.group),
            offsets: None,
            text: "an earlier restore with --accept-damage has left messages out".to_owned(),
        })
    }

    /// As [`Partitions::read`], for one segment. Behind damage it resumes at the next index entry.
    fn read_segment(
        &self,
        (spec, segment): (&Log, &SegmentRecord),
        offsets: &Range<u64>,
        accept: &mut dyn FnMut(&Finding) -> bool,
        sink: &mut Sink<'_>,
    ) -> Result<ControlFlow<()>, Finding> {
        let folder = self.folder(spec.group);
        let entries = folder.entries(segment).map_err(unread)?;
        let mut next = offsets.start.max(segment.start);
        let end = offsets.end.min(segment.next);
        let mut flow = ControlFlow::Continue(());
        let mut replay = |from, next: &mut u64| {
            let replayed = folder.replay(segment, from, &mut |header, bytes| {
                if (*next..end).contains(&header.base_offset) {
                    flow = sink(header, bytes);
                }
                *next = header.meta().next_offset().max(*next);
                if *next < end {
                    flow
                } else {
                    ControlFlow::Break(())
                }
            });
            replayed.map_err(unread)
        };
        while next < end {
            let indexed = entries.iter().rfind(|entry| entry.offset <= next);
            // Only the index may be wrong.
            if replay(indexed.copied().unwrap_or(first_batch(segment)), &mut next)?
                || replay(first_batch(segment), &mut next)?
            {
                break;
            }
            let behind = entries.iter().find(|entry| entry.offset > next);
            let resumed = behind.map_or(end, |entry| entry.offset.min(end));
            let damage = Damage {
                file: folder.log_file(segment),
                offsets: Some(next..resumed),
            };
            let finding = self.finding(spec, segment, damage);
            if finding.severity != Severity::Data || !accept(&finding) {
                return Err(finding);
            }
            next = resumed;
        }
        Ok(flow)
    }
}

fn unread(why: impl ToString) -> Finding {
    Finding {
        severity: Severity::Unread,
        group: None,
        offsets: None,
        text: why.to_string(),
    }
}

impl Partitions for StandbyReader {
    fn bytes(&self, spec: &Log) -> u64 {
        let segments = self.record.segments(spec.group.0);
        segments.iter().map(|segment| segment.size).sum()
    }

    fn check(&self, spec: &Log, progress: &Progress) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.left_out(spec));
        for segment in self.record.segments(spec.group.0) {
            findings.extend(match self.folder(spec.group).check(segment) {
                Ok(damage) => damage.map(|damage| self.finding(spec, segment, damage)),
                Err(error) => Some(unread(error)),
            });
            progress.add(segment.size);
        }
        findings
    }

    fn read(
        &self,
        spec: &Log,
        offsets: Range<u64>,
        accept: &mut dyn FnMut(&Finding) -> bool,
        sink: &mut Sink<'_>,
    ) -> Result<Contents, Finding> {
        if let Some(finding) = self.left_out(spec).filter(|finding| !accept(finding)) {
            return Err(finding);
        }
        let is_wanted =
            |segment: &&SegmentRecord| offsets.start < segment.next && segment.start < offsets.end;
        for segment in self.record.segments(spec.group.0).iter().filter(is_wanted) {
            if self
                .read_segment((spec, segment), &offsets, accept, sink)?
                .is_break()
            {
                break;
            }
        }
        let part = history::part(self.manifest(), spec);
        Ok(Contents::new(part.end, part.offsets.by_key()))
    }
}
