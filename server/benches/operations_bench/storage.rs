//! What stored data costs a single node: the time to its first poll, and the scrub.

use std::fs::{self, File};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::{CreateStream, CreateTopic, TopicRequest};
use biplane_wire::{
    BatchBuilder, Codec as _, Identifier, Name, Operation, Options, Partitioning, SendMessages,
    SendMetadata,
};
use rustix::fs::{Advice, fadvise};

use crate::print_figure;
use crate::support::Random;
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError};

const STREAM: &str = "storage";
const STORED: &str = "stored";
const SENT: &str = "sent";
/// A batch has 100 messages of 1,000 bytes with their headers.
const BATCH_MESSAGES: u32 = 100;
const PAYLOAD_BYTES: usize = 1_000 - 48;
const BATCHES_PER_MEGABYTE: u64 = 10;
const START_LIMIT: Duration = Duration::from_secs(600);
const SCRUBBED: &str = "biplane_scrub_bytes_total";

fn named(name: &str) -> Identifier<'_> {
    Identifier::named(name).expect("a name")
}

/// Repeats the request while the node asks for that.
pub(crate) fn write(raw: &mut RawClient, operation: Operation, body: &[u8]) {
    let start = Instant::now();
    raw.next_request();
    while let Err(error) = raw.write(operation, body) {
        let is_transient = matches!(
            error,
            RawError::Status(57 | 58) | RawError::Rejected(57 | 58)
        );
        assert!(
            is_transient && start.elapsed() < START_LIMIT,
            "{operation:?}: {error}"
        );
        thread::sleep(Duration::from_millis(1));
    }
}

fn send(raw: &mut RawClient, topic: &str, megabytes: u64) {
    let (mut batch, mut random) = (BatchBuilder::new(), Random::new(1));
    for id in 1..=BATCH_MESSAGES {
        let pushed = batch.push(id.into(), 1, &random.bytes(PAYLOAD_BYTES), &[]);
        pushed.expect("a small message");
    }
    let metadata = SendMetadata {
        stream: named(STREAM),
        topic: named(topic),
        partitioning: Partitioning::PartitionId(0),
        messages_count: BATCH_MESSAGES,
    };
    let body = SendMessages::encode(&metadata, &batch.finish().expect("a batch"));
    for _ in 0..megabytes * BATCHES_PER_MEGABYTE {
        write(raw, Operation::SendMessages, &body);
    }
}

/// A stopped node with default settings that stores so much in one partition.
fn filled(program: &Path, megabytes: u64) -> Deployment {
    let mut node = Deployment::new(Setup {
        program: program.to_owned(),
        ..Setup::new(1)
    });
    start(&mut node);
    // A password hash would be a large and constant part of every start.
    node.issue_access_token(0);
    let (mut raw, options) = (node.raw(0), Options::EMPTY);
    let name = Name::new(STREAM).expect("a name");
    write(
        &mut raw,
        Operation::CreateStream,
        &CreateStream { name, options }.encode(),
    );
    for topic in [STORED, SENT] {
        let create = CreateTopic {
            stream: named(STREAM),
            partitions: 1,
            name: Name::new(topic).expect("a name"),
            options: Options::EMPTY,
        };
        write(&mut raw, Operation::CreateTopic, &create.encode());
    }
    send(&mut raw, STORED, megabytes);
    node.stop_all();
    node
}

fn start(node: &mut Deployment) {
    node.start(0);
    node.wait_ready(0);
}

/// Otherwise the small node would start from memory and the large one from the disk.
fn drop_from_page_cache(folder: &Path) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            drop_from_page_cache(&path);
        } else {
            let file = File::open(path).expect("a file");
            fadvise(file, 0, None, Advice::DontNeed).expect("advice on a file");
        }
    }
}

