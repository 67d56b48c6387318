//! The size and time limits of the partition plane, and the options of one topic. The limits bound
//! the memory, disk work and waits of a node. They are values and not constants, so that a host can
//! tune them and tests can shrink them. The defaults are those of the specification (chapter 06
//! section 20).

use biplane_journal::retry::Pause;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

/// An upper bound on the bytes that a record of a prepare log needs in addition to its frame.
pub(crate) const RECORD_OVERHEAD: u64 = 64;

/// The limits of one node's partition plane. All durations are ticks of 10 ms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Prepares in flight per group, `1..=127`.
    pub prepare_queue_depth: usize,
    /// Flushed prepares that a group caches in memory, for repair and for readers of the newest
    /// messages. "Ring" here means that cache, not the route of a prepare.
    pub ring_entries: usize,
    /// The total size of the prepares that `ring_entries` counts.
    pub ring_bytes: usize,
    /// The factor by which `ring_entries` and `ring_bytes` grow (*stretch*) while a peer is behind.
    /// After a state transfer, that peer needs the prepares that committed during the transfer.
    pub ring_stretch: usize,
    /// Ticks for which a peer counts as behind after it has asked for repair or a state transfer.
    pub peer_behind_ticks: u64,
    /// Ticks for which client requests are queued at most, while the primary flushes so that it can
    /// offer its state to a peer.
    pub offer_wait_ticks: u64,
    /// Ticks for which the primary does not queue requests for an offer again (it *rests*), after
    /// such a wait has produced no offer.
    pub offer_rest_ticks: u64,
    /// Clients in one group's deduplication table, which has the request numbers that each has
    /// used.
    pub dedup_clients_max: usize,
    /// Consumer offsets that a partition stores of each kind: those of single consumers, those of
    /// consumer groups, and external offsets.
    pub consumer_offsets_max: usize,
    /// Bytes of one group's prepare log, the write-ahead log (WAL) of a `persisted` topic. A log
    /// may always grow to three times `message_bytes_max`.
    pub wal_bytes_max: u64,
    /// Largest frame that a replica accepts from a peer, and so the largest prepare.
    pub message_bytes_max: usize,
    /// Largest artifact of a state transfer.
    pub transfer_artifact_bytes_max: u64,
    /// Groups that may be serving a state transfer at once.
    pub transfers_served_max: usize,
    /// Groups that may be fetching (pulling) a state transfer at once.
    pub transfers_pulled_max: usize,
    /// Bytes that are hashed for one state transfer request before the peer has to ask again.
    pub transfer_hash_bytes: u64,
    /// Bytes of an artifact that one frame (a *chunk*) of a state transfer carries.
    pub transfer_chunk_bytes: u32,
    /// Bytes of a segment that a state transfer reads or writes in one disk request.
    pub transfer_block_bytes: u32,
    /// Concurrent reads that compute the segment digests of one group.
    pub transfer_hash_reads: u32,
    /// Whether an idle node hashes its segments while a peer is down, before that peer asks for
    /// them.
    pub transfer_hash_ahead: bool,
    /// Prepares that a replica sends in answer to one repair request.
    pub repair_chunk_max: usize,
    /// Ticks between two requests of a repair or transfer that makes no progress.
    pub repair_retry_ticks: u32,
    /// Ticks for which ops must be missing from the log before repair starts. "Gap" here means
    /// those ops, not a range of offsets.
    pub repair_gap_debounce_ticks: u32,
    /// Whether batches read from disk are verified in full.
    pub validate_checksum: bool,
    /// Bytes of one disk read of a poll.
    pub read_chunk_bytes: usize,
    /// Bytes of one poll reply; at least one batch is returned whatever its size.
    pub poll_bytes_max: usize,
    /// Bytes of one group that may wait for their flush before a primary refuses requests and a
    /// backup drops prepares.
    pub unflushed_bytes_max: u64,
    /// Bytes of prepares that all groups together keep in memory. Above this, each group caches
    /// fewer flushed prepares, and accepts writes little faster than its disk stores them.
    pub resident_bytes_max: usize,
    /// Ticks a poll may wait for the disk.
    pub poll_ticks_max: u64,
    /// Ticks after which a committed message is flushed even if no size threshold is reached.
    pub flush_delay_ticks: u64,
    /// Bytes of one flush; more is flushed by the next.
    pub flush_bytes_max: usize,
    /// Batches of one flush.
    pub flush_batches_max: usize,
    /// Frames that are parked (buffered) for one group that is not open yet.
    pub park_frames: usize,
    /// Bytes parked per group.
    pub park_bytes_group: usize,
    /// Bytes parked for all groups together.
    pub park_bytes: usize,
    /// Periods of `reconcile_ticks` after which a parked write is refused.
    pub park_passes: u32,
    /// The length in ticks of the periods that `park_passes` counts. Despite its name, it has no
    /// other use.
    pub reconcile_ticks: u64,
    /// Ticks between two *passes* of retention, each of which looks for a group's segments to
    /// delete.
    pub retention_ticks: u64,
    /// Whether retention runs at all.
    pub retention_enabled: bool,
    /// Segments that one retention pass may remove. If a pass reaches this limit, the next one
    /// follows a tick later.
    pub retention_segments_max: usize,
    /// Longest pause between two attempts of a failed write.
    pub disk_retry_ticks_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            prepare_queue_depth: 32,
            ring_entries: 4096,
            ring_bytes: 16 << 20,
            ring_stretch: 8,
            peer_behind_ticks: ticks_from_secs(10),
            offer_wait_ticks: ticks_from_millis(500),
            offer_rest_ticks: ticks_from_secs(10),
            dedup_clients_max: 4096,
            consumer_offsets_max: 4096,
            wal_bytes_max: 256 << 20,
            message_bytes_max: 64 << 20,
            transfer_artifact_bytes_max: 1088 << 20,
            transfers_served_max: 2,
            transfers_pulled_max: 8,
            transfer_hash_bytes: 16 << 30,
            transfer_chunk_bytes: 256 << 10,
            transfer_block_bytes: 1 << 20,
            transfer_hash_reads: 2,
            transfer_hash_ahead: true,
            repair_chunk_max: 128,
            repair_retry_ticks: ticks_from_secs(1) as u32,
            repair_gap_debounce_ticks: ticks_from_secs(1) as u32,
            validate_checksum: true,
            read_chunk_bytes: 1 << 20,
            poll_bytes_max: 48 << 20,
            unflushed_bytes_max: 256 << 20,
            resident_bytes_max: 2 << 30,
            poll_ticks_max: ticks_from_secs(10),
            flush_delay_ticks: ticks_from_millis(200),
            flush_bytes_max: 16 << 20,
            flush_batches_max: 1024,
            park_frames: 128,
            park_bytes_group: 64 << 20,
            park_bytes: 256 << 20,
            park_passes: 3,
            reconcile_ticks: ticks_from_secs(1),
            retention_ticks: ticks_from_secs(60),
            retention_enabled: true,
            retention_segments_max: 16,
            disk_retry_ticks_max: ticks_from_secs(1),
        }
    }
}

