//! The files of one link of the ceiling's chain, synced as often as those of a node.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

/// The default of `partition.sync_delay`. A node begins a sync after half of it.
const SYNC_DELAY: Duration = Duration::from_secs(5);
/// Where a batch has the offset of its first message.
const BASE_OFFSET: std::ops::Range<usize> = 8..16;

/// What the topics of a load demand.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Rules {
    pub(crate) is_persisted: bool,
    /// The bytes of a segment, and how many full ones retention leaves.
    pub(crate) retention: Option<(u64, usize)>,
}

/// What the stores of a process share.
pub(crate) struct Disk {
    folder: PathBuf,
    rules: Rules,
    files: Mutex<Vec<Weak<File>>>,
    /// All that was written before this moment is synced.
    synced: Mutex<Instant>,
    has_synced: Condvar,
}

impl Disk {
    pub(crate) fn start(folder: PathBuf, rules: Rules) -> Arc<Self> {
        let disk = Arc::new(Self {
            folder,
            rules,
            files: Mutex::default(),
            synced: Mutex::new(Instant::now()),
            has_synced: Condvar::new(),
        });
        let syncer = Arc::clone(&disk);
        thread::spawn(move || syncer.keep_syncing());
        disk
    }

    fn keep_syncing(&self) {
        loop {
            let age = self.synced.lock().elapsed();
            thread::sleep((SYNC_DELAY / 2).saturating_sub(age));
            let start = Instant::now();
            let files: Vec<_> = self.files.lock().iter().flat_map(Weak::upgrade).collect();
            for file in files {
                file.sync_data().expect("a sync");
            }
            *self.synced.lock() = start;
            self.has_synced.notify_all();
        }
    }

    fn wait_while_late(&self) {
        let is_late = |synced: &mut Instant| synced.elapsed() > SYNC_DELAY;
        self.has_synced.wait_while(&mut self.synced.lock(), is_late);
    }

    /// It has no name, so it goes with the process.
    fn new_file(&self) -> io::Result<Arc<File>> {
        let file = Arc::new(tempfile::tempfile_in(&self.folder)?);
        self.files.lock().push(Arc::downgrade(&file));
        Ok(file)
    }
}

/// The batches of one client, which are all alike.
pub(crate) struct Store {
    disk: Arc<Disk>,
    segments: VecDeque<Arc<File>>,
    /// Bytes of the last segment.
    length: u64,
    next_offset: u64,
    batch_bytes: usize,
    batch_messages: u64,
}

impl Store {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Self {
            disk,
            segments: VecDeque::new(),
            length: 0,
            next_offset: 0,
            batch_bytes: 0,
            batch_messages: 0,
        }
    }

    pub(crate) fn append(&mut self, batch: &mut [u8], messages: u32) -> io::Result<()> {
        let rules = self.disk.rules;
        if let Some((_, kept)) = rules.retention.filter(|(bytes, _)| self.length >= *bytes) {
            // A full segment is durable before the next one has anything.
            self.segments[self.segments.len() - 1].sync_data()?;
            self.segments
                .drain(..self.segments.len().saturating_sub(kept));
            self.length = 0;
        }
        if self.length == 0 {
            self.segments.push_back(self.disk.new_file()?);
        }
        batch[BASE_OFFSET].copy_from_slice(&self.next_offset.to_le_bytes());
        let mut file = &*self.segments[self.segments.len() - 1];
        file.write_all(batch)?;
        self.length += batch.len() as u64;
        self.batch_bytes = batch.len();
        self.batch_messages = messages.into();
        self.next_offset += self.batch_messages;
        if rules.is_persisted {
            return file.sync_data();
        }
        self.disk.wait_while_late();
        Ok(())
    }

    /// The batch at `offset`, of a store without retention.
    pub(crate) fn read(&self, offset: u64, batch: &mut Vec<u8>) -> io::Result<()> {
        batch.resize(self.batch_bytes, 0);
        let position = offset / self.batch_messages * self.batch_bytes as u64;
        self.segments[0].read_exact_at(batch, position)
    }

    pub(crate) fn last_offset(&self) -> u64 {
        self.next_offset - 1
    }
}
