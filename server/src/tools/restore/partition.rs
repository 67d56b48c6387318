//! The directory of a restored partition. Segments end where a running node would end them.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::ops::ControlFlow;
use std::path::PathBuf;

use biplane_partition_plane::batch::BatchHeader;
use biplane_partition_plane::offline::restored_files;
use biplane_partition_plane::recovery::NodeIdentity;
use biplane_partition_plane::segments::{Segment, index_name, log_name};
use biplane_partition_plane::{ConsumerKey, GroupSpec, gap};

use super::RestoreError;
use super::expiry::Ages;
use super::target::Target;
use crate::tools::files::{self, At as _, FileError};
use crate::tools::progress::Progress;
use crate::tools::source::{Finding, Source};

const BUFFER_BYTES: usize = 1 << 20;

/// Writes one partition; how many messages it has.
pub(super) fn restore(
    target: &Target,
    node: NodeIdentity,
    source: &Source<'_>,
    spec: &GroupSpec,
    accept: &mut dyn FnMut(&Finding) -> bool,
    ages: &mut Ages,
    progress: &Progress,
) -> Result<u64, RestoreError> {
    let name = files::partition_folder(spec.group);
    let mut writer = Writer {
        folder: target.path(&name),
        segment_size: spec.options.segment_size,
        active: None,
        ages,
    };
    let (mut messages, mut written) = (0, Ok(()));
    let contents = source.partitions.read(spec, accept, &mut |header, bytes| {
        progress.add(header.length);
        // The next message, or the end, leaves a gap without bytes.
        if gap::is_gap(bytes) {
            return ControlFlow::Continue(());
        }
        messages += u64::from(header.count);
        written = writer.append(header, bytes);
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    written?;
    let mut contents = contents.map_err(|finding| RestoreError::unusable(source, &finding))?;
    // A group that is younger than the metadata would pass its offset on to the next one created.
    let topic = source.metadata.state.streams().partition(spec.group);
    contents.offsets.retain(|key, _| match key.owner() {
        ConsumerKey::Consumer(_) => true,
        ConsumerKey::Group(id) => {
            topic.is_some_and(|(topic, _)| topic.groups().contains_key(&u64::from(id)))
        }
    });
    // A partition that was never used needs no files.
    if contents.end == 0 && contents.offsets.is_empty() {
        return Ok(0);
    }
    writer.finish(contents.end)?;
    writer.ages.note_consumers(&contents);
    for folder in ["offsets/consumers", "offsets/groups"] {
        files::create_dirs(&writer.folder.join(folder))?;
    }
    for (file, bytes) in restored_files(node, spec, &contents) {
        target.write(&format!("{name}/{file}"), &bytes)?;
    }
    Ok(messages)
}

struct Writer<'a> {
    folder: PathBuf,
    segment_size: u64,
    active: Option<Active>,
    ages: &'a mut Ages,
}

/// The segment that is being written.
struct Active {
    segment: Segment,
    path: PathBuf,
    file: BufWriter<File>,
}

impl Writer<'_> {
    /// An empty segment begins the offsets that the source has skipped.
    fn skip_to(&mut self, offset: u64) -> Result<(), FileError> {
        let Some(Active { segment, .. }) = &self.active else {
            return Ok(());
        };
        let next = segment.next;
        if next == offset {
            return Ok(());
        }
        if segment.size > 0 {
            self.close()?;
            self.active_at(next)?;
        }
        self.close()
    }

    fn append(&mut self, header: &BatchHeader, bytes: &[u8]) -> Result<(), FileError> {
        self.skip_to(header.base_offset)?;
        self.ages.note_batch(header);
        let segment_size = self.segment_size;
        let active = self.active_at(header.base_offset)?;
        active.file.write_all(bytes).at(&active.path)?;
        active.segment.append(&header.meta());
        if active.segment.size >= segment_size {
            self.close()?;
            self.active_at(header.meta().next_offset())?;
        }
        Ok(())
    }

    /// Without batches, an empty segment says where the offsets go on.
    fn finish(&mut self, end: u64) -> Result<(), FileError> {
        self.skip_to(end)?;
        self.active_at(end)?;
        self.close()?;
        files::sync_dir(&self.folder)
    }

    /// The active segment, or a new one that starts at `offset`.
    fn active_at(&mut self, offset: u64) -> Result<&mut Active, FileError> {
        let active = match self.active.take() {
            Some(active) => active,
            None => {
                files::create_dirs(&self.folder)?;
                let path = self.folder.join(log_name(offset));
                Active {
                    segment: Segment::empty(offset),
                    file: BufWriter::with_capacity(BUFFER_BYTES, files::create(&path)?),
                    path,
                }
            }
        };
        Ok(self.active.insert(active))
    }

    fn close(&mut self) -> Result<(), FileError> {
        let Some(Active {
            segment,
            path,
            mut file,
        }) = self.active.take()
        else {
            return Ok(());
        };
        self.ages.note_segment(&segment);
        (file.flush().and_then(|()| file.get_ref().sync_all())).at(&path)?;
        let index: Vec<u8> = segment.index.iter().flat_map(|it| it.encode()).collect();
        files::write(&self.folder.join(index_name(segment.start)), &index)
    }
}
