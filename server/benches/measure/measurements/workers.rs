//! `workers`: HTTP workers of a consumer group on three nodes. It measures how soon a waiting
//! worker has a message, what idle workers cost, and the rate of `fetch` and `ack`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::fixture::cluster::Cluster;
use crate::fixture::usage::Usage;
use crate::fixture::{STREAM, Setting, System as _};
use crate::load::Waits;
use crate::report::{Report, Target, millis};
use crate::turns::{Bench, Turn};

const PARTITIONS: u32 = 16;
const IDLE_WORKERS: usize = 500;
/// One whole wait of a fetch, so that each idle worker renews its request once.
const IDLE_TIME: Duration = Duration::from_secs(20);
const BUSY_WORKERS: usize = 8;
/// The number of sends, each of `BATCH` messages, that the busy workers find.
const BACKLOG: usize = 2000;
const BATCH: usize = 100;
/// Between two messages, so that the worker waits again.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) fn run(bench: &mut Bench) {
    bench.row("workers", 3, &[], measure);
}

/// A connection that is kept alive, as a worker's is.
struct Client {
    socket: BufReader<TcpStream>,
    token: String,
}

impl Client {
    fn new(address: SocketAddr, token: &str) -> Self {
        let socket = TcpStream::connect(address).expect("a connection");
        socket.set_nodelay(true).expect("a socket");
        Self {
            socket: BufReader::new(socket),
            token: token.to_owned(),
        }
    }

    /// Panics unless the request succeeds. `target` follows the topic's path.
    fn post(&mut self, target: &str, body: &str) -> Value {
        let request = format!(
            "POST /streams/{STREAM}/topics/jobs/{target} HTTP/1.1\r\nHost: a\r\n\
             Authorization: Bearer {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        self.socket
            .get_mut()
            .write_all(request.as_bytes())
            .expect("a request");
        let mut head = String::new();
        while self.socket.read_line(&mut head).expect("an answer") > 2 {}
        assert!(head.starts_with("HTTP/1.1 20"), "{target}: {head}");
        let head = head.to_ascii_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.socket.read_exact(&mut body).expect("a body");
        serde_json::from_slice(&body).unwrap_or_default()
    }

    /// Fetches and acknowledges. Returns when the batch came, and its number of messages.
    fn work(&mut self, wait: u64) -> Option<(Instant, usize)> {
        let batch = self.post(
            &format!("consumer-groups/g/fetch?wait={wait}&count={BATCH}"),
            "",
        );
        let (at, receipt) = (Instant::now(), batch["receipt"].as_str()?);
        self.post(&format!("consumer-groups/g/ack?receipt={receipt}"), "");
        Some((at, batch["messages"].as_array()?.len()))
    }
}

/// Returns the p99 of the time from a send's confirmation, which follows its commit, to the batch.
fn delay(producer: &mut Client, mut worker: Client, samples: usize) -> f64 {
    let delays = (0..samples).map(|_| {
        thread::scope(|scope| {
            let fetched = scope.spawn(|| worker.work(20).expect("a batch").0);
            thread::sleep(PAUSE);
            producer.post("ingest", "m");
            let committed = Instant::now();
            fetched
                .join()
                .expect("a worker")
                .saturating_duration_since(committed)
        })
    });
    millis(Waits::from_iter(delays).percentile(99))
}

/// Returns the percent of a core that all nodes use together.
fn cpu_percent(cluster: &Cluster) -> f64 {
    let before = Usage::of(&cluster.pids());
    thread::sleep(IDLE_TIME);
    Usage::of(&cluster.pids()).since(&before).cpu_seconds() / IDLE_TIME.as_secs_f64() * 100.0
}

fn measure(turn: &Turn<'_>) -> Report {
    let mut cluster = Cluster::launch(turn, &Setting::of(3));
    cluster.create_topic_with("jobs", PARTITIONS, &json!({}));
    cluster
        .http()
        .topics("POST", "/jobs/consumer-groups", &json!({"name": "g"}));
    let primary = cluster.primary();
    let token = cluster.nodes.renew_token(primary);
    let at = |node: usize| Client::new(cluster.nodes.ports(node % 3).http.address, &token);

    let mut producer = at(primary);
    let at_primary = delay(&mut producer, at(primary), 500);
    let at_backup = delay(&mut producer, at(primary + 1), 100);

    let lines = format!("{}\n", "m".repeat(200)).repeat(BATCH);
    for _ in 0..BACKLOG {
        producer.post("ingest?split=lines", &lines);
    }
    let (began, mut batches) = (Instant::now(), Vec::new());
    thread::scope(|scope| {
        let workers = (0..BUSY_WORKERS).map(|node| {
            let mut worker = at(node);
            scope.spawn(move || Vec::from_iter(std::iter::from_fn(|| worker.work(1))))
        });
        for worker in Vec::from_iter(workers) {
            batches.extend(worker.join().expect("a worker"));
        }
    });
    let messages: usize = batches.iter().map(|batch| batch.1).sum();
    assert_eq!(messages, BACKLOG * BATCH, "each message comes once");
    let ended = batches.iter().map(|batch| batch.0).max().expect("a batch");
    let seconds = (ended - began).as_secs_f64();

    let without_workers = cpu_percent(&cluster);
    let is_over = AtomicBool::new(false);
    let with_workers = thread::scope(|scope| {
        for _ in 0..IDLE_WORKERS {
            let (mut worker, is_over) = (at(primary), &is_over);
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    worker.work(IDLE_TIME.as_secs());
                }
            });
        }
        thread::sleep(Duration::from_secs(2));
        let percent = cpu_percent(&cluster);
        is_over.store(true, Ordering::Relaxed);
        percent
    });
    Report::default()
        .check(
            "commit to worker at the primary, p99 ms",
            at_primary,
            Target::AtMost(5.0),
        )
        .check(
            "commit to worker at a backup, p99 ms",
            at_backup,
            Target::AtMost(5.0),
        )
        .check(
            "500 idle workers, % of a core",
            with_workers - without_workers,
            Target::AtMost(3.0),
        )
        .figure("fetch and ack, pairs/s", batches.len() as f64 / seconds)
        .figure("fetch and ack, messages/s", messages as f64 / seconds)
}
