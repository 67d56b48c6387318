//! Takes over the partition folders of a single node of Apache Iggy (spec chapter 10 section 7).
//!
//! Its segments and offset files are those of this plane, but two things differ. Its superblock has
//! an offset *reservation*, which is ahead of the next offset until a clean stop. And it records
//! skipped offsets in an *anchor* file beside the segment that follows them.

use biplane_journal::{
    DiskError, DiskPath, DiskView, SuperblockRecord, decode_superblock, iggy_offset_reservation,
};
use biplane_wire::{GroupId, Op, xxh3};

use super::error::Unreadable;
use super::orphan_folders::{self, may_have_data, superblock_revision};
use super::{Folder, RECORD_BYTES_MAX, Recovered, SUPERBLOCKS, encode_incarnation, scan};
use crate::format::paths::{self, Paths};
use crate::format::removal;
use crate::format::segments::{self, Segment};

/// An empty file that only Apache Iggy creates.
const IGGY_FILE: &str = "state/log";
const ANCHOR_SUFFIX: &str = ".anchor";

/// Why a data folder of Apache Iggy must not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IggyRefusal {
    /// Apache Iggy keeps acknowledged `replicated` messages in memory until it stops.
    #[error(
        "Apache Iggy has not stopped cleanly on it, or still runs, so acknowledged messages may be \
         missing from it ({0} has reserved offsets)"
    )]
    NotStopped(DiskPath),
    /// Acknowledged ops may be only in its prepare logs, whose format is unknown.
    #[error("it is that of a cluster node of Apache Iggy, whose prepare logs Biplane cannot read")]
    ClusterNode,
}

/// Refuses a data folder that Apache Iggy has written, unless it is that of a single node after a
/// clean stop. It reads the superblocks of all partitions, and leaves read errors to recovery.
///
/// A reservation counts only if the partition `is_current`. A stop may leave the folder of a
/// deleted partition behind, and no later run of Apache Iggy lowers its reservation.
///
/// # Errors
///
/// The folder may lack writes that Apache Iggy has acknowledged.
pub fn check_iggy_folder(
    disk: &dyn DiskView,
    is_current: &dyn Fn(GroupId) -> bool,
) -> Result<(), IggyRefusal> {
    let folder_of = |group: GroupId| Some((group, Paths::new(group.unpack()?).dir().clone()));
    let groups = orphan_folders::list(disk).groups.into_iter();
    let partitions = Vec::from_iter(groups.filter_map(folder_of));
    let metadata = DiskPath::new("metadata").map(|folder| (GroupId::METADATA, folder));
    let mut is_single_node = false;
    for (group, folder) in metadata.iter().chain(&partitions) {
        let Ok(Some((record, reservation))) = read_superblock(folder, disk) else {
            continue;
        };
        if record.identity.replica_count > 1 {
            return Err(IggyRefusal::ClusterNode);
        }
        is_single_node = true;
        // After skipped offsets, the frontier stays behind until the next message.
        let entries = disk.list(folder).unwrap_or_default();
        let starts = entries
            .iter()
            .filter_map(|it| segments::start_of_log(&it.name));
        if reservation > starts.fold(record.offset_frontier, u64::max) && is_current(*group) {
            return Err(IggyRefusal::NotStopped(folder.clone()));
        }
    }
    // A cluster node writes no superblock in view 0. A single node has one before it has any data.
    let exists = |path: DiskPath| matches!(disk.len(&path), Ok(Some(_)));
    let has_only_data = |(_, folder): &(GroupId, DiskPath)| {
        !folder.join(SUPERBLOCKS[0]).is_ok_and(exists) && may_have_data(folder, disk)
    };
    if !is_single_node
        && DiskPath::new(IGGY_FILE).is_ok_and(exists)
        && partitions.iter().any(has_only_data)
    {
        return Err(IggyRefusal::ClusterNode);
    }
    Ok(())
}

/// Returns the newest intact superblock in `folder` and its reservation, if Apache Iggy wrote it.
fn read_superblock(
    folder: &DiskPath,
    disk: &dyn DiskView,
) -> Result<Option<(SuperblockRecord, u64)>, DiskError> {
    let mut copies = Vec::new();
    for path in SUPERBLOCKS.iter().flat_map(|name| folder.join(name)) {
        let bytes = scan::read(disk, &path, 0, RECORD_BYTES_MAX)?;
        let reservation = iggy_offset_reservation(&bytes);
        copies.extend(decode_superblock(&bytes).map(|copy| (copy, reservation)));
    }
    let newest = copies.into_iter().max_by_key(|(copy, _)| copy.0);
    Ok(newest.and_then(|((_, record), reservation)| Some((record, reservation?))))
}

impl Folder<'_> {
    /// Whether an anchor says that the offsets between `segment` and `following` were skipped.
    pub(super) fn is_anchored(&self, segment: &Segment, following: u64) -> Result<bool, DiskError> {
        let path = self.paths.file(&format!("{following:020}{ANCHOR_SUFFIX}"));
        let fields = [following, segment.start, segment.next.wrapping_sub(1)];
        let mut anchor = [b"IGGYANCH", fields.map(u64::to_le_bytes).as_flattened()].concat();
        anchor.extend(xxh3(&anchor).to_le_bytes());
        Ok(scan::read(self.disk, &path, 0, RECORD_BYTES_MAX)? == anchor)
    }

    /// Plans to replace the anchors and the superblock of Apache Iggy, once the segments are read.
    /// That comes last, so that after a crash either they or the segments record the skips.
    pub(super) fn take_over_from_iggy(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        // Apache Iggy records no incarnation, so this spares all other folders the reads.
        if self.node.replica_count > 1 || superblock_revision(found.superblock.record).is_some() {
            return Ok(());
        }
        let Some((record, reservation)) = read_superblock(self.paths.dir(), self.disk)? else {
            return Ok(());
        };
        if reservation > found.segments.last().map_or(0, |segment| segment.next) {
            found.lost_messages_end = found.lost_messages_end.max(Some(reservation));
        }
        for entry in self.disk.list(self.paths.dir())? {
            if entry.name.ends_with(ANCHOR_SUFFIX) {
                let discard = removal::discard(self.paths.file(&entry.name));
                found.last_fixups.push(discard);
            }
        }
        found.last_fixups.push(self.paths.sync_dir());
        // A single node has no log of the committed ops: the segments are its whole state.
        let record = SuperblockRecord {
            commit_max: Op::ZERO,
            checkpoint_checksum: encode_incarnation(self.spec.created_revision),
            ..record
        };
        found.superblock.record = Some(record);
        found.superblock.sequence += 1;
        let write = paths::superblock_write(self.paths.dir(), &record, found.superblock.sequence);
        found.last_fixups.push(write);
        Ok(())
    }
}
