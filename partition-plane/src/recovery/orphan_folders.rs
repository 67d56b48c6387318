//! Finds *orphan* folders, which belong to no current partition, and decides whether to remove or
//! quarantine them. They appear when a node misses or does not finish a deletion, and partition ids
//! are reused.
//!
//! A folder is removed only if metadata or a removal marker proves that its partition was deleted,
//! or if it has no data.

use biplane_journal::{
    DiskError, DiskErrorKind, DiskPath, DiskView, SuperblockRecord, load_superblock,
};
use biplane_wire::GroupId;

use super::quarantine::quarantine_number;
use super::{Folder, NodeIdentity, Recovered, RecoveryOutcome, SUPERBLOCKS, scan, torn_folders};
use crate::config::history::Kinship;
use crate::format::owner::{self, OwnerRecord};
use crate::format::paths::Paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::{purge_record, segment_manifest};

/// What to do with a folder that belongs to no current partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposal {
    Remove,
    /// Move it to the quarantine folder with this number.
    Quarantine(u64),
}

/// A folder whose ids name no partition in the metadata.
#[derive(Debug)]
pub(crate) struct OrphanFolder {
    pub(crate) group: GroupId,
    /// The revision that created the folder's partition, if its files record it.
    pub(crate) revision: Option<u64>,
    pub(crate) disposal: Disposal,
}

impl OrphanFolder {
    /// Reads a folder and decides its disposal, given the history and revision of the metadata.
    /// Returns `None` if the folder is empty or cannot be read.
    pub(crate) fn read(
        group: GroupId,
        (history_id, revision): (Option<u64>, u64),
        node: NodeIdentity,
        disk: &dyn DiskView,
    ) -> Option<Self> {
        let paths = Paths::new(group.unpack()?);
        let owner = read_owner(&paths, disk).ok()?;
        let superblock = load_superblock(disk, paths.dir(), &node.journal());
        let recorded_revision = superblock
            .ok()
            .and_then(|loaded| superblock_revision(loaded.record));
        let is_empty = scan::list(disk, paths.dir()).ok()?.is_empty();
        let may_remove = was_deleted(owner, history_id, revision)
            || has_removal_marker(&paths, disk) && !is_of_other_history(owner, history_id)
            || owner.is_none() && !may_have_data(paths.dir(), disk);
        (!is_empty).then(|| Self {
            group,
            revision: owner.map(|owner| owner.revision).or(recorded_revision),
            disposal: if may_remove {
                Disposal::Remove
            } else {
                Disposal::Quarantine(quarantine_number(&paths, disk))
            },
        })
    }
}

/// Whether metadata at `revision`, which lacks the owner, proves that the owner was deleted. The
/// metadata must be newer than the owner's creation, and of the same history.
fn was_deleted(owner: Option<OwnerRecord>, history_id: Option<u64>, revision: u64) -> bool {
    owner.is_some_and(|owner| {
        owner.revision < revision && owner.compare_history(history_id) == Kinship::Same
    })
}

fn is_of_other_history(owner: Option<OwnerRecord>, history_id: Option<u64>) -> bool {
    owner.is_some_and(|owner| owner.compare_history(history_id) == Kinship::Other)
}

/// Whether the removal of the partition's folder in place has begun and not finished.
pub(super) fn has_removal_marker(paths: &Paths, disk: &dyn DiskView) -> bool {
    // The marker is an empty folder. Only its lack of a length tells it from a missing one.
    let len = disk.len(&removal::removal_marker(paths.dir()));
    len.is_err_and(|error| error.kind == DiskErrorKind::WrongKind)
}

/// Whether `path` is a removal marker whose folder still has files.
fn is_marker_in_use(group: GroupId, path: &DiskPath, disk: &dyn DiskView) -> bool {
    group.unpack().map(Paths::new).is_some_and(|paths| {
        *path == removal::removal_marker(paths.dir())
            && !scan::list(disk, paths.dir()).is_ok_and(|entries| entries.is_empty())
    })
}