impl Limits {
    /// Returns the backoff before a failed disk request is retried. It doubles up to the limit.
    pub(crate) fn disk_backoff(&self) -> Pause {
        Pause::DoublingTo(self.disk_retry_ticks_max)
    }

    /// Returns the size at which a prepare log is full. After a checkpoint, a log still has that
    /// op's record, and dead records of up to a quarter of this size. The largest prepare must fit
    /// beside them.
    pub(crate) fn prepare_log_bytes_max(&self) -> u64 {
        let largest_record = self.message_bytes_max as u64 + RECORD_OVERHEAD;
        self.wal_bytes_max.max(3 * largest_record)
    }

    /// Returns limits so small that tests and simulations reach every one of them.
    pub fn tiny() -> Self {
        Self {
            prepare_queue_depth: 4,
            ring_entries: 8,
            ring_bytes: 16 << 10,
            ring_stretch: 4,
            peer_behind_ticks: ticks_from_secs(2),
            offer_wait_ticks: ticks_from_millis(200),
            offer_rest_ticks: ticks_from_secs(2),
            dedup_clients_max: 8,
            consumer_offsets_max: 4,
            wal_bytes_max: 64 << 10,
            message_bytes_max: 16 << 10,
            transfer_artifact_bytes_max: 1 << 20,
            transfer_hash_bytes: 16 << 10,
            transfer_chunk_bytes: 512,
            transfer_block_bytes: 512,
            transfer_hash_reads: 1,
            transfer_hash_ahead: false,
            repair_chunk_max: 4,
            repair_retry_ticks: ticks_from_millis(200) as u32,
            repair_gap_debounce_ticks: ticks_from_millis(100) as u32,
            read_chunk_bytes: 1 << 10,
            poll_bytes_max: 16 << 10,
            unflushed_bytes_max: 64 << 10,
            resident_bytes_max: 64 << 10,
            poll_ticks_max: ticks_from_secs(2),
            flush_delay_ticks: ticks_from_millis(40),
            flush_bytes_max: 8 << 10,
            flush_batches_max: 8,
            park_frames: 4,
            park_bytes_group: 16 << 10,
            park_bytes: 32 << 10,
            reconcile_ticks: ticks_from_millis(100),
            retention_ticks: ticks_from_millis(500),
            retention_segments_max: 2,
            disk_retry_ticks_max: ticks_from_millis(80),
            ..Self::default()
        }
    }
}

