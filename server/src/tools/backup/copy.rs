//! Copies the messages of partitions from their primaries, and reuses the chunks that the store
//! already has.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_partition_plane::batch;
use biplane_wire::GroupId;
use parking_lot::Mutex;

use super::checks::{Checks, Share};
use super::client::{Client, Failure};
use super::freeze_watch::FreezeWatch;
use super::history::Earlier;
use super::merge::{self, Outcome};
use super::primaries::{Primary, Retry};
use super::run::Plan;
use super::{BackupError, durable, stop};
use crate::core::export::{Incarnation, READ_BYTES_MAX, ReadQuery};
use crate::tools::archive::chunk::{Chunk, ChunkBuilder, Flaw};
use crate::tools::archive::transfers::Uploads;
use crate::tools::archive::{self, Archive, Part};
use crate::tools::progress::Progress;
use crate::tools::store::StoreError;
use crate::tools::words;

/// Partitions that are copied at once.
const WORKERS: usize = 4;
/// How often a partition's copy restarts because retention has overtaken it. After that, the run
/// accepts fewer messages.
const RESTARTS_MAX: u32 = 3;

/// How much a run verifies, and how much it assumes from the previous run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// The run lists the store, and compares every partition with its last chunk.
    Thorough,
    /// The run follows a complete run of this process. It assumes that the store has the files of
    /// the manifest, and that a partition that has not grown has the same messages.
    Light,
    /// Like `Thorough`, after the store was full: the run writes only what the generation needs.
    SpaceSaving,
}

pub(super) struct Copier<'a> {
    client: &'a Client,
    archive: &'a Archive,
    earlier: &'a Earlier,
    plan: &'a Plan,
    /// Whether new chunks are compressed.
    pub(super) compresses: bool,
    /// The cluster is frozen: applications wait for this run, and no later run would correct a
    /// mistake.
    is_frozen: bool,
    watch: &'a FreezeWatch<'a>,
    /// The chunks that the run has found in the store, by folder.
    stored: BTreeMap<String, HashSet<Chunk>>,
    share: Share,
    copied_bytes: AtomicU64,
    has_failed: AtomicBool,
}

