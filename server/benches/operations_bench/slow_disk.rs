//! Nodes whose syncs take milliseconds, or whose disk has a low rate, as on a cloud volume.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::{CreateStream, CreateTopic};
use biplane_wire::{Codec as _, Identifier, Name, Operation, Options, TlvBuilder, TlvKind};

use crate::storage::write;
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::shim::Shim;

const STREAM: &str = "disk";
const PARTITIONS: u32 = 1_000;
/// Connections that send side by side.
const CLIENTS: u32 = 250;
const SAMPLES: usize = 21;

struct Site {
    cluster: Deployment,
    primary: usize,
    sync_time: Duration,
    shims: Vec<Shim>,
}

impl Site {
    fn start(program: &Path, nodes: usize, sync_time: Duration) -> Self {
        let shims: Vec<Shim> = (0..nodes).map(|_| Shim::new()).collect();
        let mut cluster = Deployment::new(Setup {
            timers: "",
            program: program.to_owned(),
            ..Setup::new(nodes)
        });
        for (node, shim) in shims.iter().enumerate() {
            for (name, value) in shim.variables() {
                cluster.set(node, name, &value);
            }
        }
        cluster.set_all("SHIM_SYNCFS", "1");
        cluster.start_all();
        cluster.wait_status(0);
        cluster.issue_access_token(0);
        let primary = cluster.primary();
        create_stream(&mut cluster.raw(primary), STREAM);
        let site = Self {
            cluster,
            primary,
            sync_time,
            shims,
        };
        site.delay_syncs(sync_time);
        site
    }

    fn delay_syncs(&self, by: Duration) {
        self.shims.iter().for_each(|shim| shim.delay_syncs(by));
    }

    fn clients(&mut self, count: u32) -> Vec<RawClient> {
        (0..count).map(|_| self.cluster.raw(self.primary)).collect()
    }

    fn create_topic(&mut self, durability: &str, partitions: u32) {
        let mut options = TlvBuilder::default();
        options.option("durability", TlvKind::STRING, durability.as_bytes());
        let options = options.into_bytes();
        let create = CreateTopic {
            stream: Identifier::named(STREAM).expect("a name"),
            partitions,
            name: Name::new(durability).expect("a name"),
            options: Options::parse(&options).expect("options built here"),
        };
        let mut client = self.cluster.raw(self.primary);
        write(&mut client, Operation::CreateTopic, &create.encode());
    }

    /// Prints the median time of `action` in sync times. What it takes without the delay is the
    /// transfer of bytes, or the hash of a password.
    fn print_in_syncs(&self, figure: &str, target: f64, mut action: impl FnMut()) {
        self.delay_syncs(Duration::ZERO);
        let undelayed = median(&mut action);
        self.delay_syncs(self.sync_time);
        let added = median(&mut action).saturating_sub(undelayed);
        let syncs = added.div_duration_f64(self.sync_time);
        println!("{figure}: {undelayed:.1?} and {syncs:.1} sync times (target {target})");
    }

    /// The highest value among the nodes; `None` from a release without that metric.
    fn highest(&self, series: &str) -> Option<f64> {
        let values = self
            .cluster
            .all()
            .filter_map(|node| self.cluster.metric(node, series).ok());
        values.reduce(f64::max)
    }

    fn syncs(&self) -> f64 {
        let syncs = self.highest("biplane_disk_sync_seconds_count{of=\"partition\"}");
        syncs.expect("the count of syncs")
    }

    /// Runs `load`, and prints the greatest age of the acknowledged data that a node lacked.
    fn print_age(&self, what: &str, target: f64, load: impl FnOnce() + Send) {
        let series = format!("biplane_disk_{what}_age_seconds");
        let mut ages = Vec::new();
        thread::scope(|scope| {
            let load = scope.spawn(load);
            while !load.is_finished() {
                ages.extend(self.highest(&series));
                thread::sleep(Duration::from_millis(100));
            }
        });
        if let Some(age) = ages.into_iter().reduce(f64::max) {
            println!("  {what} for at most {age:.2} s (target {target})");
        }
    }
}

fn timed(action: impl FnOnce()) -> Duration {
    let began = Instant::now();
    action();
    began.elapsed()
}

fn median(action: &mut impl FnMut()) -> Duration {
    let mut times: Vec<Duration> = (0..SAMPLES).map(|_| timed(&mut *action)).collect();
    times.sort_unstable();
    times[SAMPLES / 2]
}

