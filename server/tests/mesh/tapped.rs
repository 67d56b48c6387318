//! Records every replica link of a real cluster, and checks the bytes against chapters 01 and 02 of
//! the specification.
//!
//! The checks read fields at their specified offsets and call the hash libraries directly. They use
//! nothing of `biplane_wire` or `biplane_handshake`, so a mistake that our encoder and our decoder
//! share cannot hide. Only the client that makes the load uses our encoder.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use biplane_wire::request::CreateTopic;
use biplane_wire::{Codec as _, ErrorCode, Identifier, Name, Operation, Options};
use xxhash_rust::xxh3::xxh3_64;

use super::nodes::{SECRET, auth, primary_named_by, setup};
use crate::support::bodies::stream_body;
use crate::support::deployment::Deployment;
use crate::support::ports::ClaimedPort;
use crate::support::proxy::{Proxy, Recording};
use crate::support::raw_client::{RawError, send_body};

const NODES: usize = 3;
/// The name of the stream and of its topic.
const NAME: &str = "tapped";
const HEADER_SIZE: usize = 256;
const METADATA_GROUP: u128 = 1 << 63;
/// Stream 0, topic 0, partition 0.
const PARTITION_GROUP: u128 = 0;

// Values of the command byte.
const PREPARE: u8 = 6;
const PREPARE_OK: u8 = 7;
const COMMIT: u8 = 9;
const START_VIEW_CHANGE: u8 = 10;
const DO_VIEW_CHANGE: u8 = 11;
const START_VIEW: u8 = 12;
const HELLO: u8 = 14;
const CHALLENGE: u8 = 15;
const FINISH: u8 = 16;
const REPAIR_PREPARE: u8 = 19;
const FORWARD_REGISTER: u8 = 26;

// Fields of every header.
const CHECKSUM: Range<usize> = 0..16;
const CHECKSUM_BODY: Range<usize> = 16..32;
const CLUSTER: Range<usize> = 32..48;
const SIZE: Range<usize> = 48..52;
const VIEW: Range<usize> = 52..56;
const COMMAND: usize = 60;
const REPLICA: usize = 61;
const RESERVED: Range<usize> = 62..128;

// Fields of the handshake's frames.
const NONCE: Range<usize> = 128..160;
const MAC: Range<usize> = 160..192;

// Fields of a `Prepare`.
const PARENT: Range<usize> = 144..160;
const OP: Range<usize> = 176..184;
const GROUP: Range<usize> = 216..224;

// Fields of a `PrepareOk`.
const ACKNOWLEDGED_IDENTITY: Range<usize> = 144..160;
const ACKNOWLEDGED_OP: Range<usize> = 160..168;
const ACKNOWLEDGED_GROUP: Range<usize> = 200..208;

/// The proxy at which one node's roster places another node.
pub(super) struct Tap {
    dialer: usize,
    acceptor: usize,
    pub(super) proxy: Proxy,
    _port: ClaimedPort,
}

#[test]
fn frames_of_a_real_cluster_follow_the_specification() {
    let setup = setup(NODES, false);
    let cluster = blake3::hash(setup.name.as_bytes()).as_bytes()[..16].to_vec();
    let mut nodes = Deployment::new(setup);
    let taps = tap_all_pairs(&nodes);
    replicate_and_fail_over(&mut nodes, &taps);

    let mut sent = Vec::new();
    for tap in &taps {
        let (dialer, acceptor) = (tap.dialer, tap.acceptor);
        let connections = tap.proxy.recordings();
        if dialer > acceptor {
            assert!(connections.is_empty(), "{dialer} dialed {acceptor}");
            continue;
        }
        let mut handshakes = 0;
        for connection in &connections {
            handshakes += usize::from(check_connection(tap, connection, &cluster, &mut sent));
        }
        assert!(handshakes > 0, "{dialer} never reached {acceptor}");
    }
    check_hash_chains(&sent);

    let commands: BTreeSet<u8> = sent.iter().map(|frame| frame[COMMAND]).collect();
    for command in [
        PREPARE,
        PREPARE_OK,
        COMMIT,
        START_VIEW_CHANGE,
        DO_VIEW_CHANGE,
        START_VIEW,
        FORWARD_REGISTER,
    ] {
        assert!(commands.contains(&command), "no {command} in {commands:?}");
    }
}

