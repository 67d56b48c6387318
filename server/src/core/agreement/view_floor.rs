//! The highest view that any partition has reached, kept across restarts.
//!
//! A partition whose id is used again starts far above it, which tells its frames from those of its
//! predecessor. Reports carry the view too, so a node that has lost the file learns it again.

use biplane_journal::{DiskOp, DiskPath, DiskRequest, DiskView, QueueId, read_file};
use biplane_wire::{View, xxh3};

pub(super) const QUEUE: QueueId = QueueId(1 << 60 | 2);
const FILE: &str = "partitions.view";
const FILE_BYTES: u64 = 12;
/// Views by which the file may lag, so that most elections cost no write. New partitions start 64
/// views above it.
const SLACK: u32 = 8;
/// Ticks until a write that failed is repeated.
const RETRY_TICKS: u64 = 100;

#[derive(Debug)]
pub(in crate::core) struct ViewFloor {
    stored: View,
    writing: Option<View>,
    retry_at: u64,
}

fn path() -> DiskPath {
    DiskPath::new(FILE).expect("letters and a dot")
}

fn decode(bytes: &[u8]) -> Option<View> {
    let (view, checksum) = bytes.split_first_chunk::<4>()?;
    (checksum == xxh3(view).to_le_bytes()).then(|| View(u32::from_le_bytes(*view)))
}

impl ViewFloor {
    pub(in crate::core) fn read(disk: &dyn DiskView) -> Self {
        let bytes = read_file(disk, &path(), FILE_BYTES).ok().flatten();
        Self {
            stored: bytes
                .and_then(|bytes| decode(bytes.as_bytes()))
                .unwrap_or_default(),
            writing: None,
            retry_at: 0,
        }
    }

    pub(in crate::core) fn stored(&self) -> View {
        self.stored
    }

    /// The write that is due when partitions have come to `reached`.
    pub(super) fn raise(&mut self, reached: View, now: u64) -> Option<DiskRequest> {
        if self.writing.is_some()
            || biplane_vsr::mutated!(IncarnationByView)
            || now < self.retry_at
            || reached.0.saturating_sub(self.stored.0) <= SLACK
        {
            return None;
        }
        self.writing = Some(reached);
        let view = reached.0.to_le_bytes();
        let bytes = [&view[..], &xxh3(&view).to_le_bytes()].concat();
        Some(DiskRequest {
            queue: QUEUE,
            token: 0,
            op: DiskOp::Replace {
                path: path(),
                data: vec![bytes.into()],
            },
        })
    }

    pub(super) fn note_written(&mut self, is_durable: bool, now: u64) {
        match self.writing.take() {
            Some(view) if is_durable => self.stored = view,
            _ => self.retry_at = now + RETRY_TICKS,
        }
    }
}
