//! The longest time between two acknowledged writes while the primary is replaced, with default
//! timers.
//!
//! Two kinds of writers go round the partitions. The official client shows what an application
//! sees. A raw client that is connected to every node shows the cluster's own share of that.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::Operation;
use iggy::prelude::{Durability, StreamClient, TopicClient, TopicCreateOptions};
use tokio::runtime::Runtime;

use crate::print_figure;
use crate::support::deployment::{Deployment, Setup};
use crate::support::messages::Plan;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::sdk::{Application, named};

const STREAM: &str = "pause";
const TOPICS: [(&str, Durability); 2] = [
    ("replicated", Durability::Replicated),
    ("persisted", Durability::Persisted),
];
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// Writes before the fault, and after every partition has been written to again.
const CALM: Duration = Duration::from_secs(1);

/// What happens to the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Sigterm,
    Kill,
    OneWay,
}

/// One writer's progress.
#[derive(Default)]
struct Writer {
    writes: AtomicU64,
    longest_micros: AtomicU64,
}

impl Writer {
    /// Repeats `attempt` for one partition after the other until `stop`.
    fn run(&self, partitions: u32, stop: &AtomicBool, mut attempt: impl FnMut(&str, u32) -> bool) {
        let mut last = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let turn = self.writes.load(Ordering::Relaxed) % u64::from(partitions);
            if attempt(TOPICS[turn as usize % 2].0, turn as u32 / 2) {
                let micros = last.elapsed().as_micros() as u64;
                self.longest_micros.fetch_max(micros, Ordering::Relaxed);
                self.writes.fetch_add(1, Ordering::Relaxed);
                last = Instant::now();
            }
            thread::sleep(WRITE_PAUSE);
        }
    }

    /// The longest pause since the last call, in seconds.
    fn take_longest(&self) -> f64 {
        self.longest_micros.swap(0, Ordering::Relaxed) as f64 / 1e6
    }
}

/// Stops the writers also when the measurement fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Half of the `partitions` are `replicated`, and half `persisted`.
pub(crate) fn measure(program: &Path, fault: Fault, partitions: u32, rounds: usize) {
    let partitions = partitions.next_multiple_of(2);
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Deployment::new(Setup {
        timers: "",
        proxies: fault == Fault::OneWay,
        program: program.to_owned(),
        ..Setup::new(3)
    });
    cluster.start_all();
    cluster.wait_status(0);
    cluster.renew_token(0);
    let mut application = Application::new(cluster.addresses(), 0);
    let created = runtime.block_on(application.call(async |client| {
        client.create_stream(STREAM).await?;
        for (topic, durability) in TOPICS {
            let options = TopicCreateOptions {
                partitions_count: Some(partitions / 2),
                durability,
                ..TopicCreateOptions::default()
            };
            client.create_topic(&named(STREAM), topic, &options).await?;
        }
        Ok(())
    }));
    created.expect("the topics are created");
    runtime.block_on(application.close());

    let (mut official, mut raw) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let [one, other] = round(&mut cluster, &runtime, fault, partitions);
        official.push(one);
        raw.push(other);
    }
    let (what, target) = match fault {
        Fault::Sigterm => ("SIGTERM of the primary", 1.0),
        Fault::Kill => ("SIGKILL of the primary", 1.0),
        Fault::OneWay => ("primary cannot receive", 15.0),
    };
    let figure = format!("{what}, {partitions} partitions, longest pause");
    let median = print_figure(&format!("{figure}, official client"), &official);
    print_figure(&format!("{figure}, raw client of all nodes"), &raw);
    println!(
        "official client / target of {target} s: {:.2}",
        median / target
    );
}

/// The longest pauses of the official client and of the raw one.
fn round(cluster: &mut Deployment, runtime: &Runtime, fault: Fault, partitions: u32) -> [f64; 2] {
    let primary = cluster.primary();
    let addresses = cluster.addresses();
    let writers = [Writer::default(), Writer::default()];
    let stop = AtomicBool::new(false);
    let write_everywhere = |cluster: &mut Deployment| {
        for writer in &writers {
            let goal = writer.writes.load(Ordering::Relaxed) + u64::from(partitions) + 1;
            cluster.wait("a write to every partition", |_| {
                let writes = writer.writes.load(Ordering::Relaxed);
                (writes >= goal)
                    .then_some(())
                    .ok_or(format!("{writes} of {goal}"))
            });
        }
        thread::sleep(CALM);
    };
    let pauses = thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| {
            let mut application = Application::new(addresses.clone(), primary);
            let (seed, payload_max) = (1, 100);
            writers[0].run(partitions, &stop, |topic, partition| {
                let mut message = Plan { seed, payload_max }.batch(1, 1);
                let sent = application.send(STREAM, topic, partition, &mut message);
                runtime.block_on(sent).is_ok()
            });
            runtime.block_on(application.close());
        });
        scope.spawn(|| writers[1].run(partitions, &stop, raw_writer(&addresses)));
        write_everywhere(cluster);
        // Logins and first writes are no part of the measurement.
        let _ = writers.each_ref().map(Writer::take_longest);
        match fault {
            Fault::Sigterm => cluster.stop(&[primary]),
            Fault::Kill => cluster.kill(&[primary]),
            Fault::OneWay => cluster.block_inbound(&[primary]),
        }
        write_everywhere(cluster);
        writers.each_ref().map(Writer::take_longest)
    });
    match fault {
        Fault::Sigterm | Fault::Kill => cluster.start(primary),
        Fault::OneWay => cluster.block_inbound(&[]),
    }
    cluster.wait_status(primary);
    pauses
}

/// Sends to the node that accepted last, and moves on to the next at any refusal.
fn raw_writer(addresses: &[SocketAddr]) -> impl FnMut(&str, u32) -> bool {
    let login = |address: &SocketAddr| RawClient::login(*address).expect("a login");
    let mut nodes: Vec<RawClient> = addresses.iter().map(login).collect();
    move |topic, partition| {
        let Some(node) = nodes.first_mut() else {
            return false;
        };
        node.next_request();
        let body = send_body(STREAM, topic, partition, 0, b"raw");
        match node.write(Operation::SendMessages, &body) {
            Ok(_) => return true,
            Err(RawError::Status(_)) => nodes.rotate_left(1),
            Err(_) => drop(nodes.remove(0)),
        }
        false
    }
}
