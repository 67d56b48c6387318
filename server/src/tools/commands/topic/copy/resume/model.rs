//! Drives [`decide`] and the reader of protocol 0.11 against a seeded model of one partition on
//! both sides. A run that completes must leave each message at the target once and in order.

use biplane_metadata_plane::state::streams;
use biplane_vsr::Prng;
use biplane_wire::{BatchBuilder, stamp_batch};

use super::*;
use crate::tools::commands::topic::copy::client::Polled;
use crate::tools::commands::topic::copy::iggy_reader::{Counts, IggyReader, Requests};
use crate::tools::commands::topic::copy::source::Reader;

const STEPS: usize = 40;
/// The offsets that a crash skips.
const JUMP: u64 = 1000;
const SOURCE: Partition = Partition {
    id: 1,
    incarnation: 0,
};

/// One partition. Each message is an offset and a number that no other message has.
#[derive(Debug, Clone, Default)]
struct Log {
    /// With those that retention has deleted, and without those that a crash has taken.
    history: Vec<(u64, u64)>,
    deleted: usize,
    start: u64,
    next: u64,
}

impl Log {
    fn empty_at(start: u64) -> Self {
        Self {
            start,
            next: start,
            ..Self::default()
        }
    }

    fn retained(&self) -> &[(u64, u64)] {
        &self.history[self.deleted..]
    }

    fn end(&self) -> u64 {
        match self.retained().last() {
            Some((offset, _)) => offset + 1,
            None if self.history.is_empty() => self.start,
            None => self.next,
        }
    }

    fn append(&mut self, number: u64) {
        self.history.push((self.next, number));
        self.next += 1;
    }

    fn crash(&mut self, lost: usize) {
        let kept = self.history.len().saturating_sub(lost);
        self.history.truncate(kept.max(self.deleted));
        self.next += JUMP;
    }

    fn page(&self, from: u64, count: usize) -> Page {
        let messages = self.retained().iter().filter(|it| it.0 >= from);
        let stored = messages.take(count).flat_map(|&(offset, number)| {
            let mut builder = BatchBuilder::new();
            builder.push(number.into(), number, b"m", b"").unwrap();
            let mut batch = builder.finish().unwrap();
            stamp_batch(&mut batch, 0, offset, 1).unwrap();
            batch
        });
        Page::of_batches(stored.collect(), from).unwrap()
    }

    fn number_at(&self, offset: u64) -> u64 {
        self.history.iter().find(|it| it.0 == offset).unwrap().1
    }
}

/// The source during one run.
struct Server {
    log: Log,
    random: Prng,
    /// One of this many polls fails; 0 for none.
    failure_odds: u64,
}

impl Requests for Server {
    fn poll(&mut self, _: u32, from: u64, count: u64, _: bool) -> Result<Polled> {
        let (end, fails) = (self.log.end(), self.failure_odds > 0);
        let fails = fails && self.random.next_u64().is_multiple_of(self.failure_odds);
        let (from, end) = match fails.then(|| self.random.next_u64() % 3) {
            None => (from, end),
            Some(0) => (u64::MAX, 0),
            Some(1) => (u64::MAX, end),
            // The disk has failed, and the newest messages are in memory.
            Some(_) => (from.max(end.saturating_sub(2)), end),
        };
        let page = self.log.page(from, count.min(3) as usize);
        Ok(Polled { page, end })
    }

    fn counts(&mut self, partition: u32) -> Result<Counts> {
        Ok(self.earlier_counts(partition))
    }

    fn earlier_counts(&self, _: u32) -> Counts {
        Counts {
            end: self.log.end(),
            messages: self.log.retained().len() as u64,
            bytes: 0,
        }
    }

    fn pause(&mut self, attempts: u32) -> bool {
        attempts < 6
    }

    fn pin(&mut self, _: u32, _: u32, _: Option<u64>) -> Result<bool> {
        Ok(false)
    }
}

struct Sides<'a> {
    reader: &'a mut IggyReader<Server>,
    target: &'a Log,
}

