//! The last step of a restore: turns the copied segments into a data folder from which a node can
//! boot. It reads very little, and writes a few small files for each partition.

use std::collections::BTreeMap;

use biplane_partition_plane::offline::{Contents, restored_files, summary_files};
use biplane_partition_plane::{ConsumerKey, Log};
use biplane_wire::{GroupId, View, xxh3};

use super::expiry::ExpiryForecast;
use super::metadata::Restored;
use super::round::Standby;
use super::segmentation::SegmentRecord;
use super::segments::lengths;
use super::target::{Target, create_dirs_unsynced};
use super::{Node, RestoreError};
use crate::core::boot::{Origin, levels};
use crate::core::used_keys::UsedKeys;
use crate::driver::storage::boot_folder::FINGERPRINT;
use crate::tools::archive::Manifest;
use crate::tools::files::FileError;
use crate::tools::source::Source;

/// What a finish has written.
pub(super) struct Written {
    /// What retention will delete after the boot.
    pub(super) forecast: ExpiryForecast,
    /// The offset that the next message of each partition gets.
    pub(super) next_offsets: BTreeMap<GroupId, u64>,
}

/// Writes the remaining files. `contents` has the end offset and the consumer offsets of each
/// partition, as just copied from `source`. Each partition then [jumps](super::jumps) that often.
pub(super) fn finish(
    Standby { target, record, .. }: &Standby,
    node: &Node,
    source: &Source<'_>,
    mut contents: BTreeMap<GroupId, Contents>,
    jumps: u8,
) -> Result<Written, RestoreError> {
    let state = &source.metadata.state;
    let manifest = source.manifest();
    let name = manifest.map_or(source.title.clone(), |manifest| {
        format!("generation {}", manifest.generation())
    });
    let metadata = Restored::new(&source.metadata);
    let mut digest = blake3::Hasher::new();
    digest.update(name.as_bytes()).update(metadata.payload());
    let mut forecast = ExpiryForecast::new(&node.config);
    // Partitions start in the backup's highest view, because running clients of protocol 0.12
    // ignore a route with a lower view than they have seen.
    let view = View(manifest.map_or(0, Manifest::highest_view));
    let is_final = manifest.is_some_and(Manifest::is_final);
    let verified_at = manifest.map_or(source.metadata.created_at, |manifest| manifest.began_at);
    let mut next_offsets = BTreeMap::new();
    for mut spec in source.specs() {
        let mut contents = contents.remove(&spec.group).unwrap_or_default();
        // Drops the offsets of consumer groups that are newer than the metadata snapshot. The next
        // group with that id would inherit them.
        let topic = state.streams().partition(spec.group);
        contents.offsets.retain(|key, _| match key.owner() {
            _ if *key == ConsumerKey::PURGE_START => true,
            ConsumerKey::Consumer(_) => true,
            ConsumerKey::Group(id) => {
                topic.is_some_and(|(topic, _)| topic.groups().contains_key(&u64::from(id)))
            }
        });
        // An empty partition jumps too, since it may have had messages after the backup.
        (0..jumps).for_each(|_| contents.jump());
        next_offsets.insert(spec.group, contents.end);
        // A partition that begins at 0 needs no files, unless it must store a higher view than the
        // one in which it was created.
        let keeps_view = is_final && view > spec.created_view;
        if contents.end == 0 && contents.offsets.is_empty() && !keeps_view {
            continue;
        }
        spec.created_view = spec.created_view.max(view);
        let segments = record.segments(spec.group.0);
        let sum = segments
            .iter()
            .fold(0, |sum: u64, segment| sum.wrapping_add(segment.sum));
        for word in [spec.group.0, contents.end, sum] {
            digest.update(&word.to_le_bytes());
        }
        let folder = target.folder(spec.group);
        forecast.add(state, &spec, (&folder, segments), &contents)?;
        write_partition(target, node, &spec, (segments, &contents), verified_at)?;
    }
    if let Some(fingerprint) = source.key_fingerprint()? {
        target.write(FINGERPRINT, &fingerprint)?;
    }
    if let Some(record) = source.used_keys().encode() {
        target.write(UsedKeys::FILE, &record)?;
    }
    if jumps > 0 {
        let level = levels::record_of_restore(node.identity.replica_count);
        target.write(levels::RECORD_FILE, level.as_bytes())?;
    }
    let origin = Origin {
        digest: xxh3(digest.finalize().as_bytes()),
        source: name,
    };
    target.write(Origin::FILE, &origin.encode())?;
    target.sync()?;
    metadata.write(target, node.identity)?;
    target.finish()?;
    Ok(Written {
        forecast,
        next_offsets,
    })
}

fn write_partition(
    target: &Target,
    node: &Node,
    spec: &Log,
    (segments, contents): (&[SegmentRecord], &Contents),
    verified_at: u64,
) -> Result<(), FileError> {
    let folder = target.folder(spec.group);
    let chain = with_gaps(segments, contents.end);
    let empty = chain.iter().filter(|segment| segment.size == 0);
    let empty = empty.flat_map(lengths).map(|(name, _)| (name, Vec::new()));
    let with_sums = Vec::from_iter(chain.iter().map(|segment| (segment.segment(), segment.sum)));
    for name in ["offsets/consumers", "offsets/groups"] {
        create_dirs_unsynced(&folder.path().join(name))?;
    }
    let summaries = summary_files(spec, contents, &with_sums, verified_at);
    let mut files = empty
        .chain(restored_files(node.identity, spec, contents))
        .chain(summaries);
    let partition = crate::tools::files::partition_folder(spec.group);
    files.try_for_each(|(name, bytes)| target.write(format!("{partition}/{name}"), &bytes))
}

/// Adds an empty segment at the start of each range of offsets that the source has skipped, and one
/// at `end` if no message ends there.
fn with_gaps(segments: &[SegmentRecord], end: u64) -> Vec<SegmentRecord> {
    let mut chain: Vec<SegmentRecord> = Vec::new();
    let empty_at_end = (segments.last().map(|segment| segment.next) != Some(end))
        .then(|| SegmentRecord::empty(end));
    for segment in segments.iter().cloned().chain(empty_at_end) {
        let next = chain.last().map(|before| before.next);
        chain.extend(
            next.filter(|next| *next < segment.start)
                .map(SegmentRecord::empty),
        );
        chain.push(segment);
    }
    chain
}
