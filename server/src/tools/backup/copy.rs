//! Copies the messages of partitions from their primaries, around the chunks that are there.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_partition_plane::batch::{self, BatchHeader};
use biplane_wire::GroupId;
use parking_lot::Mutex;

use super::client::Client;
use super::primaries::{Primary, Retry};
use super::{BackupArgs, BackupError, Earlier};
use crate::core::export::{Incarnation, READ_BYTES_MAX, ReadQuery};
use crate::tools::archive::chunk::{Chunk, ChunkBuilder, Flaw};
use crate::tools::archive::transfers::Uploads;
use crate::tools::archive::{self, Archive, Part};
use crate::tools::progress::Progress;
use crate::tools::store::StoreError;
use crate::tools::words;

/// Partitions that are copied at once.
const WORKERS: usize = 4;

pub(super) struct Copier<'a> {
    client: &'a Client,
    archive: &'a Archive,
    earlier: &'a Earlier,
    args: &'a BackupArgs,
    /// The chunks that the run has found in the store, by folder.
    stored: BTreeMap<String, HashSet<Chunk>>,
    copied_bytes: AtomicU64,
    has_failed: AtomicBool,
}

/// Why an attempt at a partition ended early.
enum Interruption {
    /// Another attempt may succeed.
    Cluster(String),
    Store(StoreError),
    /// The primary lacks messages of the earlier run that no purge or retention has removed.
    Diverged,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        client: &'a Client,
        archive: &'a Archive,
        earlier: &'a Earlier,
        args: &'a BackupArgs,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            stored: archive.chunks()?,
            client,
            archive,
            earlier,
            args,
            copied_bytes: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    pub(super) fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }

    /// Copies these partitions of `snapshot`, but for those that are deleted or purged meanwhile.
    pub(super) fn copy(
        &self,
        snapshot: &Snapshot,
        wanted: &[Incarnation],
    ) -> Result<BTreeMap<Incarnation, Part>, BackupError> {
        // Consumer offsets come from the first survey, the ends of partitions from the second.
        let client = self.client;
        let first = client.primaries(snapshot, wanted)?;
        let second = client.primaries(snapshot, &first.keys().copied().collect::<Vec<_>>())?;
        let total = second.values().map(|it| it.lead.end - it.lead.first).sum();
        let progress = Progress::start("Backing up", total, words::messages);
        let (queue, parts) = (Mutex::new(second.into_iter()), Mutex::new(BTreeMap::new()));
        let failure = Mutex::new(None);
        let next =
            |uploads: &Uploads<'_>| queue.lock().next().filter(|_| !self.has_failed(uploads));
        let work = |uploads: &Uploads<'_>| {
            while let Some((partition, primary)) = next(uploads) {
                match Job::new(self, uploads, partition, primary, &progress).run(snapshot) {
                    Ok(None) => {}
                    Ok(Some(part)) => {
                        let offsets = first[&partition].lead.offsets.clone();
                        parts.lock().insert(partition, Part { offsets, ..part });
                    }
                    Err(error) => {
                        failure.lock().get_or_insert(error);
                        self.has_failed.store(true, Ordering::Relaxed);
                    }
                }
            }
        };
        Uploads::during(self.archive, |uploads| {
            thread::scope(|scope| (0..WORKERS).for_each(|_| drop(scope.spawn(|| work(uploads)))));
        })?;
        if let Some(error) = failure.into_inner() {
            return Err(error);
        }
        progress.finish();
        Ok(parts.into_inner())
    }

    fn has_failed(&self, uploads: &Uploads<'_>) -> bool {
        self.has_failed.load(Ordering::Relaxed) || uploads.have_failed()
    }
}

/// The copy of one partition.
struct Job<'a> {
    copier: &'a Copier<'a>,
    uploads: &'a Uploads<'a>,
    progress: &'a Progress,
    partition: Incarnation,
    primary: Primary,
    /// The chunks that are in the store or on their way, and not known to be damaged.
    stored: HashSet<Chunk>,
    /// The offset up to which the partition is copied.
    goal: u64,
    /// The highest offset that any attempt has reached.
    reached: u64,
    /// Chunks whose content need not be read again.
    intact: HashSet<Chunk>,
}

impl<'a> Job<'a> {
    fn new(
        copier: &'a Copier<'a>,
        uploads: &'a Uploads<'a>,
        partition: Incarnation,
        primary: Primary,
        progress: &'a Progress,
    ) -> Self {
        let folder = archive::folder_name(GroupId(partition.group));
        Self {
            copier,
            uploads,
            progress,
            partition,
            stored: copier.stored.get(&folder).cloned().unwrap_or_default(),
            goal: primary.lead.end,
            reached: primary.lead.first,
            primary,
            intact: HashSet::new(),
        }
    }

