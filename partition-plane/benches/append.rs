//! Batches through one replica and through three, polls of the tail, and ticks of idle groups.
//!
//! The disk answers at once and keeps nothing: what is measured is the plane. Each benchmark
//! prints what it moved, so that a faster run that did less shows.

#[path = "../tests/support/bare.rs"]
mod bare;

use std::hint::black_box;

use biplane_journal::{DiskCompletion, DiskOp, DiskReply, DiskRequest, ReadBytes};
use biplane_partition_plane::{
    Conditions, Coordination, Input, Log, Output, PartitionPlane, TopicOptions,
};
use biplane_wire::{ReplicaId, decode_replica};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};

use self::bare::{Nothing, WALL, batch, config, group, poll, submit};

fn complete(request: DiskRequest) -> Input {
    let DiskRequest { queue, token, op } = request;
    let reply = match op {
        DiskOp::Read { .. } => DiskReply::Data(ReadBytes::copy_of(&[])),
        _ => DiskReply::Done,
    };
    Input::Disk(DiskCompletion {
        queue,
        token,
        result: Ok(reply),
    })
}

/// Planes joined without a queue of their own: frames and requests are handed over at once.
struct World {
    planes: Vec<PartitionPlane>,
    work: Vec<(usize, Input)>,
    out: Vec<Output>,
    replies: u64,
    body_bytes: u64,
}

impl World {
    fn new(count: u8, groups: u32) -> Self {
        let plane = |replica| PartitionPlane::start(config(replica, count), WALL);
        let planes = (0..count).map(plane).collect();
        let (work, out) = (Vec::new(), Vec::new());
        let mut world = Self {
            planes,
            work,
            out,
            replies: 0,
            body_bytes: 0,
        };
        for at in 0..usize::from(count) {
            for partition in 0..groups {
                let log = Log::new(group(partition), 1, TopicOptions::default());
                world.planes[at].create(log, &mut world.out);
            }
            world.planes[at].recover(&Nothing, &mut world.out);
            world.take(at);
        }
        world.tick(WALL);
        world
    }

    fn tick(&mut self, wall_micros: u64) {
        let conditions = Conditions::new(
            wall_micros,
            Coordination::ByPlane {
                topology_revision: 1,
            },
        );
        for at in 0..self.planes.len() {
            self.planes[at].tick(&conditions, &mut self.out);
            self.take(at);
        }
        self.run();
    }

    fn take(&mut self, at: usize) {
        for output in self.out.drain(..) {
            match output {
                Output::Disk(request) => self.work.push((at, complete(request))),
                Output::Send { to, message } => {
                    let frame = decode_replica(message).expect("our own frames decode");
                    let from = ReplicaId(u8::try_from(at).expect("few replicas"));
                    self.work
                        .push((usize::from(to.0), Input::Frame { from, frame }));
                }
                Output::Reply { status, .. } => {
                    assert_eq!(status, 0);
                    self.replies += 1;
                }
                Output::PollReply { reply, .. } => self.body_bytes += reply.body_len as u64,
                _ => {}
            }
        }
    }

    fn step(&mut self, at: usize, input: Input) {
        self.planes[at].step(input, &mut self.out);
        self.take(at);
    }

    fn run(&mut self) {
        while !self.work.is_empty() {
            for (at, input) in std::mem::take(&mut self.work) {
                self.step(at, input);
            }
        }
    }
}

fn appends(criterion: &mut Criterion) {
    for replicas in [1u8, 3] {
        for (count, payload) in [(1000, 1000), (1000, 100), (1, 100)] {
            let batch = batch(count, payload);
            let name = format!("append/{replicas} replicas/{count} x {payload} bytes");
            let mut group = criterion.benchmark_group(name);
            group.throughput(Throughput::Bytes(batch.len() as u64));
            let mut world = World::new(replicas, 1);
            let mut number = 0;
            group.bench_function("batch", |bencher| {
                bencher.iter_batched(
                    || {
                        number += 1;
                        submit(number, &batch, u32::try_from(count).expect("few messages"))
                    },
                    |input| {
                        let replies = world.replies;
                        world.step(0, input);
                        world.run();
                        // A plane acknowledges only what each tick grants.
                        while world.replies == replies {
                            world.tick(WALL);
                        }
                    },
                    BatchSize::LargeInput,
                );
            });
            group.finish();
            println!("confirmed {} of {number}", world.replies);
            assert_eq!(world.replies, number);
        }
    }
}

fn polls(criterion: &mut Criterion) {
    let mut world = World::new(1, 1);
    let batch = batch(1000, 1000);
    for number in 1..=10 {
        world.tick(WALL);
        world.step(0, submit(number, &batch, 1000));
        world.run();
    }
    let mut bench = criterion.benchmark_group("poll/memory");
    for (name, offset, count) in [("whole batch", 3000, 1000), ("slice", 3500, 100)] {
        bench.bench_function(name, |bencher| {
            bencher.iter(|| {
                world.step(0, poll(offset, count));
                black_box(world.body_bytes)
            });
        });
    }
    bench.finish();
    println!("polled {} bytes", world.body_bytes);
}

fn ticks(criterion: &mut Criterion) {
    let mut world = World::new(3, 5000);
    for _ in 0..10 {
        world.tick(WALL);
    }
    let mut micros = WALL;
    criterion.bench_function("tick/5000 idle groups on 3 replicas", |bencher| {
        bencher.iter(|| {
            micros += 10_000;
            world.tick(micros);
        });
    });
    let led = world.planes[0].groups().filter(|group| {
        world.planes[0]
            .status(*group)
            .is_some_and(|status| status.is_primary)
    });
    println!("{} groups led", led.count());
}

criterion_group!(benches, appends, polls, ticks);
criterion_main!(benches);