/// Why an attempt at a partition ended early.
enum Interruption {
    /// Another attempt may succeed.
    Cluster(String),
    Store(StoreError),
    /// The primary lacks the last messages of the earlier run, which end at this offset.
    Lacks(u64),
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        client: &'a Client,
        archive: &'a Archive,
        earlier: &'a Earlier,
        plan: &'a Plan,
        share: Share,
        is_frozen: bool,
        watch: &'a FreezeWatch<'a>,
    ) -> Result<Self, BackupError> {
        let named = earlier.parts.iter().map(|(group, part)| {
            let chunks = part.chunks.iter().copied().collect();
            (archive::folder_name(GroupId(*group)), chunks)
        });
        // During a freeze the store is not listed, or the applications' downtime would grow with
        // the backup.
        let is_hurried = is_frozen && earlier.snapshot.is_some() && plan.checks != Checks::All;
        Ok(Self {
            stored: match (plan.effort, is_hurried) {
                (Effort::Light, _) | (Effort::Thorough, true) => named.collect(),
                (Effort::SpaceSaving, _) | (Effort::Thorough, false) => archive.chunks()?,
            },
            compresses: plan.compresses(archive)?,
            share,
            client,
            archive,
            earlier,
            plan,
            is_frozen,
            watch,
            copied_bytes: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    pub(super) fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }

    /// Copies these partitions of `snapshot`, except those that are deleted or purged meanwhile.
    pub(super) fn copy(
        &self,
        snapshot: &Snapshot,
        wanted: &[Incarnation],
    ) -> Result<BTreeMap<Incarnation, Part>, BackupError> {
        // Consumer offsets come from the first survey, the ends of partitions from the second.
        let client = self.client;
        let first = client.primaries(snapshot, wanted)?;
        let mut second = client.primaries(snapshot, &first.keys().copied().collect::<Vec<_>>())?;
        let changed = second
            .iter()
            .filter(|(partition, primary)| self.earlier.differs(partition, &primary.lead))
            .map(|(partition, _)| *partition)
            .collect();
        durable::wait_until_synced(client, snapshot, &mut second, changed)?;
        let leads = second.values().map(|primary| &primary.lead);
        let total = leads.map(|lead| lead.count(lead.first..lead.end)).sum();
        let progress = (self.plan.start_progress)("Backing up", total, words::messages);
        let queue = Mutex::new(second.into_iter());
        let parts = Mutex::new(BTreeMap::new());
        let failure = Mutex::new(None);
        let next =
            |uploads: &Uploads<'_>| queue.lock().next().filter(|_| !self.has_failed(uploads));
        let work = |uploads: &Uploads<'_>| {
            while let Some((partition, primary)) = next(uploads) {
                match Job::new(self, uploads, partition, primary, &progress).run(snapshot) {
                    Ok(None) => {}
                    Ok(Some(mut part)) => {
                        let lead = &first[&partition].lead;
                        part.offsets = lead.offsets.clone();
                        part.view = lead.view;
                        parts.lock().insert(partition, part);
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
        stop::check()?;
        if let Some(error) = failure.into_inner() {
            return Err(error);
        }
        progress.finish();
        Ok(parts.into_inner())
    }

    fn has_failed(&self, uploads: &Uploads<'_>) -> bool {
        self.has_failed.load(Ordering::Relaxed) || uploads.have_failed() || stop::check().is_err()
    }
}

/// The copy of one partition.
struct Job<'a> {
    copier: &'a Copier<'a>,
    uploads: &'a Uploads<'a>,
    progress: &'a Progress,
    partition: Incarnation,
    primary: Primary,
    /// The chunks of the earlier run, in order.
    listed: &'a [Chunk],
    /// The chunks that are in the store or on their way, and not known to be damaged.
    stored: HashSet<Chunk>,
    /// The offset up to which the partition is copied.
    goal: u64,
    /// The highest offset that any attempt has reached.
    reached: u64,
    /// Chunks whose content need not be read in this run.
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
        let earlier = copier.earlier.parts.get(&partition.group);
        let listed = earlier.map_or(&[][..], |part| &part.chunks);
        let not_due = listed.iter().filter(|chunk| !copier.share.includes(chunk));
        Self {
            copier,
            uploads,
            progress,
            partition,
            stored: copier.stored.get(&folder).cloned().unwrap_or_default(),
            goal: primary.lead.end,
            reached: primary.lead.first,
            primary,
            listed,
            intact: not_due.copied().collect(),
        }
    }

    /// `None` when the partition is gone, or another job has failed.
    fn run(mut self, snapshot: &Snapshot) -> Result<Option<Part>, BackupError> {
        let name = words::partition(&snapshot.state, GroupId(self.partition.group));
        let mut retry = Retry::new(self.copier.client.timeout);
        let at_start = self.primary.lead.first..self.goal;
        let mut restarts = 0;
        let part = loop {
            let before = self.reached;
            let mut part = Part::default();
            let interruption = match self.attempt(&mut part) {
                Ok(()) => break part,
                Err(interruption) => interruption,
            };
            if self.reached > before {
                retry.progressed();
            }
            let lacking = match interruption {
                Interruption::Store(error) => return Err(error.into()),
                Interruption::Lacks(end) => Some(end),
                Interruption::Cluster(_) if self.has_failed() => return Ok(None),
                Interruption::Cluster(trouble) => {
                    retry.wait(|| format!("{name}: {trouble}"))?;
                    None
                }
            };
            // Only a survey after the read tells a failover, retention and a loss apart.
            let client = self.copier.client;
            let mut found = client.primaries(snapshot, &[self.partition])?;
            if found.values().any(|now| now.lead.first > part.first) {
                // The goal is about to move to the new end, which must be synced first.
                durable::wait_until_synced(client, snapshot, &mut found, vec![self.partition])?;
            }
            match found.pop_first() {
                Some((_, primary)) => self.primary = primary,
                None => return Ok(None),
            }
            let lead = &self.primary.lead;
            if lacking.is_some_and(|end| !self.primary.has_expired_below(end)) {
                let why = format!("it has messages of {name} that the cluster has lost");
                return Err(BackupError::OtherHistory(why));
            }
            if lead.first > part.first {
                let suffices = part.end >= at_start.end && !part.chunks.is_empty();
                if suffices && restarts >= RESTARTS_MAX {
                    self.warn(format!("{name} is written faster than it can be copied"));
                    break part;
                }
                // Little or nothing may be left below the old goal.
                self.goal = lead.end;
                restarts += 1;
            }
        };
        if part.first > at_start.start {
            let removed = words::offsets(&(at_start.start..part.first));
            let message_count = words::messages(part.messages());
            self.warn(format!(
                "{name}: retention has removed {removed} during the run; the backup has the \
                 {message_count} after that"
            ));
        }
        Ok(Some(part))
    }

    fn warn(&self, text: String) {
        self.progress.clear();
        words::complain(text);
    }

    /// Covers the partition with stored and new chunks, all within one view. After an interruption,
    /// `part` has the chunks so far.
    fn attempt(&mut self, part: &mut Part) -> Result<(), Interruption> {
        let goal = self.goal.min(self.primary.lead.end);
        let mut at = self.primary.lead.first;
        part.first = at;
        self.check_continues_earlier()?;
        let mut reusable = if at < goal {
            self.reusable_chunks()?
        } else {
            Vec::new()
        };
        let skips = self.primary.lead.skips.clone();
        // A damaged chunk is copied again with the same end and in the same form. That gives it the
        // same name, which repairs the earlier generations too.
        let mut damaged = Vec::new();
        while at < goal {
            if let Some(skip) = skips.iter().find(|it| it.contains(&at)) {
                at = skip.end;
                continue;
            }
            // Retention removes up to a batch boundary, which is seldom a chunk boundary.
            let begins_here =
                |it: &Chunk| it.first == at || it.first < at && part.chunks.is_empty();
            reusable.retain(|it| it.end > at && (it.first > at || begins_here(it)));
            let longest = (0..reusable.len()).filter(|index| reusable[*index].first <= at);
            match longest.max_by_key(|index| reusable[*index].end) {
                Some(index) => {
                    let chunk = reusable.swap_remove(index);
                    let Some(intact) = self.if_intact(&chunk)? else {
                        damaged.push(chunk);
                        continue;
                    };
                    part.push(intact);
                }
                None => {
                    let starts = reusable.iter().map(|chunk| chunk.first);
                    let starts = starts.chain(skips.iter().map(|skip| skip.start));
                    let starts = starts.chain(damaged.iter().map(|chunk| chunk.end));
                    let until = starts.filter(|start| *start > at).fold(goal, u64::min);
                    self.fetch(at, until, &damaged, part)?;
                }
            }
            at = part.end;
            self.reach(at);
        }
        part.end = at;
        Ok(())
    }

    /// Detects a cluster that was rolled back without `biplane restore`, for example from volume
    /// snapshots.
    fn check_continues_earlier(&self) -> Result<(), Interruption> {
        if self.copier.earlier.continued.contains(&self.partition)
            && let Some(last) = self.listed.last()
            && !self.primary.has_expired_below(last.end)
            && !self.is_on_primary(last)?
        {
            return Err(Interruption::Lacks(last.end));
        }
        Ok(())
    }

    /// Returns the stored chunks whose batches the primary has too. It merges small ones first.
    fn reusable_chunks(&mut self) -> Result<Vec<Chunk>, Interruption> {
        let mut listed = self.listed.to_vec();
        listed.retain(|chunk| self.primary.may_have_end_of(chunk));
        // The chunks of one manifest are of one history, so if the newest chunk matches, the older
        // ones do too.
        while let Some(last) = listed.last()
            && !self.is_on_primary(last)?
        {
            listed.pop();
        }
        // These chunks are left from interrupted runs and attempts. Older generations keep what was
        // merged since.
        let mut others = Vec::new();
        for chunk in &self.stored {
            let next = listed.get(listed.partition_point(|known| known.end < chunk.end));
            let is_covered = next.is_some_and(|known| known.first <= chunk.first);
            // A run that does not compress adds no compressed chunk to its generation.
            let has_usable_form = self.copier.compresses || !chunk.is_compressed();
            if !is_covered && has_usable_form && self.is_on_primary(chunk)? {
                others.push(*chunk);
            }
        }
        let may_merge = !self.copier.is_frozen && self.copier.plan.effort != Effort::SpaceSaving;
        let sequences = may_merge.then(|| merge::sequences(&listed));
        for sequence in sequences.unwrap_or_default() {
            let end = sequence[sequence.len() - 1].end;
            let covers = |chunk: &Chunk| chunk.first == sequence[0].first && chunk.end == end;
            if !others.iter().any(covers) {
                others.extend(self.merge(sequence)?);
            }
        }
        listed.append(&mut others);
        Ok(listed)
    }

    fn merge(&mut self, sequence: &[Chunk]) -> Result<Option<Chunk>, Interruption> {
        self.check_wanted()?;
        let group = GroupId(self.partition.group);
        let outcome = merge::join(
            self.copier.archive,
            self.uploads,
            group,
            sequence,
            self.copier.compresses,
            self.copier.watch,
        );
        match outcome.map_err(Interruption::Store)? {
            Outcome::Merged(chunk) => {
                self.add_intact(chunk);
                Ok(Some(chunk))
            }
            Outcome::Abandoned => Ok(None),
            Outcome::Damaged(chunks) => {
                self.stored.retain(|chunk| !chunks.contains(chunk));
                Ok(None)
            }
        }
    }

    fn is_on_primary(&self, chunk: &Chunk) -> Result<bool, Interruption> {
        self.check_wanted()?;
        if self.is_trusted() && self.listed.last() == Some(chunk) {
            return Ok(true);
        }
        // A damaged batch cannot be compared, and the backup may have its only good copy.
        if self.primary.is_damaged_at(chunk.last_batch.0)
            && self.copier.earlier.continued.contains(&self.partition)
            && self.listed.contains(chunk)
        {
            return Ok(self.primary.may_have_end_of(chunk));
        }
        let found = self
            .copier
            .client
            .has_end_of(chunk, self.partition, &self.primary);
        found.map_err(|failure| failed_at(chunk.last_batch.0, &failure))
    }

    /// Whether the partition is assumed unchanged because its end offset is the same.
    fn is_trusted(&self) -> bool {
        let earlier = self.copier.earlier;
        let end = earlier
            .parts
            .get(&self.partition.group)
            .map(|part| part.end);
        self.copier.plan.effort == Effort::Light
            && !self.copier.is_frozen
            && earlier.continued.contains(&self.partition)
            && end == Some(self.primary.lead.end)
    }

    /// Whether a chunk of the earlier run is left unchecked, because a freeze has begun.
    fn skips_check(&self, chunk: &Chunk) -> bool {
        self.copier.plan.checks != Checks::All
            && self.is_listed(chunk)
            && self.copier.watch.has_seen_freeze()
    }

    fn is_listed(&self, chunk: &Chunk) -> bool {
        let place = self.listed.partition_point(|known| known.end < chunk.end);
        self.listed.get(place) == Some(chunk)
    }

    fn add_intact(&mut self, chunk: Chunk) {
        self.stored.replace(chunk);
        self.intact.insert(chunk);
    }

    /// Returns the chunk with the present length of its file, unless that is damaged.
    fn if_intact(&mut self, chunk: &Chunk) -> Result<Option<Chunk>, Interruption> {
        let found = self.stored.get(chunk);
        let has_length = found.is_some_and(|found| found.stored_bytes() == chunk.stored_bytes());
        // Only a manifest says which length a compressed file should have.
        let is_quick = self.copier.plan.checks == Checks::Lengths
            && (!chunk.is_compressed() || self.is_listed(chunk));
        if has_length && (is_quick || self.intact.contains(chunk) || self.skips_check(chunk)) {
            return Ok(Some(*chunk));
        }
        self.check_wanted()?;
        let archive = self.copier.archive;
        let group = GroupId(self.partition.group);
        match archive.check(group, chunk) {
            Ok(checked) => {
                self.add_intact(checked);
                Ok(Some(checked))
            }
            Err(Flaw::Unread(error)) => Err(Interruption::Store(error)),
            Err(Flaw::Damaged(why)) => {
                self.stored.remove(chunk);
                let file = archive.location().show(&chunk.file(group));
                self.warn(format!("{file}: {why}; copying it again"));
                Ok(None)
            }
        }
    }

    /// Adds one chunk of the batches from `from` on that begin below `until`. What arrived before
    /// an interruption is kept for the next attempt.
    fn fetch(
        &mut self,
        from: u64,
        until: u64,
        damaged: &[Chunk],
        part: &mut Part,
    ) -> Result<(), Interruption> {
        let mut builder = self.uploads.builder(from);
        let mut outcome = Ok(());
        while outcome.is_ok() && builder.end() < until && builder.remaining_capacity() > 0 {
            outcome = self.fetch_page(&mut builder, until);
            self.reach(builder.end());
        }
        let Some((chunk, content)) = builder.finish() else {
            return outcome.and(Err(unreadable(from)));
        };
        let replaced = damaged.iter().find(|it| it.has_content_of(&chunk));
        let compress = replaced.map_or(self.copier.compresses, Chunk::is_compressed);
        let group = GroupId(self.partition.group);
        let added = self.uploads.add(group, (chunk, content), compress);
        let chunk = added.map_err(Interruption::Store)?;
        self.add_intact(chunk);
        part.push(chunk);
        outcome
    }

    fn fetch_page(&self, builder: &mut ChunkBuilder, until: u64) -> Result<(), Interruption> {
        let page = self.read(
            builder.end(),
            READ_BYTES_MAX.min(builder.remaining_capacity()),
        )?;
        let mut rest = page.as_slice();
        loop {
            let at = builder.end();
            let header = batch::verify_first(rest).ok();
            let header = header.filter(|it| it.base_offset == at);
            let header = header.ok_or_else(|| unreadable(at))?;
            let bytes;
            (bytes, rest) = rest.split_at(header.length as usize);
            builder.append(&header, bytes);
            self.copier
                .copied_bytes
                .fetch_add(header.length, Ordering::Relaxed);
            if rest.is_empty() || builder.end() >= until || builder.remaining_capacity() == 0 {
                return Ok(());
            }
        }
    }

    fn has_failed(&self) -> bool {
        self.copier.has_failed(self.uploads)
    }

    fn check_wanted(&self) -> Result<(), Interruption> {
        if self.has_failed() {
            Err(Interruption::Cluster("the run has failed".to_owned()))
        } else {
            Ok(())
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
        page.map_err(|failure| {
            if self.primary.is_damaged_at(from) {
                unreadable(from)
            } else {
                failed_at(from, &failure)
            }
        })
    }

    fn reach(&mut self, offset: u64) {
        self.progress
            .add(self.primary.lead.count(self.reached..offset));
        self.reached = self.reached.max(offset);
    }
}

fn failed_at(offset: u64, failure: &Failure) -> Interruption {
    Interruption::Cluster(format!("at offset {offset}, {failure}"))
}

fn unreadable(offset: u64) -> Interruption {
    failed_at(offset, &Failure::NoBatch)
}