/// Seconds from the start of the process until a poll returns a message from the middle.
fn time_first_poll(node: &mut Deployment, megabytes: u64) -> f64 {
    drop_from_page_cache(&node.data(0));
    let middle = megabytes * BATCHES_PER_MEGABYTE * u64::from(BATCH_MESSAGES) / 2;
    let (mut client, start) = (None, Instant::now());
    node.start(0);
    loop {
        if let Some(mut raw) = client.take().or_else(|| node.login(0).ok()) {
            match raw.poll(STREAM, STORED, 0, middle, 1) {
                Ok(polled)
                    if polled
                        .messages
                        .first()
                        .is_some_and(|it| it.offset == middle) =>
                {
                    return start.elapsed().as_secs_f64();
                }
                Err(RawError::Io(_)) => {}
                _ => client = Some(raw),
            }
        }
        node.supervise();
        assert!(start.elapsed() < START_LIMIT, "no poll is answered");
        thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn first_poll(program: &Path, sizes: [u64; 2], before_kill: u64, rounds: usize) {
    let mut nodes = sizes.map(|megabytes| filled(program, megabytes));
    let (mut clean, mut killed) = (<[Vec<f64>; 2]>::default(), <[Vec<f64>; 2]>::default());
    for _ in 0..rounds {
        for (index, node) in nodes.iter_mut().enumerate() {
            clean[index].push(time_first_poll(node, sizes[index]));
            send(&mut node.raw(0), STORED, before_kill);
            node.kill(&[0]);
            killed[index].push(time_first_poll(node, sizes[index]));
            node.stop_all();
        }
    }
    for (after, seconds, target) in [("a clean stop", clean, 1.5), ("kill -9", killed, 3.0)] {
        let figure = format!("first poll after {after}");
        let [small, large] =
            [0, 1].map(|at| print_figure(&format!("{figure}, {} MB", sizes[at]), &seconds[at]));
        let ratio = large / small;
        println!("{figure}, large / small: {ratio:.2} (target: at most {target})");
    }
}

/// The scrub runs at its default rate, and begins again as soon as it has ended.
pub(crate) fn scrub(program: &Path, (stored, sent): (u64, u64), rounds: usize) {
    let mut node = filled(program, stored);
    node.set(0, "IGGY_PARTITION_SCRUB_INTERVAL", "1s");
    let (mut seconds, mut scrubbed) = (<[Vec<f64>; 2]>::default(), 0.0);
    // Off, on, on, off: a drift of the machine meets both alike.
    for is_on in (0..2 * rounds).map(|turn| matches!(turn % 4, 1 | 2)) {
        node.set(0, "IGGY_PARTITION_SCRUB_RATE", if is_on { "" } else { "0" });
        drop_from_page_cache(&node.data(0));
        start(&mut node);
        node.renew_token(0);
        let mut raw = node.raw(0);
        thread::sleep(Duration::from_secs(2));
        let read = |node: &Deployment| node.metric(0, SCRUBBED).expect("the scrub's metric");
        let (before, began) = (read(&node), Instant::now());
        send(&mut raw, SENT, sent);
        seconds[usize::from(is_on)].push(began.elapsed().as_secs_f64());
        let after = read(&node);
        assert_eq!(after > 0.0, is_on, "the scrub runs in its turns only");
        scrubbed += after - before;
        let (stream, topic) = (named(STREAM), named(SENT));
        write(
            &mut raw,
            Operation::PurgeTopic,
            &TopicRequest { stream, topic }.encode(),
        );
        // Waits for the purge, which would otherwise fall into the next turn.
        send(&mut raw, SENT, 1);
        node.stop_all();
    }
    let off = print_figure(&format!("{sent} MB sent, scrub off"), &seconds[0]);
    let on = print_figure(&format!("{sent} MB sent, scrub on"), &seconds[1]);
    let rate = scrubbed / seconds[1].iter().sum::<f64>() / 1e6;
    println!("the scrub read {rate:.1} MB/s meanwhile");
    println!(
        "producer rate, on / off: {:.3} (target: at least 0.95)",
        off / on
    );
}