/// Returns `false` if each file below `folder` is empty, or only describes other files.
pub(super) fn may_have_data(folder: &DiskPath, disk: &dyn DiskView) -> bool {
    const DESCRIPTIONS: [&str; 6] = [
        owner::FILE_NAME,
        segment_manifest::END_NAME,
        segment_manifest::TABLE_NAME,
        purge_record::FILE_NAME,
        ".index",
        ".tmp",
    ];
    let Ok(entries) = scan::list(disk, folder) else {
        return true;
    };
    entries.iter().any(|entry| match folder.join(&entry.name) {
        Ok(path) if entry.is_dir => may_have_data(&path, disk),
        Ok(path) => {
            let is_description = DESCRIPTIONS.iter().any(|it| entry.name.ends_with(it));
            !is_description && disk.len(&path) != Ok(Some(0))
        }
        Err(_) => true,
    })
}

/// The partition that a folder belongs to, as its `owner` file records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FolderOwner {
    /// The topology revision that created the partition.
    pub created_revision: u64,
    /// The time of that creation.
    pub created_at: u64,
    /// The id of its [`History`](crate::History), if that was known.
    pub history_id: Option<u64>,
}

impl FolderOwner {
    /// The name of that file. A folder without it is identified by its revision alone.
    pub const FILE: &str = owner::FILE_NAME;

    /// Reads the owner of a partition's folder. Returns `None` if the file is missing or cannot be
    /// read.
    pub fn read(group: GroupId, disk: &dyn DiskView) -> Option<Self> {
        let owner = read_owner(&Paths::new(group.unpack()?), disk).ok()??;
        Some(Self {
            created_revision: owner.revision,
            created_at: owner.created_at,
            history_id: owner.history_id,
        })
    }
}

/// The partition folders of all topics.
#[derive(Default)]
pub(crate) struct Listing {
    /// The partitions that have a folder.
    pub(crate) groups: Vec<GroupId>,
    /// The quarantine folders.
    pub(crate) quarantined: Vec<(GroupId, DiskPath)>,
    /// The renamed folders whose removal has begun, and the removal markers that are obsolete.
    pub(crate) deleted: Vec<(GroupId, DiskPath)>,
}

/// Lists the partition folders of all streams and topics. It skips what it cannot read.
pub(crate) fn list(disk: &dyn DiskView) -> Listing {
    let names = |folder: &str| {
        let entries = DiskPath::new(folder)
            .ok()
            .and_then(|path| disk.list(&path).ok());
        entries.into_iter().flatten().map(|entry| entry.name)
    };
    let numbers = |folder: String| names(&folder).filter_map(|name| name.parse::<u32>().ok());
    let mut listing = Listing::default();
    for stream in numbers("streams".to_owned()) {
        for topic in numbers(format!("streams/{stream}/topics")) {
            let parent = format!("streams/{stream}/topics/{topic}/partitions");
            let group_of = |id| GroupId::partition(stream, topic, id);
            for name in names(&parent) {
                listing.groups.extend(name.parse().ok().and_then(group_of));
                let entry = |partition: Option<u32>| {
                    let group = group_of(partition?)?;
                    Some((group, DiskPath::new(&format!("{parent}/{name}")).ok()?))
                };
                listing
                    .quarantined
                    .extend(entry(torn_folders::partition_of(&name)));
                let deleted = entry(removal::deleted_partition(&name));
                let deleted = deleted.filter(|(group, path)| !is_marker_in_use(*group, path, disk));
                listing.deleted.extend(deleted);
            }
        }
    }
    listing
}

pub(super) fn read_owner(
    paths: &Paths,
    disk: &dyn DiskView,
) -> Result<Option<OwnerRecord>, DiskError> {
    let bytes = scan::read(disk, &paths.file(owner::FILE_NAME), 0, owner::FILE_BYTES)?;
    Ok(OwnerRecord::decode(&bytes))
}

