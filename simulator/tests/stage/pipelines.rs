//! The official SDKs of protocol 0.11 under load and faults, with the server's default timers.
//! O35 judges every answer and every stored send.

use biplane_simulator::Options;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::planes::Mishap;
use biplane_simulator::play::{Play, Sdk, Task};
use biplane_simulator::prng::Prng;
use biplane_wire::request::PartitionsRequest;
use biplane_wire::{Codec as _, GroupId, Operation};

use super::{FIRST, Stage, partition, perform_with};
use crate::sample::sample;

/// Milliseconds after a fault from which O35 permits no refusal.
const RECOVERY: u64 = 1_100;
/// Milliseconds between two rounds of tasks.
const PACE: u64 = 10;
/// Milliseconds in which clients must finish. One request alone may take 30 s.
const DEADLINE: u64 = 90_000;
const MIXED: [Sdk; 5] = [
    Sdk::Java(160),
    Sdk::Java(8),
    Sdk::Go,
    Sdk::CSharp,
    Sdk::Rust,
];
/// Seeds take these settings in turn.
const SETTINGS: [&[&str]; 5] = [
    &[],
    &["batches=true"],
    &["shards=2", "synctime=2"],
    &["depth=1", "cipher=true"],
    &["shards=3", "batches=true", "rate=8192"],
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    PausedBackups,
    Freeze,
    HandoverAndBack,
    IsolatedPrimary,
    CrashedBackups,
    CrashedPrimary,
    StoppedPrimary,
    HungDisk,
}

/// Applications that use a topic with two partitions.
struct Applications<'a> {
    stage: &'a mut Stage,
    sdks: &'a [Sdk],
    prng: Prng,
}