    /// `None` when the partition is gone, or another job has failed.
    fn run(mut self, snapshot: &Snapshot) -> Result<Option<Part>, BackupError> {
        let name = words::partition(&snapshot.state, GroupId(self.partition.group));
        let mut retry = Retry::new(self.copier.args.timeout);
        loop {
            let before = self.reached;
            let trouble = match self.attempt() {
                Ok(part) => return Ok(Some(part)),
                Err(Interruption::Store(error)) => return Err(error.into()),
                Err(Interruption::Diverged) => {
                    let why = format!("it has messages of {name} that the cluster has lost");
                    return Err(BackupError::OtherHistory(why));
                }
                Err(Interruption::Cluster(_)) if self.has_failed() => return Ok(None),
                Err(Interruption::Cluster(trouble)) => trouble,
            };
            if self.reached > before {
                retry.progressed();
            }
            retry.wait(|| format!("{name}: {trouble}"))?;
            // After a failover, or when retention has removed what was to be read next.
            let client = self.copier.client;
            match client.primaries(snapshot, &[self.partition])?.pop_first() {
                Some((_, primary)) => self.primary = primary,
                None => return Ok(None),
            }
        }
    }

    /// Covers the partition with chunks that are there and with new ones, all in one view.
    fn attempt(&mut self) -> Result<Part, Interruption> {
        if !self.continues_earlier()? {
            return Err(Interruption::Diverged);
        }
        let (first, goal) = (
            self.primary.lead.first,
            self.goal.min(self.primary.lead.end),
        );
        let (mut chunks, mut at) = (Vec::new(), first);
        let mut stock = if at < goal { self.stock()? } else { Vec::new() };
        let skips = self.primary.lead.skips.clone();
        // A damaged chunk is copied again with the same end. That gives it the same name, which
        // mends the earlier generations too.
        let mut damaged_ends = Vec::new();
        while at < goal {
            if let Some(skip) = skips.iter().find(|it| it.contains(&at)) {
                at = skip.end;
                continue;
            }
            // Retention ends at a batch, and seldom where a chunk does.
            let begins_here = |it: &Chunk| it.first == at || it.first < at && chunks.is_empty();
            stock.retain(|it| it.end > at && (it.first > at || begins_here(it)));
            let longest = (0..stock.len()).filter(|index| stock[*index].first <= at);
            let chunk = match longest.max_by_key(|index| stock[*index].end) {
                Some(index) => match stock.swap_remove(index) {
                    chunk if self.is_intact(&chunk)? => chunk,
                    chunk => {
                        damaged_ends.push(chunk.end);
                        continue;
                    }
                },
                None => {
                    let starts = stock.iter().map(|it| it.first);
                    let starts = starts.chain(skips.iter().map(|it| it.start));
                    let starts = starts.chain(damaged_ends.iter().copied());
                    self.fetch(at, starts.filter(|it| *it > at).fold(goal, u64::min))?
                }
            };
            at = chunk.end;
            self.reach(at);
            chunks.push(chunk);
        }
        Ok(Part {
            first,
            end: at,
            chunks,
            ..Part::default()
        })
    }

    /// Finds a cluster that went back without `biplane restore`, as by snapshots of its volumes.
    fn continues_earlier(&self) -> Result<bool, Interruption> {
        let (earlier, lead) = (self.copier.earlier, &self.primary.lead);
        let part = earlier.parts.get(&self.partition.group);
        let part = part.filter(|_| earlier.continued.contains(&self.partition));
        let Some(last) = part.and_then(|it| it.chunks.last()) else {
            return Ok(true);
        };
        Ok(last.end <= lead.first || self.may_be_on_primary(last) && self.is_on_primary(last)?)
    }

    fn may_be_on_primary(&self, chunk: &Chunk) -> bool {
        let (lead, last) = (&self.primary.lead, chunk.last_batch.0);
        chunk.end <= lead.end && !lead.skips.iter().any(|it| it.contains(&last))
    }