/// Returns the revision that created a partition, as its superblock records it. It is kept in a
/// field that otherwise only the metadata group uses.
pub(super) fn superblock_revision(record: Option<SuperblockRecord>) -> Option<u64> {
    let field = record?.checkpoint_checksum;
    (!field.is_zero()).then_some(field.0 as u64)
}

impl Folder<'_> {
    /// Returns the result that replaces `found`, what recovery has read, if the folder belongs to
    /// another partition. Such a folder is called *foreign*, and its outcome is `Stale`.
    /// `is_marked` says whether it has a removal marker.
    pub(super) fn stale_if_foreign(&self, found: &Recovered, is_marked: bool) -> Option<Recovered> {
        if is_marked && found.owner.is_none() && found.superblock.record.is_none() {
            return Some(Recovered::stale(&self.paths, Disposal::Remove));
        }
        let revision = self.spec.created_revision;
        let recorded_revision = superblock_revision(found.superblock.record);
        let predates_owners = || self.disk.len(&self.paths.file(owner::FILE_NAME)) == Ok(None);
        let is_owner = match (self.owner, found.owner) {
            (Some(own), Some(stored)) => own.is_same_partition(stored),
            // A folder from a release without `owner` files, or from Apache Iggy, cannot belong to
            // a partition that is being created now.
            (Some(_), None) => {
                !(self.spec.is_new && found.superblock.record.is_some() && predates_owners())
            }
            (None, stored) => stored.is_none_or(|stored| stored.revision == revision),
        };
        if is_owner
            && recorded_revision.is_none_or(|recorded_revision| recorded_revision == revision)
        {
            return None;
        }
        let is_deleted = match self.owner {
            Some(own) => was_deleted(found.owner, own.history_id, revision),
            None => recorded_revision.or(found.owner.map(|owner| owner.revision)) < Some(revision),
        };
        let history_id = self.owner.and_then(|own| own.history_id);
        let may_remove = is_deleted || is_marked && !is_of_other_history(found.owner, history_id);
        Some(Recovered::stale(&self.paths, self.disposal(may_remove)))
    }

    /// For an *unnamed* folder, which has neither an `owner` file nor a superblock, returns the
    /// disposal that applies if it belongs to another partition. It may also be this partition's
    /// folder and have lost those files; only the registry can tell.
    pub(super) fn disposal_if_unnamed(&self, found: &Recovered) -> Option<Disposal> {
        let is_absent = |name: &&str| self.disk.len(&self.paths.file(name)) == Ok(None);
        let is_unnamed = found.owner.is_none()
            && !matches!(
                found.outcome,
                RecoveryOutcome::Absent | RecoveryOutcome::Stale
            )
            && SUPERBLOCKS.iter().all(is_absent)
            && read_owner(&self.paths, self.disk) == Ok(None)
            && scan::list(self.disk, self.paths.dir()).is_ok_and(|entries| !entries.is_empty());
        is_unnamed.then(|| self.disposal(!may_have_data(self.paths.dir(), self.disk)))
    }

    fn disposal(&self, may_remove: bool) -> Disposal {
        if may_remove {
            Disposal::Remove
        } else {
            Disposal::Quarantine(self.quarantine_number())
        }
    }
}

impl Recovered {
    /// Returns the result for a folder that belongs to another partition.
    pub(crate) fn stale(paths: &Paths, disposal: Disposal) -> Self {
        let mut stale = Self::empty(RecoveryOutcome::Stale);
        stale.disposal = disposal;
        if let Disposal::Quarantine(number) = disposal {
            let rename =
                RemovalReason::Foreign.move_away(paths.dir().clone(), paths.quarantine_dir(number));
            stale.fixups.push(rename);
            stale.add_quarantine_reason(
                "the folder is of a partition that metadata does not know".to_owned(),
            );
        }
        stale
    }
}