fn perform(seed: u64, replicas: u8, sdks: &[Sdk], script: impl Fn(&mut Applications<'_>)) {
    let settings = SETTINGS[seed as usize % SETTINGS.len()];
    let timers = |options: &mut Options| options.timers = biplane_vsr::Timers::default();
    perform_with(&[seed], replicas, settings, timers, |stage| {
        stage.create_topic(["replicated", "persisted"][seed.count_ones() as usize % 2]);
        let second = PartitionsRequest {
            stream: FIRST,
            topic: FIRST,
            count: 1,
        };
        stage.request(Operation::CreatePartitions, &second.encode());
        stage.write(1);
        let primary = stage.play.primary(partition());
        for &sdk in sdks {
            let client = stage.play.add_client(sdk, primary);
            stage.play.assign(client, Task::Send(partition()));
        }
        stage.play.run(RECOVERY);
        let prng = Prng::new(seed);
        let mut applications = Applications { stage, sdks, prng };
        script(&mut applications);
        applications.finish();
    });
}

impl Applications<'_> {
    /// Gives every client a task so many times.
    fn assign(&mut self, task: Task, count: usize) {
        for client in 0..self.sdks.len() {
            (0..count).for_each(|_| self.stage.play.assign(client, task));
        }
    }

    /// Gives the clients drawn tasks for so long, now and then as many as they have capacity for.
    fn work(&mut self, milliseconds: u64) {
        let tasks = [
            Task::Send(partition()),
            Task::Send(GroupId::partition(0, 0, 1).expect("small ids")),
            Task::StoreOffset(partition()),
            Task::Ping,
            Task::CreateStream,
        ];
        for _ in 0..milliseconds.div_ceil(PACE) {
            for (client, sdk) in self.sdks.iter().enumerate() {
                let in_flight_max = if let Sdk::Java(count) = *sdk {
                    count
                } else {
                    1
                };
                let room = in_flight_max.saturating_sub(self.stage.play.open_tasks(client));
                let wanted = [0, 1, room][self.prng.weighted(&[150, 49, 1])];
                for _ in 0..wanted.min(room) {
                    let task = tasks[self.prng.weighted(&[150, 35, 8, 4, 3])];
                    self.stage.play.assign(client, task);
                }
            }
            self.stage.play.run(PACE);
        }
    }

    #[track_caller]
    fn finish(&mut self) {
        let clients = self.sdks.len();
        let is_done = |play: &Play| (0..clients).all(|client| play.open_tasks(client) == 0);
        let is_done = self.stage.play.run_while_not(DEADLINE, is_done);
        self.stage.expect(is_done, "the clients finish");
    }

    #[track_caller]
    fn expect_none(&mut self, event: &str) {
        self.finish();
        let count = self.stage.play.counted(event);
        self.stage
            .expect(count == 0, &format!("no {event}, and not {count}"));
    }

    #[track_caller]
    fn await_event(&mut self, event: &str) {
        let has_come = self
            .stage
            .play
            .run_while_not(DEADLINE, |play| play.counted(event) > 0);
        self.stage.expect(has_come, event);
    }

    fn order(&mut self, mishap: Mishap) {
        let primary = self.stage.play.primary(GroupId::METADATA);
        self.stage.play.suffer(primary, mishap, 0);
    }

    fn on_backups(&mut self, primary: u8, act: impl Fn(&mut Play, u8)) {
        for node in (0..self.stage.replicas).filter(|node| *node != primary) {
            act(&mut self.stage.play, node);
        }
    }

    /// The fault lasts so long, and the applications work on.
    fn suffer(&mut self, fault: Fault, milliseconds: u64) {
        let primary = self.stage.play.primary(partition());
        let next = self.stage.play.backup(partition());
        let kill = |play: &mut Play, node| play.crash(node, CrashMode::KeepAll);
        match fault {
            Fault::PausedBackups => self.on_backups(primary, Play::pause),
            Fault::Freeze => self.order(Mishap::Freeze),
            Fault::HandoverAndBack => self.order(Mishap::Lead(next)),
            Fault::IsolatedPrimary => self.stage.play.isolate(primary),
            Fault::CrashedBackups => self.on_backups(primary, kill),
            Fault::CrashedPrimary => self.stage.play.crash(primary, CrashMode::Subset),
            Fault::StoppedPrimary => self.stage.stop(primary),
            Fault::HungDisk => self
                .stage
                .play
                .suffer(primary, Mishap::HungDisk, milliseconds),
        }
        self.work(milliseconds);
        match fault {
            Fault::PausedBackups => self.on_backups(primary, Play::resume),
            Fault::Freeze => self.order(Mishap::Thaw),
            Fault::HandoverAndBack => self.stage.play.suffer(next, Mishap::Lead(primary), 0),
            Fault::IsolatedPrimary => self.stage.play.heal_network(),
            Fault::CrashedBackups => self.on_backups(primary, Play::start),
            Fault::CrashedPrimary | Fault::StoppedPrimary => self.stage.play.start(primary),
            Fault::HungDisk => {}
        }
    }
}

/// Each client has 150 sends, a store and a ping in flight while the backups pause for a second.
fn pause_backups(applications: &mut Applications<'_>) {
    let primary = applications.stage.play.primary(partition());
    applications.on_backups(primary, Play::pause);
    applications.assign(Task::Send(partition()), 150);
    applications.assign(Task::StoreOffset(partition()), 1);
    applications.assign(Task::Ping, 1);
    applications.assign(Task::Send(partition()), 30);
    applications.stage.play.run(1_000);
    applications.on_backups(primary, Play::resume);
    applications.expect_none("SDK repeats");
    applications.expect_none("SDK errors");
}

