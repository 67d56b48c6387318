//! Drives the metadata plane of a single node on the in-memory disk: opens a session, creates a
//! stream, cuts the power, and finds the stream again.

use biplane_journal::{Disk, MemoryDisk};
use biplane_metadata_plane::io::{Input, Outcome, Output, RegisterOutcome};
use biplane_metadata_plane::preflight::{self, Caller, Supplied};
use biplane_metadata_plane::{Config, Limits, MetadataPlane, RootUser, Start, Timers};
use biplane_wire::{
    Checksum, ClientId, ClusterId, Command, FrameBuffer, GroupId, Identifier, Message, Operation,
    ReplicaId, RequestNumber, RoutedRequestHeader, View,
};

const CLIENT: ClientId = ClientId(7);
const ROOT: u32 = 0;

/// Reads the disk, and finishes the writes that the start asks for.
fn open(disk: &mut MemoryDisk, boot: u8) -> MetadataPlane {
    let config = Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count: 1,
        // The plane stores password hashes; its driver computes them.
        root: RootUser {
            username: "iggy".into(),
            password_hash: "a PHC string".into(),
        },
        limits: Limits::default(),
        timers: Timers::default(),
        // A real driver draws both at random for each boot. The incarnation is odd.
        incarnation: u128::from(boot) << 1 | 1,
        seed: boot.into(),
    };
    let start = Start::new(1_700_000_000_000_000, View(0));
    let opened = MetadataPlane::start(config, start, disk);
    let (mut plane, out) = opened.expect("an intact disk");
    execute(&mut plane, disk, out);
    plane
}

/// Runs disk requests until none is left, and returns the other outputs.
fn execute(plane: &mut MetadataPlane, disk: &mut MemoryDisk, mut out: Vec<Output>) -> Vec<Output> {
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

fn step(plane: &mut MetadataPlane, disk: &mut MemoryDisk, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    plane.step(input, &mut out);
    execute(plane, disk, out)
}

fn create_stream_request(plane: &MetadataPlane, session: u64) -> FrameBuffer {
    // The body as a client sends it: the name, after its length.
    let (operation, sent) = (Operation::CreateStream, b"\x06orders");
    let caller = Caller {
        user_id: Some(ROOT),
        client: CLIENT,
        tokens_max: 100,
    };
    let body = preflight::rewrite(plane.state(), &caller, operation, sent, Supplied::Nothing);
    let mut header = RoutedRequestHeader::new(Command::Request);
    header.set_group(GroupId::METADATA);
    header.set_client(CLIENT);
    header.set_session(session);
    header.set_request(RequestNumber(1));
    header.set_request_checksum(Checksum::of(sent));
    header.set_operation(operation);
    Message::from_parts(header, &body.expect("a valid request")).into_unique()
}

fn main() {
    let mut disk = MemoryDisk::new();
    let mut plane = open(&mut disk, 1);

    let register = Input::Register {
        token: 1,
        client: CLIENT,
        user_id: ROOT,
    };
    let outputs = step(&mut plane, &mut disk, register);
    let session = outputs.iter().find_map(|output| match output {
        Output::Registered {
            outcome: RegisterOutcome::Registered { session, .. },
            ..
        } => Some(*session),
        _ => None,
    });
    let session = session.expect("a session");
    println!("opened session {session}");

    let request = create_stream_request(&plane, session);
    for output in step(&mut plane, &mut disk, Input::Submit { token: 2, request }) {
        if let Output::Reply { outcome, .. } = output {
            println!("{outcome:?}");
            assert!(matches!(outcome, Outcome::Committed { code: 0, .. }));
        }
    }

    disk.crash_losing_all();
    let plane = open(&mut disk, 2);
    let name = Identifier::named("orders").expect("a valid name");
    assert!(plane.state().streams().stream(&name).is_some());
    println!("the stream survived the power cut");
}

#[test]
fn runs() {
    main();
}
