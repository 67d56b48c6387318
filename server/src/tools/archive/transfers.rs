//! Uploads and downloads chunks in parallel, in bounded memory, to hide the store's latency.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use biplane_wire::GroupId;
use crossbeam::channel::{self, Sender};
use parking_lot::Mutex;

use super::Archive;
use super::chunk::{Chunk, ChunkBuilder, Download};
use crate::tools::store::{Store, StoreError, TRANSFERS};

/// The most plain bytes of chunks that are read ahead. A single chunk may be larger.
const AHEAD_BYTES_MAX: u64 = 64 << 20;

/// Writes chunks in the background.
pub(in crate::tools) struct Uploads<'a> {
    queue: Sender<(String, Vec<u8>)>,
    failure: &'a Mutex<Option<StoreError>>,
    /// The allocator returns freed memory late, so buffers that are used again keep the peak low.
    spare: &'a Mutex<Vec<Vec<u8>>>,
}

impl Uploads<'_> {
    /// Runs `work`, and returns when all chunks that it has added are durable.
    pub(in crate::tools) fn during<T>(
        archive: &Archive,
        work: impl FnOnce(&Uploads<'_>) -> T,
    ) -> Result<T, StoreError> {
        let failure = Mutex::new(None);
        let spare = Mutex::new(Vec::new());
        let (queue, waiting) = channel::bounded::<(String, Vec<u8>)>(0);
        let upload = || {
            for (name, bytes) in &waiting {
                let is_wanted = failure.lock().is_none();
                if is_wanted && let Err(error) = archive.store.write(&name, &bytes) {
                    failure.lock().get_or_insert(error);
                }
                spare.lock().push(bytes);
            }
        };
        let outcome = thread::scope(|scope| {
            (0..TRANSFERS).for_each(|_| drop(scope.spawn(upload)));
            work(&Uploads {
                queue,
                failure: &failure,
                spare: &spare,
            })
        });
        failure.into_inner().map_or(Ok(outcome), Err)
    }

    /// An empty chunk that begins at this offset.
    pub(in crate::tools) fn builder(&self, first: u64) -> ChunkBuilder {
        let buffer = self.spare.lock().pop();
        ChunkBuilder::new(first, buffer.unwrap_or_default())
    }

    /// Queues a plain chunk for upload, and returns it as it will be stored. Blocks until a thread
    /// is free to write it.
    pub(in crate::tools) fn add(
        &self,
        group: GroupId,
        (mut chunk, mut bytes): (Chunk, Vec<u8>),
        compress: bool,
    ) -> Result<Chunk, StoreError> {
        if compress {
            let failed =
                |error| StoreError::Request(chunk.file(group), format!("cannot compress: {error}"));
            chunk = chunk.compress(&mut bytes).map_err(failed)?;
        }
        let sent = self.queue.send((chunk.file(group), bytes));
        sent.expect("the receiver outlives the work");
        Ok(chunk)
    }

    /// Whether an upload has failed, so that the caller can stop early.
    pub(in crate::tools) fn have_failed(&self) -> bool {
        self.failure.lock().is_some()
    }
}

/// Reads and expands chunks before they are asked for.
pub(in crate::tools) struct Downloads {
    store: Arc<dyn Store>,
    planned: VecDeque<(GroupId, Chunk)>,
    begun: VecDeque<((GroupId, Chunk), JoinHandle<Download>)>,
}

impl Downloads {
    /// `planned` has the chunks in the order in which they will be taken.
    pub(in crate::tools) fn new(archive: &Archive, planned: VecDeque<(GroupId, Chunk)>) -> Self {
        Self {
            store: Arc::clone(&archive.store),
            planned,
            begun: VecDeque::new(),
        }
    }

    /// The plain bytes of a chunk. Chunks that were planned before it are given up.
    pub(in crate::tools) fn take(&mut self, group: GroupId, chunk: &Chunk) -> Download {
        loop {
            self.begin_more();
            let Some((next, download)) = self.begun.pop_front() else {
                return chunk.download(&*self.store, group);
            };
            let content = download.join().expect("no panic");
            if next == (group, *chunk) {
                return content;
            }
        }
    }

    fn begin_more(&mut self) {
        while let Some(&(group, chunk)) = self.planned.front() {
            let ahead_sizes = self.begun.iter().map(|((_, begun), _)| begun.bytes);
            let fits = ahead_sizes.fold(chunk.bytes, u64::saturating_add) <= AHEAD_BYTES_MAX;
            if !self.begun.is_empty() && (!fits || self.begun.len() == TRANSFERS) {
                return;
            }
            let store = Arc::clone(&self.store);
            let download = thread::spawn(move || chunk.download(&*store, group));
            self.begun.push_back(((group, chunk), download));
            self.planned.pop_front();
        }
    }
}