/// A freeze refuses one request, and ends. So many newer ones arrive before its repeat.
fn overtake(applications: &mut Applications<'_>, task: Task, newer: usize) {
    applications.order(Mishap::Freeze);
    applications.stage.play.run(200);
    applications.assign(task, 1);
    applications.stage.play.run(9);
    applications.order(Mishap::Thaw);
    applications.stage.play.run(25);
    applications.assign(task, newer);
    applications.await_event("SDK repeats");
    applications.expect_none("SDK errors");
    applications.expect_none("SDK moves");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_wait_in_order_while_the_backups_pause() {
    perform(0, 3, &[Sdk::Java(160); 4], pause_backups);
}

#[test]
fn a_refused_send_is_stored_before_newer_ones() {
    perform(0, 3, &[Sdk::Java(160)], |applications| {
        overtake(applications, Task::Send(partition()), 5);
    });
}

#[test]
fn a_refused_stream_is_created_although_a_newer_one_arrives_first() {
    perform(0, 3, &[Sdk::Java(160)], |applications| {
        overtake(applications, Task::CreateStream, 1);
    });
}

#[test]
fn a_write_with_the_header_of_an_earlier_login_is_replayed() {
    perform(0, 1, &[Sdk::Go], |applications| {
        applications.stage.stop(0);
        applications.stage.play.start(0);
        applications.stage.settle();
        applications.assign(Task::Send(partition()), 3);
        applications.await_event("SDK writes with a stale header");
        applications.expect_none("SDK errors");
    });
}

#[test]
fn a_recognised_repeat_gets_a_confirmation() {
    perform(0, 3, &[Sdk::Go, Sdk::CSharp], |applications| {
        let primary = applications.stage.play.primary(partition());
        applications.on_backups(primary, Play::pause);
        applications.assign(Task::Send(partition()), 1);
        applications.await_event("SDK answers 57");
        applications.on_backups(primary, Play::resume);
        applications.expect_none("SDK errors");
        applications.expect_none("SDK moves");
    });
}

#[test]
fn a_ping_does_not_wait_for_a_metadata_write() {
    perform(0, 3, &[Sdk::Java(2)], |applications| {
        let primary = applications.stage.play.primary(GroupId::METADATA);
        applications.on_backups(primary, Play::pause);
        applications.assign(Task::CreateStream, 1);
        applications.assign(Task::Ping, 1);
        applications.stage.play.run(200);
        applications.on_backups(primary, Play::resume);
        applications.expect_none("SDK errors");
    });
}

#[test]
fn a_renumbered_send_does_not_wait_for_its_old_number() {
    perform(0, 3, &[Sdk::Rust], |applications| {
        applications.order(Mishap::Freeze);
        applications.stage.play.run(200);
        applications.assign(Task::Send(partition()), 1);
        applications.stage.play.run(2_100);
        applications.order(Mishap::Thaw);
        applications.await_event("SDK requests renumbered");
        let stage = &mut *applications.stage;
        let is_done = stage.play.run_while_not(40, |play| play.open_tasks(0) == 0);
        stage.expect(is_done, "a confirmation at once");
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn load_alone_refuses_nothing() {
    for seed in 0..5 {
        perform(
            seed,
            [3, 1, 5][seed as usize % 3],
            &[Sdk::Java(160); 8],
            pause_backups,
        );
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refused_request_outlasts_more_newer_ones_than_a_node_remembers() {
    for seed in 0..5 {
        for task in [
            Task::Send(partition()),
            Task::StoreOffset(partition()),
            Task::CreateStream,
        ] {
            perform(seed, 3, &[Sdk::Java(160)], |applications| {
                overtake(applications, task, 140)
            });
        }
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn all_sdks_get_true_answers_through_faults() {
    let faults = [
        Fault::PausedBackups,
        Fault::Freeze,
        Fault::HandoverAndBack,
        Fault::IsolatedPrimary,
        Fault::CrashedBackups,
        Fault::CrashedPrimary,
        Fault::StoppedPrimary,
        Fault::HungDisk,
    ];
    // Two are shorter than a client's repeats, and the third is about the heartbeat timeout.
    let durations = [(30, 300), (300, 1_800), (4_000, 6_500)];
    let seeds = std::env::var("BIPLANE_PIPELINE_SEEDS");
    let seeds = seeds.map_or(24, |count| count.parse().expect("a number"));
    for seed in sample(2, 0..seeds) {
        let fault = faults[seed as usize / durations.len() % faults.len()];
        let (shortest, longest) = durations[seed as usize % durations.len()];
        perform(seed, 3, &MIXED, |applications| {
            applications.work(200);
            let milliseconds = applications.prng.between(shortest, longest);
            applications.suffer(fault, milliseconds);
            applications.work(RECOVERY + 200);
            applications.expect_none("SDK timeouts");
        });
    }
}
