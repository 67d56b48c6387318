//! Drives the partition plane of a single node on the in-memory disk: sends two messages to a
//! persisted topic, cuts the power, and polls them back.

use std::error::Error;

use biplane_journal::{Disk, MemoryDisk};
use biplane_partition_plane::{
    Conditions, Config, ConsumerKey, Coordination, DurabilityPolicy, Input, Limits, Log, Output,
    PartitionPlane, PollQuery, Strategy, TopicOptions, send_request,
};
use biplane_vsr::Timers;
use biplane_wire::{ClientId, ClusterId, GroupId, ReplicaId, RequestNumber};

const NOW_MICROS: u64 = 1_700_000_000_000_000;

/// Starts the node for the `boot`th time.
fn start(disk: &mut MemoryDisk, group: GroupId, boot: u64) -> PartitionPlane {
    let config = Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count: 1,
        limits: Limits::default(),
        timers: Timers::default(),
        view_probe_attempts_max: 5,
        // A real host draws it at random.
        seed: boot,
    };
    let mut plane = PartitionPlane::start(config, NOW_MICROS);
    let options = TopicOptions {
        durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    };
    let topology_revision = 1;
    let log = Log::new(group, topology_revision, options);
    let mut out = Vec::new();
    match boot {
        1 => plane.create(log, &mut out),
        _ => plane.rejoin(log, &mut out),
    }
    plane.recover(disk, &mut out);
    let coordination = Coordination::ByPlane { topology_revision };
    plane.tick(&Conditions::new(NOW_MICROS, coordination), &mut out);
    execute(&mut plane, disk, out);
    plane
}

/// Runs disk requests until none is left, and returns the other outputs.
fn execute(plane: &mut PartitionPlane, disk: &mut MemoryDisk, mut out: Vec<Output>) -> Vec<Output> {
    let mut others = Vec::new();
    loop {
        for output in out.drain(..) {
            match output {
                Output::Disk(request) => disk.submit(request),
                other => others.push(other),
            }
        }
        let Some(completion) = disk.poll() else {
            return others;
        };
        plane.step(Input::Disk(completion), &mut out);
    }
}

fn step(plane: &mut PartitionPlane, disk: &mut MemoryDisk, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    plane.step(input, &mut out);
    execute(plane, disk, out)
}

fn main() -> Result<(), Box<dyn Error>> {
    let group = GroupId::partition(0, 0, 0).expect("ids in range");
    let mut disk = MemoryDisk::new();
    let mut plane = start(&mut disk, group, 1);

    let request = send_request(group, ClientId(7), RequestNumber(1), &["hello", "world"])?;
    let outputs = step(
        &mut plane,
        &mut disk,
        Input::Submit {
            token: 1,
            group,
            request,
        },
    );
    let is_acknowledgement = |it: &Output| matches!(it, Output::Reply { status: 0, .. });
    assert!(outputs.iter().any(is_acknowledgement));
    println!("the send is acknowledged; the power fails");

    disk.crash_losing_all();
    let mut plane = start(&mut disk, group, 2);
    let query = PollQuery {
        key: ConsumerKey::Consumer(1),
        strategy: Strategy::First,
        count: 10,
        auto_commit: false,
        primary_only: false,
    };
    let mut payloads = Vec::new();
    for output in step(
        &mut plane,
        &mut disk,
        Input::Poll {
            token: 2,
            group,
            query,
        },
    ) {
        let Output::PollReply { reply, .. } = output else {
            continue;
        };
        for (offset, payload) in reply.messages()? {
            let text = String::from_utf8(payload)?;
            println!("offset {offset}: {text}");
            payloads.push(text);
        }
    }
    assert_eq!(payloads, ["hello", "world"]);
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
