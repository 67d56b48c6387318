//! A backup as a source.

use std::ops::{ControlFlow, Range};
use std::path::Path;

use biplane_partition_plane::GroupSpec;
use biplane_partition_plane::offline::{Contents, Sink};

use super::{Finding, Partitions, Severity, Source, SourceError};
use crate::tools::archive::chunk::Chunk;
use crate::tools::archive::{Archive, Manifest, Part};
use crate::tools::progress::Progress;
use crate::tools::words;

struct Backup {
    archive: Archive,
    manifest: Manifest,
}

pub(super) fn with<T>(path: &Path, work: impl FnOnce(Source<'_>) -> T) -> Result<T, SourceError> {
    let archive = Archive::for_reading(path)?;
    let (manifest, metadata) = archive.read()?;
    let (cluster, time) = (&manifest.cluster, words::time(manifest.began_at));
    let id = manifest.metadata.get(..12).unwrap_or_default();
    Ok(work(Source {
        title: format!("backup {id} of cluster {cluster:?} from {time}"),
        is_backup: true,
        metadata,
        findings: Vec::new(),
        partitions: &Backup { archive, manifest },
    }))
}

impl Backup {
    fn part(&self, spec: &GroupSpec) -> Option<&Part> {
        self.manifest.partitions.get(&spec.group.0)
    }

    fn chunks(&self, spec: &GroupSpec) -> &[Chunk] {
        self.part(spec).map_or(&[], |part| &part.chunks)
    }

    fn read_chunk(&self, spec: &GroupSpec, chunk: &Chunk, sink: &mut Sink<'_>) -> Option<Finding> {
        let error = chunk.read(&self.archive.folder(spec.group), sink).err()?;
        let text = format!(
            "{}/{}: {error}",
            Archive::folder_name(spec.group),
            chunk.name()
        );
        let offsets: Range<u64> = chunk.first..chunk.end;
        Some(Finding {
            offsets: Some(offsets),
            ..Finding::new(Severity::Data, Some(spec.group), text)
        })
    }
}

impl Partitions for Backup {
    fn bytes(&self, spec: &GroupSpec) -> u64 {
        self.chunks(spec).iter().map(|chunk| chunk.bytes).sum()
    }

    fn check(&self, spec: &GroupSpec, progress: &Progress) -> Vec<Finding> {
        let check = |chunk| {
            self.read_chunk(spec, chunk, &mut |header, _| {
                progress.add(header.length);
                ControlFlow::Continue(())
            })
        };
        self.chunks(spec).iter().filter_map(check).collect()
    }

    fn read(&self, spec: &GroupSpec, sink: &mut Sink<'_>) -> Result<Contents, Finding> {
        let Some(part) = self.part(spec) else {
            return Ok(Contents::default());
        };
        let mut flow = ControlFlow::Continue(());
        for chunk in &part.chunks {
            let damage = self.read_chunk(spec, chunk, &mut |header, bytes| {
                if header.base_offset >= part.first {
                    flow = sink(header, bytes);
                }
                flow
            });
            damage.map_or(Ok(()), Err)?;
            if flow.is_break() {
                break;
            }
        }
        Ok(Contents::new(part.end, part.offsets.by_key()))
    }
}