/// Gives each node a tap of its own for each peer, so that a tap shows who dialed.
pub(super) fn tap_all_pairs(nodes: &Deployment) -> Vec<Tap> {
    let mut taps = Vec::new();
    for dialer in nodes.all() {
        for acceptor in nodes.all().filter(|other| *other != dialer) {
            let port = ClaimedPort::any();
            let proxy = Proxy::start(port.port(), nodes.ports(acceptor).replica.port());
            proxy.record();
            taps.push(Tap {
                dialer,
                acceptor,
                proxy,
                _port: port,
            });
        }
        nodes.configure_routed(dialer, &auth(SECRET), |peer| {
            let mut own = taps.iter().filter(|tap| tap.dialer == dialer);
            let tap = own.find(|tap| tap.acceptor == peer)?;
            Some(tap.proxy.port())
        });
    }
    taps
}

/// Writes to both planes, before and after the primary is killed. No node runs afterwards.
fn replicate_and_fail_over(nodes: &mut Deployment, taps: &[Tap]) {
    nodes.start_all();
    nodes.wait_serving();
    write(nodes, Operation::CreateStream, &stream_body(NAME));
    let topic = CreateTopic {
        stream: Identifier::named(NAME).expect("a name"),
        partitions: 1,
        name: Name::new(NAME).expect("a name"),
        options: Options::EMPTY,
    };
    write(nodes, Operation::CreateTopic, &topic.encode());
    let send = |nodes: &mut Deployment, id| {
        let body = send_body(NAME, NAME, 0, id, b"payload");
        write(nodes, Operation::SendMessages, &body);
    };
    (1..=3).for_each(|id| send(nodes, id));
    let primary = primary_named_by(nodes, 0);
    nodes.kill(&[primary]);
    // A proxy does not pass a dialer's reset on, and the backups would wait for their timeout.
    for tap in taps.iter().filter(|tap| tap.dialer == primary) {
        tap.proxy.reset_all();
    }
    (4..=6).for_each(|id| send(nodes, id));
    nodes.kill_all();
}

/// Repeats a write at all running nodes until it has committed.
fn write(nodes: &mut Deployment, operation: Operation, body: &[u8]) {
    let exists = [
        ErrorCode::StreamNameAlreadyExists,
        ErrorCode::TopicNameAlreadyExists,
    ]
    .map(ErrorCode::as_u32);
    nodes.wait(&format!("{operation:?}"), |nodes| {
        let mut refusals = Vec::new();
        for node in nodes.running() {
            let login = nodes.login(node);
            match login.and_then(|mut client| client.write(operation, body)) {
                Ok(_) => return Ok(()),
                // An earlier attempt has committed after all.
                Err(RawError::Rejected(code)) if exists.contains(&code) => return Ok(()),
                Err(error) => refusals.push(error.to_string()),
            }
        }
        Err(refusals.join(", "))
    });
}

/// Checks one connection, and adds the frames behind its handshake to `sent`. Returns whether the
/// handshake was completed.
fn check_connection(
    tap: &Tap,
    connection: &Recording,
    cluster: &[u8],
    sent: &mut Vec<Vec<u8>>,
) -> bool {
    let from_dialer = frames(&connection.from_dialer);
    let from_acceptor = frames(&connection.from_acceptor);
    for (sender, frames) in [(tap.dialer, &from_dialer), (tap.acceptor, &from_acceptor)] {
        for frame in frames {
            assert_eq!(&frame[CLUSTER], cluster, "the cluster id");
            assert!(frame[RESERVED].iter().all(|byte| *byte == 0));
            // A prepare names the primary that built it, whichever replica passes it on.
            if !is_prepare(frame) {
                assert_eq!(usize::from(frame[REPLICA]), sender, "the sender's id");
            }
        }
    }
    let ([hello, finish, up @ ..], [challenge, down @ ..]) = (&from_dialer[..], &from_acceptor[..])
    else {
        assert!(from_dialer.len() <= 1 && from_acceptor.len() <= 1);
        return false;
    };
    let commands = [hello, challenge, finish].map(|frame| frame[COMMAND]);
    assert_eq!(commands, [HELLO, CHALLENGE, FINISH]);
    assert_eq!(finish[MAC], mac(hello, challenge, 1), "the dialer's MAC");
    assert_eq!(challenge[MAC], mac(hello, challenge, 2), "the acceptor's");
    for frame in up.iter().chain(down) {
        check_checksums(frame);
        sent.push(frame.to_vec());
    }
    true
}