fn create_stream(client: &mut RawClient, name: &str) {
    let create = CreateStream {
        name: Name::new(name).expect("a name"),
        options: Options::EMPTY,
    };
    write(client, Operation::CreateStream, &create.encode());
}

/// One send to each partition, by all clients side by side.
fn send_to_each(clients: &mut [RawClient], topic: &str, partitions: u32, payload: &[u8]) {
    let count = clients.len();
    thread::scope(|scope| {
        for (first, client) in (0..).zip(clients) {
            scope.spawn(move || {
                for partition in (first..partitions).step_by(count) {
                    let body = send_body(STREAM, topic, partition, 0, payload);
                    write(client, Operation::SendMessages, &body);
                }
            });
        }
    });
}

fn single_requests(program: &Path) {
    let mut site = Site::start(program, 3, Duration::from_millis(5));
    site.create_topic("persisted", 32);
    let mut clients = site.clients(32);
    let login = || {
        _ = site
            .cluster
            .login(site.primary)
            .map(|client| clients.push(client))
    };
    site.print_in_syncs("a login", 2.5, login);
    let mut creator = site.cluster.raw(site.primary);
    let mut names = (0..).map(|number| format!("stream-{number}"));
    let mut new_stream = || create_stream(&mut creator, &names.next().expect("a name"));
    site.print_in_syncs("a new stream", 2.5, &mut new_stream);
    site.shims[(site.primary + 1) % 3].delay_syncs(Duration::from_millis(100));
    let time = median(&mut new_stream);
    println!("  when the successor needs 100 ms for a sync: {time:.1?} (target 30 ms)");
    for (partitions, target) in [(1, 1.3), (32, 3.0)] {
        let figure = format!("a persisted send of 100 kB to {partitions} partitions at once");
        let clients = &mut clients[..partitions as usize];
        let send = || send_to_each(clients, "persisted", partitions, &[7; 100_000]);
        site.print_in_syncs(&figure, target, send);
    }
}

fn new_topic(program: &Path, durability: &str) {
    let mut site = Site::start(program, 3, Duration::from_millis(5));
    let mut clients = site.clients(CLIENTS);
    site.cluster.renew_token(0);
    let began = Instant::now();
    site.create_topic(durability, PARTITIONS);
    let mut slowest_login = Duration::ZERO;
    thread::scope(|scope| {
        let sends = scope.spawn(|| send_to_each(&mut clients, durability, PARTITIONS, b"first"));
        while !sends.is_finished() {
            let log_in = || while site.cluster.login(site.primary).is_err() {};
            slowest_login = slowest_login.max(timed(log_in));
            thread::sleep(Duration::from_millis(100));
        }
    });
    let seconds = began.elapsed().as_secs_f64();
    println!("{PARTITIONS} new {durability} partitions took a send: {seconds:.1} s (target 5)");
    println!(
        "  {} syncs of a node; slowest login {slowest_login:.2?}",
        site.syncs()
    );
}

fn steady_load(program: &Path) {
    const PERIOD: Duration = Duration::from_secs(2);
    const TURNS: u32 = 8;
    let mut site = Site::start(program, 3, Duration::from_millis(10));
    let mut clients = site.clients(CLIENTS);
    site.cluster.renew_token(0);
    site.create_topic("replicated", PARTITIONS);
    let mut send = || send_to_each(&mut clients, "replicated", PARTITIONS, b"steady");
    send();
    let syncs_before = site.syncs();
    println!("10 ms syncs, {PARTITIONS} partitions with a send every {PERIOD:?} each:");
    site.print_age("unsynced", 5.25, || {
        for _ in 0..TURNS {
            thread::sleep(PERIOD.saturating_sub(timed(&mut send)));
        }
    });
    let syncs = (site.syncs() - syncs_before) / (PERIOD * TURNS).as_secs_f64();
    println!("  {syncs:.0} syncs of a node in a second");
    send();
    let stop = timed(|| site.cluster.stop_all());
    println!("  SIGTERM of all nodes: exit 0 after {stop:.1?} (target 5 s)");
}

