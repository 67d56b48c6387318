//! Tests that random sends, crashes, restarts, cut links and lost frames cause no gap, no reused
//! offset and no loss of an acknowledged message. The checks run after the faults have ended.
//! `SEED=n scripts/test-thorough property::` replays one run.

use std::collections::BTreeMap;

use biplane_partition_plane::{ConsumerKey, DurabilityPolicy, Limits, Strategy, TopicOptions};
use biplane_wire::View;

use crate::support::steps::{segments_of, topic_of};
use crate::support::world::World;
use crate::support::*;

struct Run {
    world: World,
    /// Payload by token of requests without an answer.
    asked: BTreeMap<u64, Vec<u8>>,
    /// Payload by confirmed offset.
    confirmed: BTreeMap<u64, Vec<u8>>,
    sent: u64,
    down: Option<usize>,
    views: Vec<View>,
    /// Whether all replicas may fail at once, after what is confirmed is written everywhere.
    total: bool,
    gaps_permitted: u64,
}

impl Run {
    fn new(options: TopicOptions, seed: u64, total: bool) -> Self {
        let world = World::new(3, Limits::tiny(), spec(options), seed);
        let (asked, confirmed) = (BTreeMap::new(), BTreeMap::new());
        Self {
            world,
            asked,
            confirmed,
            sent: 0,
            down: None,
            views: vec![View(0); 3],
            total,
            gaps_permitted: 0,
        }
    }

    fn send(&mut self) {
        // Sometimes to a replica that only believes it leads.
        let at = match self.world.primary() {
            Some(at) if self.world.random.chance(90) => at,
            _ => self.world.random.below(3) as usize,
        };
        if self.world.nodes[at].plane.is_none() {
            return;
        }
        self.sent += 1;
        let payload = format!("payload {}", self.sent).into_bytes();
        let token = self.world.submit(
            at,
            send_request(0x77, self.sent, std::slice::from_ref(&payload)),
        );
        self.asked.insert(token, payload);
    }

    fn store(&mut self) {
        let Some(at) = self.world.primary() else {
            return;
        };
        self.sent += 1;
        let offset = self.world.random.below(self.sent);
        let key = ConsumerKey::Consumer(self.world.random.below(3) as u32);
        self.world
            .submit(at, store_request(0x77, self.sent, key, offset));
    }

    fn collect(&mut self) {
        let world = &mut self.world;
        self.asked.retain(|token, payload| {
            let Some(answer) = world.answers.remove(token) else {
                return true;
            };
            if let Some(offset) = answer.base_offset() {
                let before = self.confirmed.insert(offset, payload.clone());
                assert_eq!(before, None, "offset {offset} was confirmed twice");
            }
            false
        });
    }

    /// Whether a replica may be lost: every other one holds everything that is committed.
    fn is_safe(&self) -> bool {
        let states: Vec<_> = (0..3).filter_map(|at| self.world.status(at)).collect();
        let Some(highest) = states.iter().map(|state| state.commit_max).max() else {
            return false;
        };
        states.len() == 3
            && self.world.primary().is_some()
            && states
                .iter()
                .all(|state| state.commit_min == highest && !state.transferring)
    }

    fn event(&mut self) {
        match self.world.random.below(100) {
            0..50 => self.send(),
            50..55 => self.store(),
            55..60 | 63..85 => {
                let ticks = 1 + self.world.random.below(4);
                self.world.tick(ticks);
            }
            85..88 if self.down.is_none() && self.is_safe() => {
                let at = self.world.random.below(3) as usize;
                let lose = self.world.random.chance(50);
                self.world.crash(at, lose);
                let mut others = self.world.nodes.iter().flat_map(|node| &node.plane);
                if others.any(|plane| plane.unready().next().is_some()) {
                    self.permit_gap();
                }
                self.down = Some(at);
            }
            88..91 => {
                if let Some(at) = self.down.take() {
                    self.world.boot(at);
                }
            }
            91..93 => {
                let (from, to) = (self.world.random.below(3), self.world.random.below(3));
                self.world.cut.push((from as usize, to as usize));
            }
            93..97 => self.world.cut.clear(),
            97 => self.world.loss = self.world.random.below(20),
            98 => self.world.loss = 0,
            99 if self.total => self.fail_all(),
            60..63 => self.read(),
            _ => self.world.tick(60),
        }
        self.collect();
        self.check_views();
    }

    /// Any replica returns what it says it has.
    fn read(&mut self) {
        let at = self.world.random.below(3) as usize;
        let Some(status) = self.world.status(at) else {
            return;
        };
        if status.committed_next == 0 || status.transferring {
            return;
        }
        let gaps = self.world.call(at, |plane, _| plane.gaps(group()));
        let skipped: u64 = gaps.iter().map(|gap| gap.end - gap.start).sum();
        if skipped == status.committed_next {
            return;
        }
        let mut from = self.world.random.below(status.committed_next - skipped);
        for gap in gaps {
            if gap.start <= from {
                from += gap.end - gap.start;
            }
        }
        let reply = self.world.poll(at, poll_query(Strategy::Offset(from), 3));
        if reply.status != 0 {
            return;
        }
        let got = messages(&reply);
        assert_eq!(
            got.first().map(|(offset, _)| *offset),
            Some(from),
            "node {at}"
        );
        for (offset, payload) in got {
            if let Some(confirmed) = self.confirmed.get(&offset) {
                assert_eq!(payload, *confirmed, "node {at} offset {offset}");
            }
        }
    }

