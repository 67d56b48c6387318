//! The course of a copy.
//!
//! 1. **Check** the target and every partition. Nothing has changed if the copy is refused here.
//! 2. **Prepare** the topic and its checkpoint group.
//! 3. Copy in **rounds**. Each worker has a fixed share of the partitions, and its own connections.
//! 4. **Review** before the first round, periodically, and at the end: notice changes of either
//!    topic, and bring the checkpoints, the source's offsets, the limits and the positions up to
//!    date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::context::Context;
use super::description::Description;
use super::failure::{Failure, Result};
use super::limits;
use super::partition_copy::{Links, PartitionCopy};
use super::positions::{PositionSync, Positions, consumer_of_copy};
use super::records::Records;
use super::source::Source;
use super::target::{self, Target};
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::Cluster;
use crate::tools::progress::Progress;
use crate::tools::words;

/// After this time a round ends with the pages that are being read.
const ROUND: Duration = Duration::from_secs(2);
/// The least time between two rounds of a copy that follows.
const FOLLOW_PAUSE: Duration = Duration::from_millis(100);
/// The record of a topic with more partitions takes longer to make, so it is read less often.
const PARTITIONS_PER_PAUSE: usize = 200;
/// The time to the second review. It doubles up to [`REVIEW_PERIOD_MAX`].
const REVIEW_PERIOD_MIN: Duration = Duration::from_secs(1);
const REVIEW_PERIOD_MAX: Duration = Duration::from_secs(10);
/// While following, one partition after another is checked at its primaries this often. Otherwise a
/// node that reports an old end could hide new messages for good.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

struct Worker<'a> {
    links: Links<'a>,
    partitions: Vec<PartitionCopy>,
    /// Where the next round begins, so that no partition is starved.
    turn: usize,
}

pub(super) struct Job<'a> {
    source: &'a dyn Source,
    /// The source as it was last described.
    description: Description,
    /// The same for the target, once it exists.
    target_description: Description,
    workers: Vec<Worker<'a>>,
    copies_positions: bool,
    /// The groups that the last review has left alone, because they have members at the target.
    busy_groups: Vec<String>,
    /// The target's groups when the workers last forgot their routes.
    routed_groups: BTreeSet<String>,
    /// The options of the source and of the target when they were last compared.
    compared_options: [BTreeMap<String, String>; 2],
    /// The differences in options and in positions that were reported, and still exist.
    option_differences: BTreeSet<String>,
    position_differences: BTreeSet<String>,
    pub(super) cx: Context<'a>,
}

