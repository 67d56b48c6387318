//! A generation of a backup as a source.

use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::ops::{ControlFlow, Range};

use biplane_partition_plane::Log;
use biplane_partition_plane::offline::{Contents, Sink};
use biplane_wire::GroupId;

use super::{Finding, Origin, Partitions, Severity, Source, SourceError};
use crate::core::group_specs;
use crate::tools::archive::chunk::{Chunk, Flaw};
use crate::tools::archive::generations::Generation;
use crate::tools::archive::merged::Merged;
use crate::tools::archive::transfers::Downloads;
use crate::tools::archive::{Archive, ArchiveError, Manifest, Part};
use crate::tools::progress::Progress;
use crate::tools::words;

/// The chunks that a check has found intact. Generations share most of theirs.
pub(in crate::tools) type Checked = RefCell<HashSet<(GroupId, Chunk)>>;

struct Backup<'a> {
    archive: &'a Archive,
    manifest: &'a Manifest,
    downloads: RefCell<Downloads>,
    merged: RefCell<Merged>,
    checked: &'a Checked,
}

/// Opens a generation, by default the latest, and calls `work` with it.
pub(super) fn with<T>(
    archive: &Archive,
    generation: Option<&Generation>,
    checked: &Checked,
    work: impl FnOnce(Source<'_>) -> T,
) -> Result<T, SourceError> {
    let latest = generation.and_then(|_| archive.manifest(None).ok());
    let later = latest.map(|latest| (latest.generation(), latest.freeze));
    let later = later.filter(|(name, _)| Some(name) != generation);
    let (manifest, metadata) = archive.read(generation)?;
    let cluster = &manifest.cluster;
    let time = words::time(manifest.began_at);
    let id = manifest.metadata.get(..12).unwrap_or_default();
    let mut title = format!("backup {id} of cluster {cluster:?} from {time}");
    if archive.generations().count() > 1 {
        title = format!("{title} (generation {})", manifest.generation());
    }
    let specs = group_specs(&metadata.state);
    let planned = specs
        .iter()
        .filter_map(|spec| Some((spec.group, manifest.partitions.get(&spec.group.0)?)))
        .flat_map(|(group, part)| part.chunks.iter().map(move |chunk| (group, *chunk)))
        .filter(|chunk| !checked.borrow().contains(chunk));
    let downloads = RefCell::new(Downloads::new(archive, planned.collect()));
    Ok(work(Source {
        title,
        origin: Origin::Backup {
            manifest: &manifest,
            later,
        },
        metadata,
        findings: Vec::new(),
        partitions: &Backup {
            archive,
            manifest: &manifest,
            downloads,
            merged: RefCell::default(),
            checked,
        },
    }))
}

/// Gives `sink` the batches of one chunk of a generation. Unlike a [`Source`], this can be called
/// from several threads.
pub(in crate::tools) fn read_backup_chunk(
    archive: &Archive,
    manifest: &Manifest,
    group: GroupId,
    chunk: &Chunk,
    sink: &mut Sink<'_>,
) -> Result<(), Finding> {
    let backup = Backup {
        archive,
        manifest,
        downloads: RefCell::new(Downloads::new(archive, VecDeque::new())),
        merged: RefCell::default(),
        checked: &Checked::default(),
    };
    backup.read_chunk(group, chunk, sink)
}

impl Part {
    /// The chunks with any of these offsets.
    pub(in crate::tools) fn chunks_at(&self, offsets: &Range<u64>) -> &[Chunk] {
        let ahead = |chunk: &Chunk| chunk.end <= offsets.start;
        let rest = &self.chunks[self.chunks.partition_point(ahead)..];
        &rest[..rest.partition_point(|chunk| chunk.first < offsets.end && !offsets.is_empty())]
    }
}

impl Backup<'_> {
    fn part(&self, spec: &Log) -> Option<&Part> {
        self.manifest.partitions.get(&spec.group.0)
    }

    fn chunks(&self, spec: &Log) -> &[Chunk] {
        self.part(spec).map_or(&[], |part| &part.chunks)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        chunk: &Chunk,
        sink: &mut Sink<'_>,
    ) -> Result<(), Finding> {
        let unread = |why: String| Finding::new(Severity::Unread, None, why);
        let mut content = self.downloads.borrow_mut().take(group, chunk);
        if let Ok(None) = content {
            let generation = self.manifest.generation();
            let found = self
                .merged
                .borrow_mut()
                .find(self.archive, &generation, group, chunk);
            content = Ok(found.map_err(|error| match error {
                ArchiveError::Removed(..) => Finding::new(Severity::Removed, None, error),
                other => unread(other.to_string()),
            })?);
        }
        chunk.read(content, sink).map_err(|flaw| match flaw {
            Flaw::Unread(error) => unread(error.to_string()),
            Flaw::Damaged(why) => {
                let text = format!("{}: {why}", chunk.file(group));
                Finding {
                    offsets: Some(chunk.first..chunk.end),
                    ..Finding::new(Severity::Data, Some(group), text)
                }
            }
        })
    }
}

impl Partitions for Backup<'_> {
    fn bytes(&self, spec: &Log) -> u64 {
        self.chunks(spec).iter().map(|chunk| chunk.bytes).sum()
    }

    fn check(&self, spec: &Log, progress: &Progress) -> Vec<Finding> {
        let mut findings = Vec::new();
        for chunk in self.chunks(spec) {
            if !self.checked.borrow().contains(&(spec.group, *chunk)) {
                match self.read_chunk(spec.group, chunk, &mut |_, _| ControlFlow::Continue(())) {
                    Ok(()) => drop(self.checked.borrow_mut().insert((spec.group, *chunk))),
                    Err(finding) => findings.push(finding),
                }
            }
            if findings
                .last()
                .is_some_and(|finding| finding.severity == Severity::Unread)
            {
                break;
            }
            progress.add(chunk.bytes);
        }
        findings
    }

    fn plan(&self, reads: &mut dyn Iterator<Item = (GroupId, Range<u64>)>) {
        let planned = reads.flat_map(|(group, offsets)| {
            let part = self.manifest.partitions.get(&group.0);
            let chunks = part.map_or(&[][..], |part| part.chunks_at(&offsets));
            chunks.iter().map(move |chunk| (group, *chunk))
        });
        self.downloads
            .replace(Downloads::new(self.archive, planned.collect()));
    }

    fn read(
        &self,
        spec: &Log,
        offsets: Range<u64>,
        accept: &mut dyn FnMut(&Finding) -> bool,
        sink: &mut Sink<'_>,
    ) -> Result<Contents, Finding> {
        let Some(part) = self.part(spec) else {
            return Ok(Contents::default());
        };
        let mut flow = ControlFlow::Continue(());
        for chunk in part.chunks_at(&offsets) {
            let read = self.read_chunk(spec.group, chunk, &mut |header, bytes| {
                if offsets.contains(&header.base_offset) {
                    flow = sink(header, bytes);
                }
                flow
            });
            if let Err(mut finding) = read {
                if let Some(lost) = &mut finding.offsets {
                    *lost = lost.start.max(offsets.start)..lost.end.min(offsets.end);
                }
                if finding.severity != Severity::Data || !accept(&finding) {
                    return Err(finding);
                }
            }
            if flow.is_break() {
                break;
            }
        }
        Ok(Contents::new(part.end, part.offsets.by_key()))
    }
}