/// Splits a byte stream into frames. A killed node may leave the last one incomplete.
pub(super) fn frames(mut stream: &[u8]) -> Vec<&[u8]> {
    let mut frames = Vec::new();
    while stream.len() >= HEADER_SIZE {
        let size = usize::try_from(number(stream, SIZE)).expect("32 bits");
        assert!(size >= HEADER_SIZE, "a frame of {size} bytes");
        let Some((frame, rest)) = stream.split_at_checked(size) else {
            break;
        };
        frames.push(frame);
        stream = rest;
    }
    frames
}

/// Computes a MAC of a handshake without TLS: the dialer's for `direction` 1, the acceptor's for 2.
fn mac(hello: &[u8], challenge: &[u8], direction: u8) -> [u8; 32] {
    let context = "apache-iggy replica-auth v1 psk->mac-key";
    let key = blake3::derive_key(context, SECRET.as_bytes());
    let transcript: [&[u8]; 7] = [
        b"apache-iggy replica-auth v1",
        &hello[CLUSTER],
        &[hello[REPLICA], challenge[REPLICA]],
        &hello[NONCE],
        &challenge[NONCE],
        // The mode, and the value that TLS would export.
        &[0; 33],
        &[direction],
    ];
    *blake3::keyed_hash(&key, &transcript.concat()).as_bytes()
}

/// Checks the identity of a prepare or the seal of any other frame, and the checksum of the body.
fn check_checksums(frame: &[u8]) {
    let (command, body) = (frame[COMMAND], &frame[HEADER_SIZE..]);
    let (checksum, is_body_sealed) = match command {
        PREPARE | REPAIR_PREPARE => {
            let mut header = frame[..HEADER_SIZE].to_vec();
            header[CHECKSUM].fill(0);
            header[VIEW].fill(0);
            header[COMMAND] = PREPARE;
            (hash(&header), number(frame, GROUP) == METADATA_GROUP)
        }
        7 | 9..=12 | 17 | 18 | 20..=29 => (
            hash(&frame[CHECKSUM.end..HEADER_SIZE]),
            matches!(command, DO_VIEW_CHANGE | START_VIEW) && !body.is_empty(),
        ),
        _ => panic!("command {command} has no place behind a handshake"),
    };
    assert_eq!(number(frame, CHECKSUM), checksum, "command {command}");
    let body_seal = if is_body_sealed { hash(body) } else { 0 };
    assert_eq!(number(frame, CHECKSUM_BODY), body_seal, "command {command}");
}

/// Checks that each prepare names its predecessor by identity, and each `PrepareOk` its prepare.
fn check_hash_chains(sent: &[Vec<u8>]) {
    let prepares = || sent.iter().filter(|frame| is_prepare(frame));
    // By identity, since a view change may give the op of an uncommitted prepare to another one.
    let ops: BTreeMap<u128, (u128, u128)> = prepares()
        .map(|it| (number(it, CHECKSUM), (number(it, GROUP), number(it, OP))))
        .collect();
    for prepare in prepares() {
        let (group, op) = (number(prepare, GROUP), number(prepare, OP));
        let parent = number(prepare, PARENT);
        if op == 1 {
            assert_eq!(parent, 0, "the first parent of group {group}");
        } else {
            assert_eq!(ops.get(&parent), Some(&(group, op - 1)), "the parent");
        }
    }
    for frame in sent.iter().filter(|frame| frame[COMMAND] == PREPARE_OK) {
        let group = number(frame, ACKNOWLEDGED_GROUP);
        let op = number(frame, ACKNOWLEDGED_OP);
        let identity = number(frame, ACKNOWLEDGED_IDENTITY);
        assert_eq!(ops.get(&identity), Some(&(group, op)), "a PrepareOk");
    }
    for group in [METADATA_GROUP, PARTITION_GROUP] {
        let has_chain = ops.values().any(|op| *op == (group, 6));
        assert!(has_chain, "group {group} has fewer than six ops");
    }
}

fn is_prepare(frame: &[u8]) -> bool {
    matches!(frame[COMMAND], PREPARE | REPAIR_PREPARE)
}

/// Reads a little-endian field.
fn number(frame: &[u8], field: Range<usize>) -> u128 {
    let bytes = frame[field].iter().rev();
    bytes.fold(0, |number, byte| number << 8 | u128::from(*byte))
}

/// Returns the 64-bit XXH3, widened as in a header.
fn hash(bytes: &[u8]) -> u128 {
    u128::from(xxh3_64(bytes))
}