/// Calls `work` for each worker that `is_needed`, in parallel. Returns the most telling failure.
fn in_parallel<'a>(
    workers: &mut [Worker<'a>],
    cx: &Context<'_>,
    is_needed: impl Fn(&Worker<'a>) -> bool,
    work: impl Fn(&mut Worker<'a>) -> Result<()> + Sync,
) -> Result<()> {
    let needed = Vec::from_iter(workers.iter_mut().filter(|worker| is_needed(worker)));
    cx.busy_workers.store(needed.len(), Relaxed);
    let run = |worker| work(worker).inspect_err(|_| cx.has_failed.store(true, Relaxed));
    let failures = std::thread::scope(|scope| {
        let threads = Vec::from_iter(needed.into_iter().map(|it| scope.spawn(move || run(it))));
        let outcomes = threads.into_iter().map(|it| it.join().expect("no panic"));
        Vec::from_iter(outcomes.filter_map(Result::err))
    });
    let rank = |failure: &Failure| match failure {
        Failure::Mismatch(_) => 0,
        Failure::Source(_) | Failure::Target(_) => 1,
        Failure::Stopped => 2,
    };
    failures.into_iter().min_by_key(rank).map_or(Ok(()), Err)
}

impl<'a> Job<'a> {
    pub(super) fn new(
        source: &'a dyn Source,
        description: Description,
        copies_positions: bool,
        cx: Context<'a>,
    ) -> Self {
        Self {
            workers: Vec::new(),
            source,
            description,
            target_description: Description::default(),
            copies_positions,
            busy_groups: Vec::new(),
            routed_groups: BTreeSet::new(),
            compared_options: Default::default(),
            option_differences: BTreeSet::new(),
            position_differences: BTreeSet::new(),
            cx,
        }
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &PartitionCopy> {
        self.workers.iter().flat_map(|worker| &worker.partitions)
    }

    /// Says which positions differ between the two sides, and why.
    pub(super) fn position_warnings(&self) -> Vec<String> {
        let busy = self.busy_groups.iter().map(|name| {
            format!("group {name:?} has members at the target, so its position is not copied")
        });
        let others = self.partitions().flat_map(PartitionCopy::position_problems);
        let others = BTreeSet::from_iter(others).into_iter();
        busy.chain(others.map(|(owner, problem)| problem.describe(owner, self.cx.consumer)))
            .collect()
    }

    fn partition(&mut self, id: usize) -> Option<&mut PartitionCopy> {
        let count = self.workers.len();
        let worker = &mut self.workers[id.checked_rem(count)?];
        worker.partitions.get_mut(id / count)
    }

    fn is_caught_up(&self) -> bool {
        self.partitions().all(PartitionCopy::is_caught_up)
    }

    /// Calls `work` for every partition.
    fn visit_all(
        &mut self,
        work: impl Fn(&mut PartitionCopy, &mut Links<'a>, &Context<'_>) -> Result<()> + Sync,
    ) -> Result<()> {
        let cx = &self.cx;
        let has_partitions = |worker: &Worker<'a>| !worker.partitions.is_empty();
        in_parallel(&mut self.workers, cx, has_partitions, |worker| {
            for partition in &mut worker.partitions {
                if cx.has_failed.load(Relaxed) {
                    return Err(Failure::Stopped);
                }
                work(partition, &mut worker.links, cx)?;
            }
            Ok(())
        })
    }

    /// Gives the workers the partitions that both topics have.
    fn assign(&mut self, target: Description) {
        let (known, count) = (self.partitions().count(), self.workers.len());
        let pairs = self.description.partitions.iter().zip(&target.partitions);
        for (id, ((source, _), (target, _))) in pairs.enumerate().skip(known) {
            let partition = PartitionCopy::new(*source, *target);
            self.workers[id % count].partitions.push(partition);
        }
        self.target_description = target;
    }

    /// Sets the workers up for a target, and refuses it if it is no copy of the source.
    fn check_target(&mut self, target: &Target<'a>) -> Result<()> {
        let (source, found) = (&self.description, target.describe()?);
        // A server of protocol 0.11 tells no identity, and may be the target's cluster.
        let is_same_cluster = source.cluster == found.cluster || !self.source.reports_purges();
        if self.source.is_live() && is_same_cluster && source.created_at == found.created_at {
            return Err(Failure::Mismatch(
                "the source and the target are the same topic; name another target, or another \
                 cluster"
                    .to_owned(),
            ));
        }
        // Since the source was described, a second run may have copied partitions that it gained.
        if found.partitions.len() > source.partitions.len() {
            self.describe_source()?;
        }
        let wanted = self.description.partitions.len();
        target.check_partitions(found.partitions.len(), wanted, &self.cx.group)?;
        for reader in self.source.readers()? {
            let writer = target.client()?;
            self.workers.push(Worker {
                links: Links { reader, writer },
                partitions: Vec::new(),
                turn: 0,
            });
        }
        self.assign(found);
        let mut records = Records::new(&self.cx.group);
        records.refresh(target)?;
        self.cx.learn(&records);
        self.visit_all(|partition, links, cx| partition.locate(links, cx).map(drop))
    }

    /// Checks both sides, and then returns the target, which it creates if it is missing.
    pub(super) fn prepare(
        &mut self,
        cluster: &'a Cluster,
        address: &'a TopicAddress,
    ) -> Result<Target<'a>> {
        target::check_cluster(cluster)?;
        let existing = Target::find(cluster, address)?;
        if let Some(target) = &existing {
            self.check_target(target)?;
        }
        let mut starts = Vec::from_iter(self.description.partitions.iter().map(|it| (it.0, 0)));
        for partition in self.partitions() {
            starts[partition.source.id as usize].1 = partition.cursor().map_or(0, |it| it.next);
        }
        self.source.check(&starts)?;
        let is_new = existing.is_none();
        let target = match existing {
            Some(target) => target,
            None => {
                let target = Target::create(cluster, address, &self.description)?;
                self.check_target(&target)?;
                target
            }
        };
        let mut records = Records::new(&self.cx.group);
        records.refresh(&target)?;
        if !records.has_begun() && (is_new || self.target_description.partitions.is_empty()) {
            limits::record_all(&mut records, &target, &self.target_description)?;
        }
        records.begin(&target, self.description.partitions.len())?;
        self.cx.learn(&records);
        // A purge of the target must not leave the source with the offsets of an earlier run.
        let mut identity = self.target_description.clone();
        identity.partitions.clear();
        self.cx.consumer = consumer_of_copy(identity.hash());
        Ok(target)
    }

    /// A route names the metadata that a node must have, so a new one covers the new groups.
    fn update_routes(&mut self, records: &Records) {
        if !records.groups().is_subset(&self.routed_groups) {
            self.routed_groups.clone_from(records.groups());
            for worker in &mut self.workers {
                worker.links.writer.session.forget_routes();
            }
        }
    }

    /// Describes the source anew, and fails if a partition that is being copied is gone.
    fn describe_source(&mut self) -> Result<()> {
        let now = self.source.describe()?;
        if let Some(id) = self.description.first_replaced_in(&now) {
            let change = if (id as usize) < now.partitions.len() {
                "purged, or deleted and created again"
            } else {
                "deleted"
            };
            return Err(Failure::Mismatch(format!(
                "partition {id} of the source was {change}"
            )));
        }
        if self.cx.follows {
            for (id, (_, end)) in now.partitions.iter().enumerate() {
                self.partition(id)
                    .into_iter()
                    .for_each(|it| it.on_source_end(*end));
            }
        }
        self.description = now;
        Ok(())
    }

    /// Describes the target anew, and fails if a partition that is being copied is gone.
    fn describe_target(&mut self, target: &Target<'_>) -> Result<Description> {
        let now = target.describe()?;
        match self.target_description.first_replaced_in(&now) {
            Some(_) => Err(target::replaced()),
            None => Ok(now),
        }
    }

    /// Follows the changes of both topics.
    fn compare_topics(&mut self, target: &Target<'_>) -> Result<()> {
        // The target comes first, since a second run may add the source's new partitions to it.
        let mut now = self.describe_target(target)?;
        self.describe_source()?;
        let wanted = self.description.partitions.len();
        if now.partitions.len() != wanted {
            target.check_partitions(now.partitions.len(), wanted, &self.cx.group)?;
            target.grow(wanted)?;
            now = self.describe_target(target)?;
        }
        for (id, (_, end)) in now.partitions.iter().enumerate() {
            self.partition(id)
                .into_iter()
                .for_each(|it| it.on_target_end(*end));
        }
        self.assign(now);
        Ok(())
    }

    /// Raises the target's limits, and reports the differences that are left.
    fn compare_options(&mut self, target: &Target<'_>, records: &mut Records) -> Result<()> {
        let (source, present) = (&self.description, &self.target_description);
        limits::follow(records, target, source, present)?;
        let options = [source, present].map(|it| it.options.clone());
        if options != self.compared_options {
            let differences = target.differences(source)?;
            for difference in differences.difference(&self.option_differences) {
                words::complain(format_args!(
                    "the target differs from the source: {difference}"
                ));
            }
            (self.compared_options, self.option_differences) = (options, differences);
        }
        Ok(())
    }

    /// Reads the positions of the source and of the target, and gives the target the groups and
    /// records that it lacks.
    fn read_positions(
        &mut self,
        target: &Target<'_>,
        records: &mut Records,
    ) -> Result<(Positions, Positions)> {
        // The target comes first, or else a second run's move would look like a rewind.
        let at_target = target.positions()?;
        let at_source = self.source.positions()?;
        // The positions must not be those of a source that has been purged.
        self.describe_source()?;
        let names = || at_source.groups.keys();
        let missing = Vec::from_iter(names().filter(|it| !at_target.groups.contains_key(*it)));
        if !missing.is_empty() {
            for name in missing {
                target.ensure_group(name)?;
            }
            records.refresh(target)?;
            return self.read_positions(target, records);
        }
        for owner in at_source.owners() {
            if let Some((_, subject)) = at_target.movable(owner) {
                records.add(target, &subject)?;
            }
        }
        let is_busy = |name: &&String| at_target.groups.get(*name).is_some_and(|it| it.has_members);
        self.busy_groups = names().filter(is_busy).cloned().collect();
        Ok((at_source, at_target))
    }

    fn review(&mut self, target: &Target<'_>) -> Result<()> {
        let mut records = Records::new(&self.cx.group);
        records.refresh(target)?;
        self.compare_topics(target)?;
        self.compare_options(target, &mut records)?;
        let positions = (self.copies_positions).then(|| self.read_positions(target, &mut records));
        let sync = positions
            .transpose()?
            .map(|(at_source, at_target)| PositionSync {
                at_source,
                at_target,
                target,
                records: &records,
                copies_rewinds: self.source.is_live() && self.source.reports_purges(),
                finished: 0.into(),
            });
        self.update_routes(&records);
        self.visit_all(|partition, links, cx| partition.review(links, sync.as_ref(), cx))?;
        if sync.is_some_and(|it| it.finished.into_inner() == self.partitions().count()) {
            records.mark_complete(target)?;
        }
        // A copy that follows has no end at which a user would see these.
        if self.cx.follows {
            let differences = BTreeSet::from_iter(self.position_warnings());
            let new = differences.difference(&self.position_differences);
            new.for_each(words::complain);
            self.position_differences = differences;
        }
        Ok(())
    }

    fn round(&mut self) -> Result<()> {
        let (cx, deadline) = (&self.cx, Instant::now() + ROUND);
        let has_work = |it: &Worker<'a>| !it.partitions.iter().all(PartitionCopy::is_caught_up);
        in_parallel(&mut self.workers, cx, has_work, |worker| {
            for _ in 0..worker.partitions.len() {
                worker.turn = (worker.turn + 1) % worker.partitions.len();
                worker.partitions[worker.turn].transfer(&mut worker.links, deadline, cx)?;
                if cx.is_halted() || Instant::now() >= deadline {
                    break;
                }
            }
            Ok(())
        })
    }

    fn pin_progress(&mut self) -> Result<()> {
        let cx = &self.cx;
        let has_moved = |it: &Worker<'a>| it.partitions.iter().any(|it| it.due_pin().is_some());
        in_parallel(&mut self.workers, cx, has_moved, |worker| {
            for partition in &mut worker.partitions {
                partition.pin_progress(&mut worker.links, cx);
            }
            Ok(())
        })
    }

    /// Copies until all is done, or with `--follow` until a failure.
    pub(super) fn run(&mut self, target: &Target<'_>) -> Result<()> {
        match self.copy(target) {
            // A partition refuses with a bare status, and the topics' records tell the cause.
            Err(failure) if failure.is_refusal() => {
                self.describe_source()?;
                self.describe_target(target)?;
                Err(failure)
            }
            Err(Failure::Stopped) => {
                self.cx.has_failed.store(false, Relaxed);
                self.visit_all(|partition, links, cx| partition.review(links, None, cx))?;
                Err(Failure::Stopped)
            }
            outcome => outcome,
        }
    }

    fn copy(&mut self, target: &Target<'_>) -> Result<()> {
        self.review(target)?;
        // Offsets in a gap are no messages.
        let remaining: u64 = self.partitions().map(PartitionCopy::remaining).sum();
        let total = remaining.min(self.description.messages);
        *self.cx.progress.lock() = Some(Progress::start_quietly("copying", total, words::messages));
        let (mut reviewed, mut review_period) = (Instant::now(), REVIEW_PERIOD_MIN);
        let (mut checked, mut check_turn) = (Instant::now(), 0);
        loop {
            let began = Instant::now();
            self.round()?;
            // Strict retention would report the copied messages as deleted before they were read.
            if self.description.has_strict_retention() {
                self.pin_progress()?;
            }
            let is_caught_up = self.is_caught_up();
            let is_last = is_caught_up && !self.cx.follows;
            let has_grown = self.description.partitions.len() > self.partitions().count();
            // The target deletes by its old limits until a review has raised them.
            let is_altered = self.description.options != self.compared_options[0];
            if !self.cx.stop.has_come()
                && (is_last || has_grown || is_altered || reviewed.elapsed() >= review_period)
            {
                self.review(target)?;
                reviewed = Instant::now();
                review_period = REVIEW_PERIOD_MAX.min(2 * review_period);
            }
            if self.cx.stop.has_come() {
                return Err(Failure::Stopped);
            }
            if is_caught_up && let Some(progress) = self.cx.progress.lock().take() {
                progress.finish();
                if self.cx.follows {
                    words::complain("the copy has caught up, and follows the source");
                }
            }
            if is_last && self.is_caught_up() {
                return Ok(());
            }
            if self.cx.follows {
                let pauses = self
                    .description
                    .partitions
                    .len()
                    .div_ceil(PARTITIONS_PER_PAUSE);
                std::thread::sleep((FOLLOW_PAUSE * pauses as u32).saturating_sub(began.elapsed()));
                self.describe_source()?;
                if checked.elapsed() >= CHECK_PERIOD {
                    check_turn = (check_turn + 1) % self.partitions().count().max(1);
                    self.partition(check_turn)
                        .into_iter()
                        .for_each(PartitionCopy::invalidate);
                    checked = Instant::now();
                }
            }
        }
    }

    /// Lets the source's retention go on, after a complete copy.
    pub(super) fn unpin(&mut self) -> Result<()> {
        self.visit_all(PartitionCopy::unpin)?;
        self.cx.tally.has_pinned.store(false, Relaxed);
        Ok(())
    }
}
