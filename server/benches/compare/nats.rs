//! A light row on NATS JetStream: one stream, with a subject in place of each partition. The loop
//! of `biplane bench produce --light` sends to the stream's leader.

use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::counts::Usage;
use crate::light::{Figures, Options, PAYLOAD_BYTES, Row};
use crate::multiplexer::{Answer, Multiplexer, Producer};
use crate::nats_client::NatsClient;
use crate::nats_servers::{ANSWER_LIMIT, NatsServers};
use crate::support::TestFolder;
use crate::support::random::Random;

/// The subjects have one length, so a producer changes its frame in place.
fn subject(partition: usize) -> String {
    format!("load.{partition:03}")
}

struct Publisher<'a> {
    client: NatsClient,
    frame: Vec<u8>,
    subjects: &'a [String],
}

impl<'a> Publisher<'a> {
    fn connect(address: SocketAddr, subjects: &'a [String]) -> io::Result<Self> {
        let mut client = NatsClient::connect(address, ANSWER_LIMIT)?;
        let payload = Random::new(1).bytes(PAYLOAD_BYTES);
        // This also reads the server's INFO line, which the loop would take for an answer.
        client.request(&subjects[0], &payload)?;
        let frame = client.frame(&subjects[0], &payload);
        Ok(Self {
            client,
            frame,
            subjects,
        })
    }
}

impl Producer for Publisher<'_> {
    fn socket(&self) -> RawFd {
        self.client.socket()
    }

    fn send(&mut self, partition: usize) -> io::Result<()> {
        const SUBJECT_AT: usize = "PUB ".len();
        let subject = self.subjects[partition].as_bytes();
        self.frame[SUBJECT_AT..SUBJECT_AT + subject.len()].copy_from_slice(subject);
        self.client.post(&self.frame)
    }

    fn answer(&mut self) -> io::Result<Answer> {
        self.client.acknowledgement()?;
        Ok(Answer::Acknowledged)
    }
}

/// One turn on `count` fresh servers.
pub(crate) fn turn(count: usize, dir: &Path, row: Row, options: &Options) -> Figures {
    let mut servers = NatsServers::new(count, TestFolder::within(dir));
    let routes = servers.route_addresses();
    (0..count).for_each(|node| servers.start(node, |peer| routes[peer]));
    let leader = servers.create_stream("load", "load.*");
    measure(&servers, leader, row, options).expect("a load on NATS")
}

fn measure(
    servers: &NatsServers,
    leader: usize,
    row: Row,
    options: &Options,
) -> io::Result<Figures> {
    let subjects: Vec<String> = (0..row.partitions).map(subject).collect();
    let connect = |_| Publisher::connect(servers.client_address(leader), &subjects);
    let publishers: io::Result<_> = (0..row.producers).map(connect).collect();
    let mut load = Multiplexer::start(publishers?, row.partitions)?;
    load.run(Instant::now() + options.warmup, Duration::ZERO, |_, _| ())?;

    let stored = || servers.stored(leader).expect("a count of messages");
    let stored_before = stored();
    let usage_before = Usage::of(&servers.pids());
    let mut latencies = Vec::new();
    let end = Instant::now() + options.seconds;
    let client_cpu_time = load.run(end, Duration::ZERO, |sent, done| {
        latencies.push(done - sent.begun);
    })?;
    let usage = Usage::of(&servers.pids()).since(&usage_before);
    let sends = latencies.len();
    assert_eq!(stored() - stored_before, sends as u64, "stored and counted");
    let mut micros = |rank| latencies.select_nth_unstable(rank).1.as_secs_f64() * 1e6;
    Ok(Figures {
        sends: sends as f64,
        p50_micros: micros(sends / 2),
        p99_micros: micros(sends * 99 / 100),
        longest_micros: micros(sends - 1),
        nodes_cpu_seconds: usage.cpu_nanos.values().sum::<u64>() as f64 / 1e9,
        client_cpu_seconds: client_cpu_time.as_secs_f64(),
    })
}