    /// The chunks in the store whose batches the primary has too.
    fn stock(&self) -> Result<Vec<Chunk>, Interruption> {
        let lead = &self.primary.lead;
        let is_useful = |it: &&Chunk| lead.first < it.end && self.may_be_on_primary(it);
        // The chunks of one manifest are of one history, so the newest match vouches for the rest.
        let earlier = self.copier.earlier.parts.get(&self.partition.group);
        let listed = earlier.map_or(&[][..], |part| &part.chunks);
        let mut stock: Vec<Chunk> = listed.iter().filter(is_useful).copied().collect();
        while let Some(last) = stock.last()
            && !self.is_on_primary(last)?
        {
            stock.pop();
        }
        for chunk in self.stored.iter().filter(is_useful) {
            let at = listed.binary_search_by_key(&chunk.first, |it| it.first);
            if !at.is_ok_and(|at| listed[at] == *chunk) && self.is_on_primary(chunk)? {
                stock.push(*chunk);
            }
        }
        Ok(stock)
    }

    fn is_on_primary(&self, chunk: &Chunk) -> Result<bool, Interruption> {
        let header = BatchHeader::read(&self.read(chunk.last_batch.0, 1)?);
        let header = header.ok_or_else(|| unreadable(chunk.last_batch.0))?;
        Ok((header.base_offset, header.checksum) == chunk.last_batch)
    }

    fn is_intact(&mut self, chunk: &Chunk) -> Result<bool, Interruption> {
        if self.stored.contains(chunk) && (self.copier.args.quick || self.intact.contains(chunk)) {
            return Ok(true);
        }
        self.check_wanted()?;
        let archive = self.copier.archive;
        let group = GroupId(self.partition.group);
        match archive.check(group, chunk) {
            Ok(()) => {
                self.intact.insert(*chunk);
                Ok(true)
            }
            Err(Flaw::Unread(error)) => Err(Interruption::Store(error)),
            Err(Flaw::Damaged(why)) => {
                self.stored.remove(chunk);
                self.progress.clear();
                let file = archive.location().show(&chunk.file(group));
                words::complain(format_args!("{file}: {why}; copying it again"));
                Ok(false)
            }
        }
    }

    /// Copies one chunk of the batches from `from` on that begin below `until`. What arrived before
    /// an interruption is kept for the next attempt.
    fn fetch(&mut self, from: u64, until: u64) -> Result<Chunk, Interruption> {
        let mut builder = self.uploads.builder(from);
        let mut outcome = Ok(());
        while outcome.is_ok() && builder.end() < until && builder.room() > 0 {
            outcome = self.fetch_page(&mut builder, until);
            self.reach(builder.end());
        }
        let Some((chunk, content)) = builder.finish() else {
            return outcome.and(Err(unreadable(from)));
        };
        (self.uploads).add(GroupId(self.partition.group), &chunk, content);
        self.stored.insert(chunk);
        self.intact.insert(chunk);
        outcome.map(|()| chunk)
    }

    fn fetch_page(&self, builder: &mut ChunkBuilder, until: u64) -> Result<(), Interruption> {
        let page = self.read(builder.end(), READ_BYTES_MAX.min(builder.room()))?;
        let mut rest = page.as_slice();
        loop {
            let at = builder.end();
            let header = batch::verify_first(rest).ok();
            let header = header.filter(|it| it.base_offset == at);
            let header = header.ok_or_else(|| unreadable(at))?;
            let bytes;
            (bytes, rest) = rest.split_at(header.length as usize);
            builder.append(&header, bytes);
            (self.copier.copied_bytes).fetch_add(header.length, Ordering::Relaxed);
            if rest.is_empty() || builder.end() >= until || builder.room() == 0 {
                return Ok(());
            }
        }
    }

    fn has_failed(&self) -> bool {
        self.copier.has_failed(self.uploads)
    }

    fn check_wanted(&self) -> Result<(), Interruption> {
        match self.has_failed() {
            true => Err(Interruption::Cluster("the run has failed".to_owned())),
            false => Ok(()),
        }
    }

    fn read(&self, from: u64, bytes: usize) -> Result<Vec<u8>, Interruption> {
        self.check_wanted()?;
        let query = ReadQuery {
            partition: self.partition,
            view: self.primary.lead.view,
            from,
            bytes,
        };
        let page = self.copier.client.batches(self.primary.node, &query);
        page.map_err(|failure| Interruption::Cluster(format!("at offset {from}, {failure}")))
    }

    fn reach(&mut self, offset: u64) {
        self.progress.add(offset.saturating_sub(self.reached));
        self.reached = self.reached.max(offset);
    }
}

fn unreadable(offset: u64) -> Interruption {
    Interruption::Cluster(format!(
        "its primary has no intact batch at offset {offset}"
    ))
}
