//! Defines the rows of the three files that have one row for each partition of a node.
//!
//! `dormant.superblocks` and `views.superblocks` store views, so that many elections share one
//! sync. `partitions.known`, the *registry*, lists the partitions that have run here, so that a
//! restart notices a lost folder.
//!
//! The *page cache id* identifies the operating system's page cache. It stays the same between two
//! starts only if no unsynced write can have been lost, and 0 means unknown.
//!
//! Each file has its own disk queue, taken from the set `Queues::SHARED` that belongs to no
//! partition. The queues are named after what a partition would use them for, such as `offsets`,
//! which means nothing here.

use biplane_journal::{QueueId, SuperblockRecord};
use biplane_wire::{Op, View};

use super::row_file::Row;
use crate::config::options::RecoveryOptions;
use crate::config::spec::GroupSpec;
use crate::node::disk::queues::Queues;
use crate::recovery::Views;

/// The path of the file that lists the partitions which have run on a node, relative to the data
/// folder.
pub const REGISTRY_FILE: &str = "partitions.known";
/// The number of offsets that a single node reserves at once if no offset lease is configured.
const OFFSETS_RESERVED: u64 = 1 << 32;

/// The views of a *dormant* partition: one that was never written to and has no files.
///
/// A folder, a first segment and a superblock would cost each partition a dozen synced operations
/// when a topic is created, as many reads at the next start, and a synced write in every election.
/// So the files are created only before the first op, and the row is then removed.
///
/// A damaged file may have recorded that this node took part in a view change, which a replica must
/// not forget (chapter 04 section 5.5.2). So its partitions recover from the peers, and stay closed
/// on a single node.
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
/// When a node stops or fails, all its groups hold elections at once, and each replica persists its
/// view and then its log view. A thousand superblocks would take seconds. So the views go to this
/// file first, and to the partition's own superblock within the sync delay. A restart uses the
/// later of the two copies.
///
/// A damaged file may have recorded that this node took part in a view change, so every replica
/// then counts as amnesic.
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

/// The registry's row for a partition that has run on this node. It distinguishes a lost folder
/// from one that never existed.
///
/// The registry is outside the partition folders. A partition is registered after its first state
/// is durable and before it takes part in anything, so a row without state means that the state was
/// lost. Such a replica stays closed until its group has a primary. It is then marked as amnesic
/// before anything new is written, and stays so until peers have refilled it. A single node cannot
/// be refilled, so its row bounds the offsets that it has assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegistryRow {
    pub(crate) revision: u64,
    pub(crate) is_amnesic: bool,
    /// On a single node, the end of the reserved offsets: none from here on has been assigned. A
    /// cluster reserves no offsets, and stores [`Self::folder_replacements`] here.
    pub(crate) reserved_until: u64,
    /// The id of the page cache that received the writes under this reservation, or 0 if the
    /// reservation is not a lease. A *lease* is a reservation of the configured `offset_lease`. A
    /// node that may have lost writes continues after its end, so that no offset is assigned twice.
    page_cache: u32,
}

impl RegistryRow {
    /// Returns the row of a replica that is not amnesic. `next_offset` is given only on a single
    /// node.
    pub(crate) fn for_member(
        spec: &GroupSpec,
        next_offset: Option<u64>,
        options: &RecoveryOptions,
    ) -> Self {
        Self {
            revision: spec.created_revision,
            is_amnesic: false,
            reserved_until: next_offset.map_or(0, |next| next.saturating_add(lease(options))),
            page_cache: next_offset.map_or(0, |_| page_cache_of(options)),
        }
    }

    /// Returns how often this node of a cluster has replaced a missing folder. The folder stores
    /// that number too, so that an earlier folder which reappears is not mistaken for it.
    pub(crate) fn folder_replacements(self) -> u64 {
        self.reserved_until
    }

    /// Returns the row of a replica in a cluster whose folder is about to be replaced.
    pub(crate) fn replacing_folder(self) -> Self {
        Self {
            is_amnesic: true,
            reserved_until: self.folder_replacements() + 1,
            ..self
        }
    }

    /// Returns the row of a replica in a cluster that has adopted a complete folder.
    pub(crate) fn adopting_folder(self) -> Self {
        Self {
            is_amnesic: false,
            reserved_until: 0,
            ..self
        }
    }

    /// Whether the row must be written again: half of the reserved offsets are used, a purge has
    /// reset the offsets, or the page cache id has changed, as after a reboot.
    pub(crate) fn is_outdated(&self, next_offset: Option<u64>, options: &RecoveryOptions) -> bool {
        let Some(next) = next_offset else {
            return false;
        };
        let left = self.reserved_until.saturating_sub(next);
        !(lease(options).div_ceil(2)..=lease(options)).contains(&left)
            || self.page_cache != page_cache_of(options)
    }

    /// Returns the end of the reservation, if it is a lease.
    pub(crate) fn lease_end(&self) -> Option<u64> {
        (self.page_cache != 0).then_some(self.reserved_until)
    }

    /// Whether unsynced writes under this lease may have been lost with the page cache.
    pub(crate) fn may_have_lost_writes(&self, options: &RecoveryOptions) -> bool {
        let is_same_cache = options.page_cache_id != 0 && self.page_cache == page_cache_of(options);
        self.page_cache != 0 && !is_same_cache && !options.stopped_cleanly
    }
}

fn lease(options: &RecoveryOptions) -> u64 {
    match options.offset_lease {
        0 => OFFSETS_RESERVED,
        lease => lease,
    }
}

fn page_cache_of(options: &RecoveryOptions) -> u32 {
    match options.offset_lease {
        0 => 0,
        _ => (options.page_cache_id as u32).max(1),
    }
}

impl Row for RegistryRow {
    const NAME: &str = REGISTRY_FILE;
    const MAGIC: &[u8; 8] = b"biplknow";
    const QUEUE: QueueId = Queues::SHARED.files();

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        u128::from(self.reserved_until)
            | u128::from(self.is_amnesic) << 64
            | u128::from(self.page_cache) << 72
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        Some(Self {
            revision,
            is_amnesic: (value >> 64) as u8 != 0,
            page_cache: (value >> 72) as u32,
            reserved_until: value as u64,
        })
    }
}
