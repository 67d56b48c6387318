//! One address in front of the cluster: who is told `cluster.front`, what `/health/primary` says,
//! and clients that go on behind a balancer when the primary dies or freezes.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use biplane_wire::request::GetConsumerOffset;
use biplane_wire::response::Routing;
use biplane_wire::{ClientCode, Codec as _, ConsumerKind, Identifier, OptionalPartition};
use iggy::prelude::{
    ClusterClient as _, ClusterNodeRole, Consumer, IggyClient, MessageClient as _, PollingStrategy,
};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::balancer::{Haproxy, Relay};
use super::site::{Fault, STREAM, Site, TOPIC};
use crate::support::deployment::{Deployment, LIMIT, Setup, success};
use crate::support::proxy::Proxy;
use crate::support::raw_client::RawClient;
use crate::support::sdk::{self, create_stream_with, named, poll_all};
use crate::support::server::{TIMERS, program_under_test};
use crate::support::{PASSWORD, ways};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn only_a_primary_with_a_quorum_passes_the_check() {
    let ask = |cluster: &Deployment, node| cluster.get(node, "/health/primary", None);
    let mut single = Deployment::new(Setup::new(1));
    single.start_all();
    let answer = single.wait("a single node to lead", |it| success(ask(it, 0)?));
    assert_eq!(answer.json()["status"], "primary");

    let mut cluster = Deployment::new(Setup::new(3));
    cluster.start_all();
    cluster.renew_token(0);
    for _ in 0..2 {
        cluster.wait_all_ready();
        let primary = cluster.primary();
        cluster.wait("the primary to pass", |it| success(ask(it, primary)?));
        for backup in cluster.running().into_iter().filter(|it| *it != primary) {
            let answer = ask(&cluster, backup).expect("an answer");
            assert_eq!(answer.status, 503);
            assert_eq!(answer.json()["code"], "not_primary");
            assert_eq!(answer.json()["reasons"][0]["code"], "not_primary");
        }
        // First the primary goes, and then the only backup of the next one.
        match cluster.running()[..] {
            [one, other] => cluster.kill(&[one + other - primary]),
            _ => cluster.kill(&[primary]),
        }
    }
    let last = cluster.running()[0];
    cluster.wait("a primary without a quorum to fail", |it| {
        let answer = ask(it, last)?;
        (answer.status == 503).then_some(()).ok_or(answer.text())
    });
}

