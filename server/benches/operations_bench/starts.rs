//! Times until ready, of an old and a new binary by turns so that both meet the same machine.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::print_figure;
use crate::support::TestFolder;
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::DevCluster;
use crate::support::ports::HeldPorts;
use crate::topology::{self, CONNECTIONS, PARTITIONS, TOPICS};

const READY_LIMIT: Duration = Duration::from_secs(600);

fn print_comparison(figure: &str, [old, new]: &[Vec<f64>; 2]) {
    let old = print_figure(&format!("{figure}, old"), old);
    let new = print_figure(&format!("{figure}, new"), new);
    println!("{figure}, new / old: {:.2}", new / old);
}

/// Each binary restarts a cluster that it has created, with default timers.
pub(crate) fn restart(programs: [&Path; 2], partitions: u32, rounds: usize) {
    let streams = partitions.div_ceil(TOPICS * PARTITIONS);
    let mut clusters = programs.map(|program| {
        let mut cluster = Deployment::new(Setup {
            timers: "",
            program: program.to_owned(),
            ..Setup::new(3)
        });
        cluster.start_all();
        cluster.wait_status(0);
        cluster.renew_token(0);
        let primary = cluster.primary();
        let clients = (0..CONNECTIONS).map(|_| cluster.raw(primary)).collect();
        topology::create(clients, streams);
        cluster.wait_status(0);
        cluster.stop_all();
        cluster
    });
    let (mut ready, mut written) = (<[Vec<f64>; 2]>::default(), <[Vec<f64>; 2]>::default());
    for _ in 0..rounds {
        for (index, cluster) in clusters.iter_mut().enumerate() {
            let start = Instant::now();
            cluster.start_all();
            wait_ready(cluster, start);
            ready[index].push(start.elapsed().as_secs_f64());
            let mut nodes: Vec<_> = cluster.all().map(|node| cluster.raw(node)).collect();
            topology::send(&mut nodes, streams - 1, TOPICS - 1, PARTITIONS - 1);
            written[index].push(start.elapsed().as_secs_f64());
            cluster.stop_all();
        }
    }
    let figure = format!("restart with {} partitions", streams * TOPICS * PARTITIONS);
    print_comparison(&format!("{figure}, all nodes ready"), &ready);
    print_comparison(&format!("{figure}, first write"), &written);
}

/// As [`Deployment::wait_all_ready`], with a finer clock.
fn wait_ready(cluster: &mut Deployment, start: Instant) {
    for node in cluster.all() {
        let answer = |cluster: &Deployment| cluster.get(node, "/health/ready", None);
        while !answer(cluster).is_ok_and(|answer| answer.status == 200) {
            cluster.supervise();
            assert!(start.elapsed() < READY_LIMIT, "node {node} is not ready");
            thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Three nodes, on an empty folder and then again on that folder.
pub(crate) fn dev(programs: [&Path; 2], rounds: usize) {
    let mut seconds = <[[Vec<f64>; 2]; 2]>::default();
    // The client, WebSocket, HTTP and replica ports of `biplane dev`.
    let shape = [0, 100, 200, 1_000].map(|kind| [kind, kind + 1, kind + 2]);
    for _ in 0..rounds {
        for (index, program) in programs.iter().enumerate() {
            let folder = TestFolder::new();
            let port = HeldPorts::shaped(shape.as_flattened()).ports[0];
            for figure in &mut seconds {
                let start = Instant::now();
                let mut cluster = DevCluster::start_program(program, 3, port, folder.path());
                cluster.ready();
                figure[index].push(start.elapsed().as_secs_f64());
                assert!(cluster.stop("-TERM").success(), "biplane dev stops");
            }
        }
    }
    print_comparison("biplane dev ready, empty folder", &seconds[0]);
    print_comparison("biplane dev ready, second start", &seconds[1]);
}
