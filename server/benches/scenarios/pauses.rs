//! Measures the table "Failover" of docs/guarantees.md: the longest time between two acknowledged
//! sends of the official client, with its defaults and the nodes' default timers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use crate::balancer::Haproxy;
use crate::site::{Fault, Site};
use crate::support::deployment::Deployment;
use crate::support::ledger::Ledger;
use crate::support::ways;

/// Milliseconds before the fault, for each round. A client redials no sooner than 5 s after it has
/// connected, and the moment of its heartbeat, every 5 s, matters too.
const WARM_UPS: [u64; 4] = [6_000, 7_250, 8_500, 9_750];
/// How long the node stays away, unless it is restarted at once.
const OUTAGE: Duration = Duration::from_secs(60);
/// How long the clients are watched once it is back.
const AFTER: Duration = Duration::from_secs(30);

/// The fault, how long it lasts, and whether the clients are behind the front.
type Case = (Fault, Duration, bool);

pub(crate) fn failover_as_applications_see_it() {
    let haproxy = Haproxy::find();
    let faults = [
        (Fault::Sigterm, OUTAGE),
        (Fault::Kill, OUTAGE),
        (Fault::Freeze, OUTAGE),
        (Fault::Kill, Duration::ZERO),
    ];
    let with = |has_front| faults.map(|(fault, outage)| (fault, outage, has_front));
    let cases = [with(false), with(true)].concat();
    let rows = Mutex::new(BTreeMap::<String, Vec<String>>::new());
    for warm_up in WARM_UPS.map(Duration::from_millis) {
        ways::side_by_side(&cases, async |case| {
            let pauses = measure(*case, warm_up, &haproxy).await;
            let ((fault, outage, has_front), mut rows) = (case, rows.lock().expect("no panic"));
            let way = if *has_front { "front" } else { "direct" };
            for (transport, pause) in ["TCP", "WebSocket", "QUIC"].iter().zip(pauses) {
                let row = format!("{way}, {transport}, {fault:?}, back after {outage:?}");
                rows.entry(row).or_default().push(pause);
            }
        });
    }
    for (row, pauses) in rows.into_inner().expect("no panic") {
        println!("{row}: {}", pauses.join(", "));
    }
}

async fn measure(
    (fault, outage, has_front): Case,
    warm_up: Duration,
    haproxy: &Path,
) -> Vec<String> {
    let mut site = Site::start("", has_front);
    if has_front {
        site.balance(haproxy);
    }
    let producers = site.produce(Duration::from_secs(600)).await;
    sleep(warm_up).await;
    let primary = site.cluster.primary();
    let mut watch = Watch::new(&producers.ledger);
    site.hit(primary, fault);
    watch.run(outage).await;
    mend(&mut site.cluster, primary, fault);
    watch.run(AFTER).await;
    producers.abandon();
    watch.producers.iter().map(Progress::text).collect()
}

/// Brings back the node that `fault` has hit.
fn mend(cluster: &mut Deployment, node: usize, fault: Fault) {
    match fault {
        Fault::Kill => cluster.start(node),
        Fault::Sigterm => {
            cluster.wait_exit(node);
            cluster.start(node);
        }
        Fault::Freeze => cluster.signal(node, Signal::CONT),
    }
}

struct Watch<'a> {
    ledger: &'a Ledger,
    producers: Vec<Progress>,
}

struct Progress {
    batches: usize,
    last: Instant,
    longest: Duration,
}

impl<'a> Watch<'a> {
    fn new(ledger: &'a Ledger) -> Self {
        let progress = |batches| Progress {
            batches,
            last: Instant::now(),
            longest: Duration::ZERO,
        };
        let producers = ledger.acknowledged().into_iter().map(progress).collect();
        Self { ledger, producers }
    }

    async fn run(&mut self, time: Duration) {
        let start = Instant::now();
        while start.elapsed() < time {
            sleep(Duration::from_millis(10)).await;
            for (it, batches) in self.producers.iter_mut().zip(self.ledger.acknowledged()) {
                it.longest = it.longest.max(it.last.elapsed());
                if batches > it.batches {
                    (it.batches, it.last) = (batches, Instant::now());
                }
            }
        }
    }
}

impl Progress {
    fn text(&self) -> String {
        let is_stuck = self.last.elapsed() > Duration::from_secs(1);
        let note = if is_stuck { " (still waiting)" } else { "" };
        format!("{:.1} s{note}", self.longest.as_secs_f64())
    }
}
