//! What the threads of a copy share: its settings, and what it has done so far.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use parking_lot::Mutex;

use super::checkpoint::Salt;
use super::copied_record::CopiedRecord;
use super::page::Batch;
use super::records::Records;
use super::source::Partition;
use crate::tools::commands::produce::stop::Stop;
use crate::tools::progress::Progress;

/// The bytes of all pages that are being read at the same time. Each worker also has two batches of
/// its page's size, so the messages in memory take about three times as much.
const PAGES_BYTES: usize = 16 << 20;
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The results of a run.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) messages: AtomicU64,
    pub(super) payload_bytes: AtomicU64,
    /// The offsets that `--accept-missing` has passed over.
    pub(super) missing: AtomicU64,
    /// How often a consumer or a group was moved in a partition.
    pub(super) positions: AtomicU64,
    /// Whether the source has an offset of this copy.
    pub(super) has_pinned: AtomicBool,
    pub(super) has_failed_to_pin: AtomicBool,
}

pub(super) struct Context<'a> {
    /// The name of the checkpoint group at the target.
    pub(super) group: String,
    /// The consumer whose offsets at the source make retention wait; 0 until the target exists.
    pub(super) consumer: u32,
    /// Whether the target has the checkpoint group.
    pub(super) has_begun: bool,
    /// See [`Records::first_added_partition`].
    pub(super) first_added_partition: Option<u32>,
    /// The incarnation of the source's partition 0.
    pub(super) first_incarnation: u64,
    pub(super) follows: bool,
    pub(super) accepts_missing: bool,
    pub(super) source_reports_purges: bool,
    /// The size of the largest batch that the target takes.
    pub(super) request_capacity: usize,
    /// The number of workers in the present round.
    pub(super) busy_workers: AtomicUsize,
    pub(super) tally: &'a Tally,
    pub(super) copied: CopiedRecord,
    /// `None` once the copy has caught up.
    pub(super) progress: Mutex<Option<Progress>>,
    pub(super) stop: &'a Stop,
    /// A worker has failed, so the others end too.
    pub(super) has_failed: AtomicBool,
}

impl Context<'_> {
    pub(super) fn is_halted(&self) -> bool {
        self.has_failed.load(Relaxed) || self.stop.has_come()
    }

    pub(super) fn learn(&mut self, records: &Records) {
        self.has_begun = records.has_begun();
        self.first_added_partition = records.first_added_partition();
    }

    pub(super) fn salt(&self, source: Partition) -> Salt {
        Salt::new(source.incarnation, self.first_incarnation)
    }

    pub(super) fn page_bytes(&self) -> usize {
        PAGE_BYTES_MAX.min(PAGES_BYTES / self.busy_workers.load(Relaxed).max(1))
    }

    /// A batch leaves room for encryption, so a page of small messages needs more than its size.
    pub(super) fn batch_bytes(&self) -> usize {
        self.request_capacity.min(self.page_bytes() * 5 / 4)
    }

    pub(super) fn record_sent(&self, batch: &Batch) {
        self.tally.messages.fetch_add(batch.count.into(), Relaxed);
        self.tally
            .payload_bytes
            .fetch_add(batch.payload_bytes, Relaxed);
        if let Some(progress) = &*self.progress.lock() {
            progress.add(batch.count.into());
        }
    }
}
