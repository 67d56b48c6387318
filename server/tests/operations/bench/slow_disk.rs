//! Three nodes whose syncs take milliseconds, as on a cloud volume.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::{CreateStream, CreateTopic};
use biplane_wire::{Codec as _, Identifier, Name, Operation, Options, TlvBuilder, TlvKind};

use crate::storage::write;
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, send_body};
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
    _shim: Shim,
}

impl Site {
    fn start(program: &Path, sync_time: Duration) -> Self {
        let shim = Shim::new();
        let mut cluster = Deployment::new(Setup {
            timers: "",
            program: program.to_owned(),
            ..Setup::new(3)
        });
        for (name, value) in shim.variables() {
            cluster.set_all(name, &value);
        }
        cluster.set_all("SHIM_SYNCFS", "1");
        cluster.start_all();
        cluster.wait_status(0);
        cluster.issue_access_token(0);
        let primary = cluster.primary();
        create_stream(&mut cluster.raw(primary), STREAM);
        shim.delay_syncs(sync_time);
        Self {
            cluster,
            primary,
            sync_time,
            _shim: shim,
        }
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

    /// Prints the median time of `action` in sync times.
    fn print_in_syncs(&self, figure: &str, target: f64, mut action: impl FnMut(usize)) {
        let mut times: Vec<Duration> = (0..SAMPLES).map(|turn| timed(|| action(turn))).collect();
        times.sort_unstable();
        let syncs = times[SAMPLES / 2].div_duration_f64(self.sync_time);
        println!("{figure}: {syncs:.1} sync times (target {target})");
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
    let mut site = Site::start(program, Duration::from_millis(5));
    site.create_topic("persisted", 32);
    let mut clients = site.clients(32);
    let login = |_| {
        _ = site
            .cluster
            .login(site.primary)
            .map(|client| clients.push(client))
    };
    site.print_in_syncs("a login", 2.5, login);
    let new_stream = |turn| create_stream(&mut clients[0], &format!("stream-{turn}"));
    site.print_in_syncs("a new stream", 2.5, new_stream);
    for (partitions, target) in [(1, 1.3), (32, 3.0)] {
        let figure = format!("a persisted send of 100 kB to {partitions} partitions at once");
        let clients = &mut clients[..partitions as usize];
        let send = |_| send_to_each(clients, "persisted", partitions, &[7; 100_000]);
        site.print_in_syncs(&figure, target, send);
    }
}

fn new_topic(program: &Path, durability: &str) {
    let mut site = Site::start(program, Duration::from_millis(5));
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
    let mut site = Site::start(program, Duration::from_millis(10));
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

pub(crate) fn measure(program: &Path) {
    single_requests(program);
    new_topic(program, "replicated");
    new_topic(program, "persisted");
    steady_load(program);
}