/// Where an op must be stored before the client gets its reply (chapter 06 section 7.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DurabilityPolicy {
    /// In the memory of a quorum.
    #[default]
    Replicated,
    /// On the stable storage of a quorum.
    Persisted,
}

/// The options of a topic that apply to its partitions. Its two durability policies change only by
/// a [conversion](crate::Log::converts).
///
/// Begin a new log from [`Self::persisted`]. [`Self::default`] has the protocol's values for
/// options that were never set, and so acknowledges from memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOptions {
    /// The durability of messages.
    pub durability: DurabilityPolicy,
    /// The durability of consumer offsets.
    pub consumer_offset_durability: DurabilityPolicy,
    /// Unflushed messages that force a flush. "Save" in this name and the next means flush.
    pub messages_required_to_save: u32,
    /// Unflushed bytes that force a flush.
    pub size_of_messages_required_to_save: u64,
    /// Bytes at which a segment is sealed.
    pub segment_size: u64,
    /// Age in microseconds after which retention may delete messages; `u64::MAX` or 0 for never.
    pub message_expiry: u64,
    /// Size of the topic in bytes above which retention deletes old segments; `u64::MAX` or 0 for
    /// no limit.
    pub max_topic_size: u64,
    /// Partitions that share `max_topic_size`.
    pub partitions_count: u32,
}

impl Default for TopicOptions {
    fn default() -> Self {
        Self {
            durability: DurabilityPolicy::Replicated,
            consumer_offset_durability: DurabilityPolicy::Replicated,
            messages_required_to_save: 1024,
            size_of_messages_required_to_save: 1 << 20,
            segment_size: 1 << 30,
            message_expiry: u64::MAX,
            max_topic_size: u64::MAX,
            partitions_count: 1,
        }
    }
}

impl TopicOptions {
    /// Returns the options with which no crash loses an acknowledged message or consumer offset.
    /// The server gives them to a new topic.
    pub fn persisted() -> Self {
        Self {
            durability: DurabilityPolicy::Persisted,
            ..Self::default()
        }
    }

    /// Whether either policy is `Persisted`, so that ops need the prepare log (chapter 06 section
    /// 3.3).
    pub fn needs_prepare_log(&self) -> bool {
        let persisted = DurabilityPolicy::Persisted;
        self.durability == persisted || self.consumer_offset_durability == persisted
    }
}