impl Messages for Sides<'_> {
    fn read(&mut self, side: Side, from: u64, amount: Amount) -> Result<Page> {
        match side {
            Side::Source => self.reader.read(SOURCE, from, amount),
            Side::Target => Ok(self.target.page(from, 2)),
        }
    }

    fn counted_back(&mut self, count: u64) -> Result<Page> {
        let messages = self.target.retained();
        let first = messages.get(messages.len().saturating_sub(count as usize));
        Ok(self.target.page(first.map_or(0, |it| it.0), 1))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    SourceGap,
    SourceCrash,
    SourceRetention,
    SourcePurge,
    SourceCreatedAgain,
    FailedReads,
    TargetCrash,
    TargetRetention,
    TargetPurge,
    SecondWriter,
}

const FAULTS: [Fault; 10] = [
    Fault::SourceGap,
    Fault::SourceCrash,
    Fault::SourceRetention,
    Fault::SourcePurge,
    Fault::SourceCreatedAgain,
    Fault::FailedReads,
    Fault::TargetCrash,
    Fault::TargetRetention,
    Fault::TargetPurge,
    Fault::SecondWriter,
];

struct World {
    random: Prng,
    faults: Vec<Fault>,
    source: Log,
    /// The numbers of the messages that the source has lost in crashes.
    lost: Vec<u64>,
    /// The incarnations of the source's partition and of partition 0.
    incarnations: (u64, u64),
    target: Log,
    is_target_purged: bool,
    has_group: bool,
    /// Every value that the checkpoint has had, since a crash may bring any back.
    checkpoints: Vec<Checkpoint>,
    numbers: u64,
}

