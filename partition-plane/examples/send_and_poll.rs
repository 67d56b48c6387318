//! Drives the partition plane of a single node on the in-memory disk: sends two messages to a
//! persisted topic, cuts the power, and polls them back.

use std::error::Error;

use biplane_journal::{Disk, MemoryDisk};
use biplane_partition_plane::{
    Config, ConsumerKey, DurabilityPolicy, GroupSpec, Input, Limits, Output, PartitionPlane,
    PollQuery, Strategy, TopicOptions, concat_parts,
};
use biplane_vsr::Timers;
use biplane_wire::{
    BatchBuilder, Batches, ClientId, ClusterId, Command, FrameBuffer, GroupId, Identifier, Message,
    Operation, Partitioning, ReplicaId, RequestNumber, RoutedRequestHeader, SendMessages,
    SendMetadata, Verify, View,
};

const NOW_MICROS: u64 = 1_700_000_000_000_000;
/// A poll reply starts with the partition id, the current offset and the count of messages.
const POLL_PREFIX_SIZE: usize = 16;

/// Opens the partition. `is_new` says that metadata has just created it.
fn open(disk: &mut MemoryDisk, group: GroupId, is_new: bool) -> PartitionPlane {
    let mut plane = PartitionPlane::new(Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count: 1,
        limits: Limits::default(),
        timers: Timers::default(),
        view_probe_attempts_max: 5,
        // A real driver draws it at random for each boot.
        seed: is_new.into(),
    });
    let spec = GroupSpec {
        group,
        created_revision: 1,
        created_view: View(0),
        is_new,
        options: TopicOptions {
            durability: DurabilityPolicy::Persisted,
            ..TopicOptions::default()
        },
        purge_generation: 0,
        deleted_up_to: 0,
    };
    let mut out = Vec::new();
    plane.open_group(spec, disk, &mut out);
    plane.step(
        Input::Tick {
            wall_micros: NOW_MICROS,
        },
        &mut out,
    );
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

fn send_request(group: GroupId) -> Result<FrameBuffer, Box<dyn Error>> {
    let mut batch = BatchBuilder::new();
    batch.push(1, NOW_MICROS, b"hello", &[])?;
    batch.push(2, NOW_MICROS, b"world", &[])?;
    // The driver has resolved this destination to `group`.
    let destination = SendMetadata {
        stream: Identifier::named("shop")?,
        topic: Identifier::named("orders")?,
        partitioning: Partitioning::PartitionId(0),
        messages_count: 2,
    };
    let body = SendMessages::encode(&destination, &batch.finish()?);
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.set_group(group);
    header.set_client(ClientId(7));
    header.set_session(1);
    header.set_request(RequestNumber(1));
    header.set_operation(Operation::SendMessages);
    Ok(Message::from_parts(header, &body).into_unique())
}

fn main() -> Result<(), Box<dyn Error>> {
    let group = GroupId::partition(0, 0, 0).expect("ids in range");
    let mut disk = MemoryDisk::new();
    let mut plane = open(&mut disk, group, true);

    let request = send_request(group)?;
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
    let mut plane = open(&mut disk, group, false);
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
        let body = concat_parts(&reply.body);
        for batch in Batches::new(&body[POLL_PREFIX_SIZE..], Verify::Checksums) {
            let batch = batch?;
            for message in batch.frames() {
                let payload = String::from_utf8(message.payload.to_vec())?;
                println!("offset {}: {payload}", batch.offset_of(&message));
                payloads.push(payload);
            }
        }
    }
    assert_eq!(payloads, ["hello", "world"]);
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