/// Sends numbers until the node is gone; the time of each acknowledgement.
fn send_numbers(mut client: RawClient) -> Vec<Instant> {
    let mut times = Vec::new();
    loop {
        let body = send_body(
            STREAM,
            "replicated",
            0,
            0,
            times.len().to_string().as_bytes(),
        );
        client.next_request();
        match client.write(Operation::SendMessages, &body) {
            Ok(_) => times.push(Instant::now()),
            Err(RawError::Status(58)) => {}
            Err(_) => return times,
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn kill_after_new_partitions(program: &Path) {
    let mut site = Site::start(program, 3, Duration::from_millis(5));
    site.create_topic("replicated", 1);
    let client = site.cluster.raw(site.primary);
    let producer = thread::spawn(|| send_numbers(client));
    thread::sleep(Duration::from_secs(1));
    site.create_topic("persisted", PARTITIONS);
    thread::sleep(Duration::from_secs(5));
    site.cluster.kill(&[0, 1, 2]);
    let times = producer.join().expect("the producer");
    site.cluster.start_all();
    site.cluster.wait_status(0);
    let primary = site.cluster.primary();
    let polled = site
        .cluster
        .raw(primary)
        .poll(STREAM, "replicated", 0, 0, u32::MAX);
    let lost = times.get(polled.expect("a poll").messages.len()..);
    let ends = lost.and_then(|lost| lost.first().zip(lost.last()));
    let span = ends.map_or(Duration::ZERO, |(first, last)| *last - *first);
    println!(
        "a kill of all nodes 5 s after {PARTITIONS} new persisted partitions: another topic lost \
         {span:.0?} of {} sends (target 250 ms)",
        times.len()
    );
}

fn overload(program: &Path) {
    const BYTES_PER_SECOND: u64 = 125_000_000;
    const PRODUCERS: u32 = 5;
    const BATCH_BYTES: u64 = 500_000;
    /// What the page cache takes at first does not count.
    const WARM_UP: Duration = Duration::from_secs(10);
    const TIME: Duration = Duration::from_secs(40);
    let mut site = Site::start(program, 1, Duration::from_millis(5));
    site.shims[0].cap_rate(BYTES_PER_SECOND);
    site.create_topic("replicated", PRODUCERS);
    let mut clients = site.clients(PRODUCERS);
    site.cluster.renew_token(0);
    let period = Duration::from_secs(BATCH_BYTES) * PRODUCERS / (2 * BYTES_PER_SECOND as u32);
    let began = Instant::now();
    let sent = AtomicU64::new(0);
    let last_answer = Mutex::new(began);
    let produce = |partition: u32, client: &mut RawClient| {
        let body = send_body(
            STREAM,
            "replicated",
            partition,
            0,
            &[7; BATCH_BYTES as usize],
        );
        while began.elapsed() < WARM_UP + TIME {
            let time = timed(|| write(client, Operation::SendMessages, &body));
            *last_answer.lock().expect("no panic") = Instant::now();
            if (WARM_UP..WARM_UP + TIME).contains(&began.elapsed()) {
                sent.fetch_add(BATCH_BYTES, Ordering::Relaxed);
            }
            thread::sleep(period.saturating_sub(time));
        }
    };
    println!("producers offer twice the rate of a disk of 125 MB/s:");
    let mut age_max: f64 = 0.0;
    let mut span_max: f64 = 0.0;
    thread::scope(|scope| {
        for (partition, client) in (0..).zip(&mut clients) {
            scope.spawn(move || produce(partition, client));
        }
        while began.elapsed() < WARM_UP + TIME {
            let held_back = last_answer.lock().expect("no panic").elapsed();
            let age = site.highest("biplane_disk_unsynced_age_seconds");
            age_max = age_max.max(age.unwrap_or(0.0));
            span_max = span_max.max(age.unwrap_or(0.0) - held_back.as_secs_f64());
            thread::sleep(Duration::from_millis(20));
        }
    });
    println!("  unsynced acknowledgements span at most {span_max:.2} s (target 5.25)");
    println!("  the oldest waited {age_max:.2} s");
    let share = sent.into_inner() as f64 / (BYTES_PER_SECOND * TIME.as_secs()) as f64;
    println!("  they got {share:.2} of that rate (target 0.85 to 1.0)");
    let stop = timed(|| site.cluster.stop_all());
    println!("  SIGTERM: exit 0 after {stop:.1?}");
}

pub(crate) fn measure(program: &Path) {
    single_requests(program);
    new_topic(program, "replicated");
    new_topic(program, "persisted");
    steady_load(program);
    kill_after_new_partitions(program);
    overload(program);
}
