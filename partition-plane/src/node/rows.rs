//! The rows of the three files that all partitions of a node share.

use biplane_journal::{QueueId, SuperblockRecord};
use biplane_wire::{Op, View};

use super::queues::Queues;
use super::shared_file::Row;
use crate::config::options::RecoveryOptions;
use crate::config::spec::GroupSpec;
use crate::recovery::Views;

/// Path of the registry below the data folder.
pub const REGISTRY_FILE: &str = "partitions.known";
/// Offsets that a node without peers reserves at once if it has no lease.
const OFFSETS_RESERVED: u64 = 1 << 32;

/// The views of a *dormant* partition: one that was never written to and has no files.
///
/// Folder, first segment and superblock would cost a dozen synced operations per partition when a
/// topic is created, as many reads at the next start, and a synced write each when all of them
/// elect. The files are made before the first operation, and then the row is removed.
///
/// A damaged file may have said that this node took part in a view change, so its partitions
/// recover from the peers, and stay closed on a single node (chapter 04 section 5.5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DormantViews {
    pub(crate) revision: u64,
    pub(crate) view: View,
    pub(crate) log_view: View,
}

impl DormantViews {
    pub(crate) fn of(revision: u64, record: &SuperblockRecord) -> Self {
        Self {
            revision,
            view: record.view,
            log_view: record.log_view,
        }
    }
}

impl Row for DormantViews {
    const NAME: &str = "streams/dormant.superblocks";
    const MAGIC: &[u8; 8] = b"bipldorm";
    const QUEUE: QueueId = Queues::SHARED.superblock();

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        u128::from(self.view.0) | u128::from(self.log_view.0) << 32
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        let (view, log_view) = (View(value as u32), View((value >> 32) as u32));
        (log_view <= view).then_some(Self {
            revision,
            view,
            log_view,
        })
    }
}

/// The latest views of a partition that has files.
///
/// When a node stops or fails, all its groups elect at once, and each replica persists two views on
/// the way: seconds for a thousand superblocks. So the views go here first, and to the partition's
/// own superblock within the sync delay. A restart takes whichever says more.
///
/// A damaged file may have said that this node took part in a view change, so every replica then
/// counts as amnesic.
impl Row for Views {
    const NAME: &str = "streams/views.superblocks";
    const MAGIC: &[u8; 8] = b"biplview";
    const QUEUE: QueueId = Queues::SHARED.offsets();

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        let views = u64::from(self.view.0) | u64::from(self.log_view.0) << 32;
        u128::from(views) | u128::from(self.commit_max.0) << 64
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        let DormantViews { view, log_view, .. } = DormantViews::decode(revision, value)?;
        Some(Self {
            revision,
            view,
            log_view,
            commit_max: Op((value >> 64) as u64),
        })
    }
}

/// A partition that has run on this node: what tells a lost directory from one that never was.
///
/// The registry lies outside the partitions' directories. A partition is entered after its first
/// state is durable and before it takes part in anything, so an entry without state means that the
/// state was lost. Such a replica stays closed until its group has a primary. It is then marked as
/// amnesic before anything new is written, and stays so until it is refilled. A node without peers
/// cannot refill, and its entry bounds the offsets that it gave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) revision: u64,
    pub(crate) is_amnesic: bool,
    /// Without peers: no offset from here on was given out. With peers: [`Known::refills`].
    pub(crate) reserved: u64,
    /// The page cache that took the writes under this reservation; 0 for a reservation without a
    /// lease.
    cache: u32,
}

impl Known {
    /// The entry of a replica that remembers. `next_offset` is there on a node without peers.
    pub(crate) fn member(
        spec: &GroupSpec,
        next_offset: Option<u64>,
        options: &RecoveryOptions,
    ) -> Self {
        Self {
            revision: spec.created_revision,
            is_amnesic: false,
            reserved: next_offset.map_or(0, |next| next.saturating_add(lease(options))),
            cache: next_offset.map_or(0, |_| cache_of(options)),
        }
    }

    /// With peers: how often the node has replaced a missing folder. The folder has that number
    /// too, so that an earlier one which comes back does not pass for it.
    pub(crate) fn refills(self) -> u64 {
        self.reserved
    }

    /// The entry of a replica with peers whose folder is about to be replaced.
    pub(crate) fn replacing_folder(self) -> Self {
        Self {
            is_amnesic: true,
            reserved: self.refills() + 1,
            ..self
        }
    }

    /// Whether the entry has to be written again: half of the lease is used, a purge has taken the
    /// offsets back, or the machine has been restarted.
    pub(crate) fn is_outdated(&self, next_offset: Option<u64>, options: &RecoveryOptions) -> bool {
        let Some(next) = next_offset else {
            return false;
        };
        let left = self.reserved.saturating_sub(next);
        !(lease(options).div_ceil(2)..=lease(options)).contains(&left)
            || self.cache != cache_of(options)
    }

    /// The end of the lease, if the reservation is one.
    pub(crate) fn leased(&self) -> Option<u64> {
        (self.cache != 0).then_some(self.reserved)
    }

    /// Whether writes under this lease that were not synced may be gone.
    pub(crate) fn may_have_lost_writes(&self, options: &RecoveryOptions) -> bool {
        let is_same_cache = options.page_cache_id != 0 && self.cache == cache_of(options);
        self.cache != 0 && !is_same_cache && !options.stopped_cleanly
    }
}

fn lease(options: &RecoveryOptions) -> u64 {
    match options.offset_lease {
        0 => OFFSETS_RESERVED,
        lease => lease,
    }
}

fn cache_of(options: &RecoveryOptions) -> u32 {
    match options.offset_lease {
        0 => 0,
        _ => (options.page_cache_id as u32).max(1),
    }
}

impl Row for Known {
    const NAME: &str = REGISTRY_FILE;
    const MAGIC: &[u8; 8] = b"biplknow";
    const QUEUE: QueueId = Queues::SHARED.files();

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        u128::from(self.reserved) | u128::from(self.is_amnesic) << 64 | u128::from(self.cache) << 72
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        Some(Self {
            revision,
            is_amnesic: (value >> 64) as u8 != 0,
            cache: (value >> 72) as u32,
            reserved: value as u64,
        })
    }
}
