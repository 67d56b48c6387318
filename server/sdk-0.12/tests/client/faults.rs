//! The same applications run on while nodes fail.

use rustix::process::Signal;

use crate::applications::Run;
use crate::site::Way;

macro_rules! through_faults {
    ($($name:ident: $nodes:literal $way:ident,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let mut run = Run::start($nodes, Way::$way, false).await;
            run.fail(run.site.leader(), Signal::KILL);
            run.fail(run.site.leader(), Signal::STOP);
            (0..$nodes).for_each(|node| run.fail(node, Signal::TERM));
            run.audit().await;
        }
    )*};
}

through_faults! {
    tcp_on_one_node: 1 Tcp,
    tcp_on_three_nodes: 3 Tcp,
    websocket_on_one_node: 1 WebSocket,
    websocket_on_three_nodes: 3 WebSocket,
    quic_on_one_node: 1 Quic,
    quic_on_three_nodes: 3 Quic,
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|it| it.parse().expect("a number"))
}

async fn stores_no_batch_twice(nodes: usize) {
    let mut run = Run::start(nodes, Way::Tcp, true).await;
    for _ in 0..variable("FAILOVERS").unwrap_or(4) {
        run.fail(run.site.leader(), Signal::KILL);
    }
    run.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_through_failovers() {
    stores_no_batch_twice(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_through_crashes_of_a_single_node() {
    stores_no_batch_twice(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seeded_mix_of_kills_wipes_and_stops() {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    let seed = variable("BIPLANE_TEST_SEED").unwrap_or(now);
    eprintln!("BIPLANE_TEST_SEED={seed}");
    let mut run = Run::start(3, Way::Tcp, seed.is_multiple_of(2)).await;
    for round in 0..variable("FAILOVERS").unwrap_or(4) {
        let draw = biplane_wire::xxh3([seed, round].map(u64::to_le_bytes).as_flattened()) as usize;
        let (node, site) = (draw % 3, &mut run.site);
        match draw / 3 % 4 {
            0 => site.end(node, Signal::KILL),
            1 => site.end(node, Signal::TERM),
            2 => {
                site.end(node, Signal::KILL);
                site.nodes.wipe(node);
            }
            _ => {
                (0..3).for_each(|it| site.end((node + it) % 3, Signal::TERM));
                (1..3).for_each(|it| site.nodes.start((node + it) % 3));
            }
        }
        site.nodes.start(node);
        site.wait_ready();
        run.goes_on(&format!("fault {} of node {node}", draw / 3 % 4));
    }
    run.audit().await;
}