impl World {
    fn new(seed: u64, faults: Vec<Fault>) -> Self {
        Self {
            random: Prng::new(seed),
            faults,
            source: Log::default(),
            lost: Vec::new(),
            incarnations: (1, 1),
            target: Log::default(),
            is_target_purged: false,
            has_group: false,
            checkpoints: Vec::new(),
            numbers: 0,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn inject(&mut self, fault: Fault) {
        let some = self.below(12);
        match fault {
            Fault::SourceGap => self.source.crash(0),
            Fault::SourceCrash => {
                let before = self.source.history.clone();
                self.source.crash(some);
                let lost = &before[self.source.history.len()..];
                self.lost.extend(lost.iter().map(|it| it.1));
            }
            Fault::SourceRetention => {
                self.source.deleted = self.source.history.len().min(self.source.deleted + some);
            }
            // The checkpoint group gets another name.
            Fault::SourcePurge => {
                self.source = Log::empty_at(self.source.next * (some as u64 % 2));
                self.incarnations.0 += 1 << streams::Partition::REVISION_BITS;
                self.incarnations.1 += 1 << streams::Partition::REVISION_BITS;
                (self.has_group, self.checkpoints) = (false, Vec::new());
            }
            Fault::SourceCreatedAgain => {
                self.source = Log::default();
                self.incarnations.0 += 1;
            }
            Fault::FailedReads => {}
            Fault::TargetCrash => {
                self.target.crash(some);
                let lost = self.below(4);
                let kept = self.checkpoints.len().saturating_sub(lost);
                self.checkpoints.truncate(kept);
            }
            Fault::TargetRetention => {
                self.target.deleted = self.target.history.len().min(self.target.deleted + some);
            }
            Fault::TargetPurge => {
                self.target = Log::empty_at(self.target.next * (some as u64 % 2));
                (self.is_target_purged, self.checkpoints) = (true, Vec::new());
            }
            Fault::SecondWriter => {
                let number = self.number();
                self.target.append(number);
            }
        }
        // A purged partition without a message or a checkpoint counts as new, as the manual says.
        if self.is_target_purged && self.target.retained().is_empty() && self.checkpoints.is_empty()
        {
            let next = self.target.next;
            self.target = Log::empty_at(self.target.end());
            self.target.next = next;
        }
    }

    /// Copies as the command does. Returns false if the run was killed.
    fn run(&mut self) -> Result<bool> {
        let mut reader = IggyReader::new(Server {
            log: self.source.clone(),
            random: Prng::new(self.random.next_u64()),
            failure_odds: 5 * u64::from(self.faults.contains(&Fault::FailedReads)),
        });
        let salt = Salt::new(self.incarnations.0, self.incarnations.1);
        let incarnation = u64::from(self.is_target_purged) << streams::Partition::REVISION_BITS;
        let known = Knowledge {
            target: Partition { id: 1, incarnation },
            salt,
            earlier: None,
            has_begun: self.has_group,
            is_added: false,
            accepts_missing: false,
            source_reports_purges: true,
        };
        let end = self.target.end();
        let state = State {
            checkpoint: self.checkpoints.last().copied(),
            end,
            last: Seen::all(&self.target.page(end.saturating_sub(1), 1)).next(),
            source: reader.bounds(SOURCE)?,
        };
        let mut sides = Sides {
            reader: &mut reader,
            target: &self.target,
        };
        let next = decide(known, state, &mut sides)?.next;
        self.has_group = true;
        let mut cursor = Cursor { next, end };
        self.checkpoints.push(Checkpoint::of(cursor, salt));
        while cursor.next < state.source.end {
            let page = reader.read(SOURCE, cursor.next, Amount::Bytes(PAGE_BYTES))?;
            for record in page.records() {
                if std::mem::replace(&mut cursor.next, record.offset) != record.offset {
                    self.checkpoints.push(Checkpoint::of(cursor, salt));
                }
                self.target.append(self.source.number_at(record.offset));
                let shift = cursor.shift();
                (cursor.next, cursor.end) = (record.offset + 1, self.target.next);
                if self.below(20) == 0 {
                    return Ok(false);
                }
                if cursor.shift() != shift || self.below(5) == 0 {
                    self.checkpoints.push(Checkpoint::of(cursor, salt));
                }
            }
            if page.first().is_none() {
                break;
            }
        }
        self.checkpoints.push(Checkpoint::of(cursor, salt));
        Ok(true)
    }

    /// The target has had the source's messages from some point on, with all that it retains.
    fn is_exact(&self) -> bool {
        let numbers = |log: &Log| Vec::from_iter(log.history.iter().map(|it| it.1));
        let mut copies = numbers(&self.target);
        let is_ordered = copies.is_sorted_by(|earlier, later| earlier < later);
        copies.retain(|number| !self.lost.contains(number));
        is_ordered
            && numbers(&self.source).ends_with(&copies)
            && copies.len() >= self.source.retained().len()
    }

    /// Returns how many runs have completed, and how many have failed.
    fn play(&mut self, seed: u64) -> (u64, u64) {
        let (mut complete, mut failed) = (0, 0);
        for step in 0..STEPS {
            match self.below(5) {
                0 | 1 => (0..=self.below(8)).for_each(|_| {
                    let number = self.number();
                    self.source.append(number);
                }),
                2 if !self.faults.is_empty() => {
                    let index = self.below(self.faults.len());
                    self.inject(self.faults[index]);
                }
                _ => match self.run() {
                    Ok(false) => {}
                    Ok(true) => {
                        let (faults, source, target) = (&self.faults, &self.source, &self.target);
                        let is_exact = self.is_exact();
                        assert!(
                            is_exact,
                            "{seed}, {step}, {faults:?}\n{source:?}\n{target:?}"
                        );
                        complete += 1;
                    }
                    Err(_) => failed += 1,
                },
            }
        }
        (complete, failed)
    }
}

fn check_with_faults(seeds: u64) {
    let mut complete = 0;
    for seed in 0..seeds {
        let mut random = Prng::new(!seed);
        let faults = FAULTS.into_iter().filter(|_| random.next_u64() % 10 < 3);
        complete += World::new(seed, faults.collect()).play(seed).0;
    }
    assert!(complete > seeds, "only {complete} runs have completed");
}

#[test]
fn a_run_that_completes_is_exact_whatever_has_happened() {
    check_with_faults(500);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_that_completes_is_exact_with_many_seeds() {
    check_with_faults(10_000);
}

#[test]
fn no_run_fails_while_the_source_has_all_that_the_target_has_had() {
    use Fault::{SourceGap, TargetCrash, TargetPurge};
    for faults in [
        &[][..],
        &[SourceGap],
        &[SourceGap, TargetCrash],
        &[TargetPurge],
    ] {
        for seed in 0..100 {
            let mut world = World::new(seed, faults.to_vec());
            // A gap before a partition's first message looks like deleted messages.
            world.source.append(0);
            let (_, failed) = world.play(seed);
            assert_eq!(failed, 0, "{seed}, {faults:?}");
        }
    }
}