#[test]
fn a_stopping_node_refuses_the_client_that_it_has_disconnected() {
    let mut node = Deployment::new(Setup::new(1));
    node.start_all();
    node.wait_all_ready();
    let mut client = TcpStream::connect(node.address(0)).expect("a connection");
    let mut pinging = RawClient::over(client.try_clone().expect("a second handle"));
    pinging.ping().expect("it is served");
    node.signal(0, Signal::TERM);
    assert_eq!(client.read(&mut [0]).ok(), Some(0));
    let again = TcpStream::connect(node.address(0)).map_err(|error| error.kind());
    assert_eq!(again.err(), Some(ErrorKind::ConnectionRefused));
    assert!(node.wait_exit(0).success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn binary_clients_are_told_the_front_and_http_clients_each_node() {
    let mut site = Site::start(TIMERS, true);
    let (front, primary) = (site.front, site.cluster.primary());
    let (leading, backup) = (site.nodes[primary].0, (primary + 1) % 3);
    let _balancers = (
        Proxy::start(front.tcp.port(), leading.tcp.port()),
        Proxy::start(front.websocket.port(), leading.websocket.port()),
        Relay::start(front, site.nodes.clone()),
    );
    let ports = front.entries().map(|entry| entry.1.port());
    for entry in site.nodes[backup].0.entries() {
        let client = site.connect(entry).await;
        // A backup refuses this, so the client has gone through the front.
        let stream = format!("{:?}", entry.0);
        create_stream_with(&client, &stream, TOPIC, 1).await;
        let nodes = client.get_cluster_metadata().await.expect("a roster").nodes;
        assert_eq!(nodes.len(), 3);
        for (id, node) in nodes.iter().enumerate() {
            let told = &node.endpoints;
            assert_eq!([told.tcp, told.websocket, told.quic], ports, "{entry:?}");
            assert_eq!((&*node.ip, told.http), ("127.0.0.1", 0));
            assert_eq!(node.name, format!("node-{id}"));
            assert_eq!(node.role == ClusterNodeRole::Leader, id == primary);
        }
        sdk::end(&client).await;
    }

    let wanted = GetConsumerOffset {
        consumer: biplane_wire::Consumer {
            kind: ConsumerKind::Consumer,
            id: Identifier::Numeric(1),
        },
        stream: Identifier::named("Tcp").expect("a name"),
        topic: Identifier::named(TOPIC).expect("a name"),
        partition: OptionalPartition(Some(0)),
    };
    let mut raw = site.cluster.raw(backup);
    let route = site.cluster.wait("a route", |_| {
        let route = raw.read(ClientCode::GetConsumerOffsetRouting, &wanted.encode());
        route.map_err(|error| error.to_string())
    });
    let node = Routing::decode(&route).expect("a route").node;
    assert_eq!((node.ip.0, node.tcp), ("127.0.0.1", ports[0]));

    let roster = site.cluster.get_as_root(backup, "/cluster/metadata");
    let roster = roster.expect("an answer").json();
    for (id, (node, http)) in site.nodes.iter().enumerate() {
        let told = &roster["nodes"][id];
        assert_eq!(told["ip"], "localhost");
        assert_eq!(told["endpoints"]["tcp"], node.tcp.port());
        assert_eq!(told["endpoints"]["http"], http.port());
    }
    site.cluster.wait_status(backup);

    let load = "bench produce --seconds 0.2 --warmup 0.1 --batch 1 --size 8 --no-probes --address";
    let output = Command::new(program_under_test())
        .args(load.split(' '))
        .arg(site.cluster.address(backup).to_string())
        .env("BIPLANE_PASSWORD", PASSWORD)
        .output();
    let output = output.expect("the command runs");
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs haproxy: scripts/test-long system"]
fn clients_behind_haproxy_go_on_after_a_kill_and_after_a_freeze() {
    let haproxy = Haproxy::find();
    ways::side_by_side(&[Fault::Kill, Fault::Freeze], async |fault| {
        let mut site = Site::start(TIMERS, true);
        site.balance(&haproxy);
        go_on(site, *fault).await;
    });
}

async fn go_on(mut site: Site, fault: Fault) {
    let mut producers = site.produce(LIMIT).await;
    let ledger = Arc::clone(&producers.ledger);
    let mut consumers = Vec::new();
    for (partition, entry) in (0..).zip(site.entries()) {
        let client = site.connect(entry).await;
        consume(&client, partition, 1).await;
        consumers.push(client);
    }
    // It sends nothing more, so only the balancer can end it.
    let mut idle = TcpStream::connect(site.front.tcp).expect("a connection");
    let mut pinging = RawClient::over(idle.try_clone().expect("a second handle"));
    pinging.ping().expect("it has reached the primary");

    let primary = site.cluster.primary();
    site.hit(primary, fault);
    idle.set_read_timeout(Some(LIMIT)).expect("an option");
    let end = idle.read(&mut [0]).map_err(|error| error.kind());
    let is_closed = matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset));
    assert!(is_closed, "{end:?}");
    producers.wait_served("sends after the fault").await;
    producers.finish().await;

    for (partition, client) in (0..).zip(&consumers) {
        consume(client, partition, ledger.end(partition)).await;
        let messages = poll_all(client, STREAM, TOPIC, partition).await;
        let numbers = messages.iter().map(|it| ledger.plan.number(it.header.id));
        let content: Option<Vec<u64>> = numbers.collect();
        let checked = ledger.check_whole(partition, &content.expect("ids of the plan"));
        checked.unwrap_or_else(|reason| panic!("partition {partition}: {reason}"));
    }

    // While no node leads, a new connection waits.
    site.cluster.kill(&site.cluster.running());
    let front = site.front.tcp;
    site.cluster.wait("a connection that is held", |_| {
        let mut held = TcpStream::connect(front).expect("a connection");
        let limit = Some(Duration::from_millis(2_500));
        held.set_read_timeout(limit).expect("an option");
        match held.read(&mut [0]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Polls with auto-commit, for which the client follows a route, until it has read up to `end`.
async fn consume(client: &IggyClient, partition: u32, end: u64) {
    let (stream, topic, consumer) = (named(STREAM), named(TOPIC), Consumer::default());
    let last = PollingStrategy::offset(end - 1);
    let reading = async {
        loop {
            let at = Some(partition);
            let poll = client.poll_messages(&stream, &topic, at, &consumer, &last, 1, true);
            match poll.await {
                Ok(polled) if !polled.messages.is_empty() => return,
                other => println!("partition {partition}: {:?}", other.err()),
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(LIMIT, reading).await.expect("the consumer goes on");
}
