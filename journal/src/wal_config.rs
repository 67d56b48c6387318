//! The path, the group and the size limits of a log.

use biplane_wire::{ClusterId, GroupId};

use crate::disk::QueueId;
use crate::path::{DiskPath, PathError};
use crate::record::{LogScope, RecordForm};

/// Default of [`WalConfig::batch_bytes_max`].
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// Default of `journal_slots`.
pub const JOURNAL_SLOTS_DEFAULT: u64 = 1024;

/// What a [`Wal`](crate::Wal) is opened with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The file.
    pub path: DiskPath,
    /// The disk queue of the log. It must not be used for anything else.
    pub queue: QueueId,
    /// Whose prepares it holds.
    pub scope: LogScope,
    /// How they are written.
    pub form: RecordForm,
    /// Maximum count of ops in the log, from the oldest to the newest.
    pub slots_max: u64,
    /// Maximum length of the file in bytes, which only [`crate::Wal::append_checkpoint`] may
    /// exceed.
    pub bytes_max: u64,
    /// Prepares are batched into one disk write until it reaches this size.
    pub batch_bytes_max: u64,
    /// Maximum size of a frame that may be appended.
    pub frame_bytes_max: u32,
    /// Dropping old ops ([`crate::Wal::drain`]) rewrites the file only if that frees at least this
    /// many bytes.
    pub rewrite_bytes_min: u64,
}

impl WalConfig {
    /// The metadata log, `metadata/journal.wal`: bare prepares, limited by slots.
    ///
    /// # Panics
    ///
    /// When `slots_max` is zero.
    #[must_use]
    pub fn metadata(
        queue: QueueId,
        cluster: ClusterId,
        slots_max: u64,
        frame_bytes_max: u32,
    ) -> Self {
        assert!(slots_max > 0, "a log holds something");
        Self {
            path: DiskPath::new("metadata/journal.wal").expect("a legal path"),
            queue,
            scope: LogScope {
                cluster,
                group: GroupId::METADATA,
            },
            form: RecordForm::Bare,
            slots_max,
            bytes_max: u64::MAX,
            batch_bytes_max: BATCH_BYTES_MAX,
            frame_bytes_max,
            rewrite_bytes_min: 1,
        }
    }

    /// The prepare log of a `persisted` partition,
    /// `{partition}/prepares-{created_revision}/prepares.wal`, limited by `bytes_max`. Each record
    /// gets a checksum of its own, because the header of a partition's prepare has none of its
    /// body.
    ///
    /// # Errors
    ///
    /// When `partition` is too long to have a file below it.
    ///
    /// # Panics
    ///
    /// When `bytes_max` is too small for one frame of `frame_bytes_max`.
    pub fn partition(
        partition: &DiskPath,
        created_revision: u64,
        queue: QueueId,
        scope: LogScope,
        bytes_max: u64,
        frame_bytes_max: u32,
    ) -> Result<Self, PathError> {
        assert!(
            bytes_max > u64::from(frame_bytes_max),
            "a log holds something"
        );
        Ok(Self {
            path: partition.join(&format!("prepares-{created_revision}/prepares.wal"))?,
            queue,
            scope,
            form: RecordForm::Sealed,
            slots_max: u64::MAX,
            bytes_max,
            batch_bytes_max: BATCH_BYTES_MAX,
            frame_bytes_max,
            rewrite_bytes_min: bytes_max / 4,
        })
    }
}