    /// A quorum has crashed, or has not rejoined since it did.
    fn permit_gap(&mut self) {
        let durability = self.world.spec.options.durability;
        self.gaps_permitted += u64::from(durability == DurabilityPolicy::Replicated);
    }

    fn fail_all(&mut self) {
        (self.world.loss, self.world.cut) = (0, Vec::new());
        self.world.tick(20);
        self.collect();
        let written = |world: &World, at| {
            world
                .status(at)
                .is_some_and(|status| status.flushed_next >= status.committed_next)
        };
        if !self.is_safe() || !(0..3).all(|at| written(&self.world, at)) {
            return;
        }
        for at in 0..3 {
            self.world.crash(at, false);
        }
        self.permit_gap();
        let first = self.world.random.below(3) as usize;
        for at in [first, (first + 1) % 3, (first + 2) % 3] {
            self.world.boot(at);
            let ticks = self.world.random.below(80);
            self.world.tick(ticks);
        }
    }

    /// A view never goes back, not even over a restart.
    fn check_views(&mut self) {
        for at in 0..3 {
            if let Some(status) = self.world.status(at) {
                assert!(
                    status.view >= self.views[at],
                    "node {at} forgot view {:?}",
                    self.views[at]
                );
                self.views[at] = status.view;
            }
        }
    }

    fn heal_and_check(mut self) -> (usize, usize) {
        (self.world.loss, self.world.cut) = (0, Vec::new());
        if let Some(at) = self.down.take() {
            self.world.boot(at);
        }
        self.world.tick(300);
        self.world.converge(3000);
        self.collect();
        self.world.send(&[b"after".to_vec()]);
        self.world.converge(500);
        let all = self.world.all_messages(0);
        let mut next = 0;
        for (offset, _) in &all {
            // Each election before the replicas are members again adds a jump to the gap.
            if *offset != next {
                assert!(
                    self.gaps_permitted > 0 && (offset - next).is_multiple_of(JUMP),
                    "{next}..{offset}"
                );
                self.gaps_permitted -= 1;
            }
            next = offset + 1;
        }
        for at in 1..3 {
            assert_eq!(
                self.world.all_messages(at),
                all,
                "node {at} shows the same messages"
            );
        }
        for (offset, payload) in &self.confirmed {
            let held = all
                .iter()
                .find(|(held, _)| held == offset)
                .map(|(_, payload)| payload);
            assert_eq!(held, Some(payload), "confirmed offset {offset} is kept");
        }
        let stored = |world: &World, at: usize| {
            world.nodes[at]
                .plane
                .as_ref()
                .unwrap()
                .stored_offsets(group())
        };
        // A restarted replica without a log may skip operations whose messages it has; the
        // positions among them are then stale until they are stored again (chapter 04 2.11).
        let exact = self.world.spec.options.durability == DurabilityPolicy::Persisted;
        for at in (1..3).filter(|_| exact) {
            assert_eq!(
                stored(&self.world, at),
                stored(&self.world, 0),
                "positions of node {at}"
            );
        }
        (self.confirmed.len(), self.sent as usize)
    }
}

fn explore(name: &str, options: &TopicOptions, first: u64, runs: u64, total: bool) {
    let first = seed(name, first);
    let runs = std::env::var("RUNS")
        .ok()
        .and_then(|runs| runs.parse().ok())
        .unwrap_or(runs);
    let (mut confirmed, mut sent) = (0, 0);
    for seed in first..first + runs {
        println!("SEED={seed}");
        let mut run = Run::new(options.clone(), seed, total);
        for _ in 0..600 {
            run.event();
        }
        let (kept, asked) = run.heal_and_check();
        (confirmed, sent) = (confirmed + kept, sent + asked);
    }
    println!("{confirmed} of {sent} confirmed");
    assert!(
        confirmed * 4 > sent,
        "the runs did something: {confirmed} of {sent}"
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn replicated_messages_are_kept_while_one_replica_at_a_time_fails() {
    let options = segments_of(4000);
    explore("replicated", &options, 3, 28, false);
}

/// The first seeds of the test above, for the quick tier.
#[test]
fn replicated_messages_are_kept_in_two_runs() {
    let options = segments_of(4000);
    explore("replicated", &options, 1, 2, false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn persisted_messages_are_kept_while_one_replica_at_a_time_fails() {
    let options = TopicOptions {
        segment_size: 4000,
        durability: DurabilityPolicy::Persisted,
        consumer_offset_durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    };
    explore("persisted", &options, 1, 20, false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn written_messages_are_kept_when_all_replicas_fail_at_once() {
    let options = segments_of(4000);
    explore("total", &options, 1, 20, true);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn persisted_messages_are_kept_when_all_replicas_fail_at_once() {
    let options = topic_of(DurabilityPolicy::Persisted, 4000);
    explore("persisted total", &options, 1, 20, true);
}
