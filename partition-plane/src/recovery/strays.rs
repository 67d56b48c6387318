//! Folders of other partitions than those that metadata names, and what becomes of them.

use biplane_journal::{DiskError, DiskPath, DiskView, SuperblockRecord, load_superblock};
use biplane_wire::GroupId;

use super::quarantine::fence_number;
use super::{Folder, NodeIdentity, Recovered, Verdict, fenced, scan};
use crate::config::history::Kinship;
use crate::format::owner::{self, Owner};
use crate::format::paths::Paths;
use crate::format::removal::Reason;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Remove,
    /// Under this number.
    SetAside(u64),
}

/// A folder in whose place metadata has no partition.
#[derive(Debug)]
pub(crate) struct Stray {
    pub(crate) group: GroupId,
    pub(crate) revision: Option<u64>,
    pub(crate) fate: Fate,
}

impl Stray {
    /// Judges a folder by metadata of this history and revision. `None` if it cannot be read.
    pub(crate) fn read(
        group: GroupId,
        (history_id, revision): (Option<u64>, u64),
        node: NodeIdentity,
        view: &dyn DiskView,
    ) -> Option<Self> {
        let paths = Paths::new(group.unpack()?);
        let owner = read_owner(&paths, view).ok()?;
        let superblock = load_superblock(view, paths.dir(), &node.journal());
        let marked = superblock
            .ok()
            .and_then(|loaded| marked_revision(loaded.record));
        let is_empty = view.list(paths.dir()).ok()?.is_empty();
        (!is_empty).then(|| Self {
            group,
            revision: owner.map(|owner| owner.revision).or(marked),
            fate: match was_deleted(owner, history_id, revision) {
                true => Fate::Remove,
                false => Fate::SetAside(fence_number(&paths, view)),
            },
        })
    }
}

/// Whether metadata that lacks the owner at this revision proves its deletion.
fn was_deleted(owner: Option<Owner>, history_id: Option<u64>, revision: u64) -> bool {
    owner.is_some_and(|owner| {
        owner.revision < revision && owner.kinship(history_id) == Kinship::Same
    })
}

/// What a partition's folder says of the log that has written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FolderOwner {
    /// See [`Log::created_revision`](crate::Log::created_revision).
    pub created_revision: u64,
    /// See [`Log::created_at`](crate::Log::created_at).
    pub created_at: u64,
    /// The id of its [`History`](crate::History), if that was known.
    pub history_id: Option<u64>,
}

impl FolderOwner {
    /// The file that says so. Without it, a folder is judged by its revision alone.
    pub const FILE: &str = owner::FILE_NAME;

    /// `None` if that file is missing or cannot be read.
    pub fn read(group: GroupId, view: &dyn DiskView) -> Option<Self> {
        let owner = read_owner(&Paths::new(group.unpack()?), view).ok()??;
        Some(Self {
            created_revision: owner.revision,
            created_at: owner.created_at,
            history_id: owner.history_id,
        })
    }
}

/// The folders below all topics.
#[derive(Default)]
pub(crate) struct Listing {
    /// The partitions that have a folder.
    pub(crate) groups: Vec<GroupId>,
    pub(crate) fenced: Vec<(GroupId, DiskPath)>,
}

pub(crate) fn list(view: &dyn DiskView) -> Listing {
    let names = |folder: &str| {
        let entries = DiskPath::new(folder)
            .ok()
            .and_then(|path| view.list(&path).ok());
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
                if let Some(group) = fenced::partition_of(&name).and_then(group_of)
                    && let Ok(path) = DiskPath::new(&format!("{parent}/{name}"))
                {
                    listing.fenced.push((group, path));
                }
            }
        }
    }
    listing
}

pub(super) fn read_owner(paths: &Paths, view: &dyn DiskView) -> Result<Option<Owner>, DiskError> {
    let bytes = scan::read(view, &paths.file(owner::FILE_NAME), 0, owner::FILE_BYTES)?;
    Ok(Owner::decode(&bytes))
}

/// The superblock remembers the incarnation in a field that only the metadata group uses.
pub(super) fn marked_revision(record: Option<SuperblockRecord>) -> Option<u64> {
    let mark = record?.checkpoint_checksum;
    (!mark.is_zero()).then_some(mark.0 as u64)
}

impl Folder<'_> {
    /// What takes the place of `found` if another partition has written the folder.
    pub(super) fn of_another(&self, found: &Recovered) -> Option<Recovered> {
        let revision = self.spec.created_revision;
        let marked = marked_revision(found.superblock.record);
        let predates_owners = || self.view.len(&self.paths.file(owner::FILE_NAME)) == Ok(None);
        let is_owner = match (self.owner, found.owner) {
            (Some(own), Some(stored)) => own.is_same_partition(stored),
            // An older release has written it, so not for a partition that is created now.
            (Some(_), None) => !(self.spec.is_new && marked.is_some() && predates_owners()),
            (None, _) => true,
        };
        if is_owner && marked.is_none_or(|marked| marked == revision) {
            return None;
        }
        let is_deleted = match self.owner {
            Some(own) => was_deleted(found.owner, own.history_id, revision),
            None => marked < Some(revision),
        };
        let mut stale = Recovered::empty(Verdict::Stale);
        if !is_deleted {
            let number = self.fence_number();
            let fenced = self.paths.fenced(number);
            stale.fate = Fate::SetAside(number);
            (stale.repairs).push(Reason::Foreign.set_aside(self.paths.dir().clone(), fenced));
            stale.note("the folder is of a partition that metadata does not know".to_owned());
        }
        Some(stale)
    }
}
