//! What one client occupies leaves capacity for the others, and ends with that client.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use super::link::Door;
use super::nodes::{Node, Start, WAIT};
use crate::support::raw_client::RawClient;
use crate::support::wait_until;

const SMALL_BUDGET: &str = "[node]\nmemory_budget = \"64 MiB\"";

/// Polls of the empty topic `idle` that wait for 30 s, until the node refuses one.
fn fill_with_waiting_polls(node: &Node, method: &str, flags: &str) -> Vec<TcpStream> {
    let target =
        format!("/streams/s/topics/idle/messages/deferred?partition_id=0&kind=next{flags}");
    wait_until("the new partition", WAIT, || {
        let answer = node.try_ask(method, &format!("{target}&wait_us=1"), "")?;
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    let request = format!(
        "{method} {target}&wait_us=30000000 HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\
         content-length: 0\r\n\r\n",
        node.token
    );
    let mut sockets: Vec<TcpStream> = Vec::new();
    let is_answered = |socket: &TcpStream| socket.peek(&mut [0]).is_ok();
    while !sockets.iter().any(is_answered) {
        let mut socket = TcpStream::connect(node.http).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket.set_nonblocking(true).unwrap();
        sockets.push(socket);
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(sockets.len() > 64, "refused after {}", sockets.len());
    sockets
}

fn send(node: &Node) {
    let body = r#"{"partitioning":{"kind":"balanced","value":""},"messages":[{"payload":"eA=="}]}"#;
    node.ask("POST", "/streams/s/topics/t/messages", body);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn waiting_polls_at_a_backup_leave_room_to_forward_a_send() {
    let nodes = Start {
        count: 3,
        ..Start::default()
    }
    .ready();
    let is_backup =
        |node: &&Node| node.try_ask("GET", "/health/primary", "").unwrap().status != 200;
    let backup = nodes.all.iter().find(is_backup).unwrap();
    backup.create_topic("idle", 1, 0);
    backup.create_topic("t", 1, 0);
    let _polls = fill_with_waiting_polls(backup, "POST", "&auto_commit=true");
    send(backup);
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn waiting_polls_leave_room_for_metrics_and_sends_and_end_with_their_clients() {
    let nodes = Start {
        sections: SMALL_BUDGET,
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    node.create_topic("idle", 1, 0);
    node.create_topic("t", 1, 0);
    let polls = fill_with_waiting_polls(node, "GET", "");
    node.metrics();
    send(node);
    drop(polls);
    // The polls themselves would last longer.
    wait_until("the end of the polls", WAIT / 3, || {
        let used = node.limit("http_connections", "_used");
        (used < 8).then_some(()).ok_or(used.to_string())
    });
}

#[test]
fn the_kernel_probes_a_silent_client_within_a_minute() {
    const KEEPALIVE_TIMER: &str = "02";
    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    let _binary = Door::tcp(node).login();
    let _http = TcpStream::connect(node.http).unwrap();
    for port in [node.tcp.port(), node.http.port()] {
        wait_until("a keepalive timer", WAIT / 6, || {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            let mut rows = table
                .lines()
                .map(|line| Vec::from_iter(line.split_whitespace()));
            let is_probed = rows.any(|row| {
                let (timer, hundredths) = row[5].split_once(':').unwrap_or_default();
                row[1].ends_with(&format!(":{port:04X}"))
                    && timer == KEEPALIVE_TIMER
                    && u64::from_str_radix(hundredths, 16).unwrap() <= 6_000
            });
            is_probed.then_some(()).ok_or(port.to_string())
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_user_with_all_connections_leaves_a_place_for_another() {
    let nodes = Start {
        sections: "[node]\nconnections_max = 16",
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    let user = r#"{"username":"greedy","password":"secret","status":"active"}"#;
    node.ask("POST", "/users", user);
    let log_in = |_| RawClient::login_as(node.tcp, "greedy", "secret").ok();
    let _held: Vec<RawClient> = (0..32).filter_map(log_in).collect();
    let mut other = wait_until("another user's login", WAIT / 6, || {
        RawClient::login(node.tcp).map_err(|error| error.to_string())
    });
    other.streams().unwrap();
}

#[test]
fn no_variable_gives_the_executor_more_threads() {
    let threads = |asked: &str| {
        let adjust =
            |command: &mut Command| _ = command.env("ASYNC_GLOBAL_EXECUTOR_THREADS", asked);
        let nodes = Start {
            adjust: &adjust,
            ..Start::default()
        }
        .ready();
        let tasks = fs::read_dir(format!("/proc/{}/task", nodes.deployment.process_id(0))).unwrap();
        let names =
            tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
        names.filter(|name| name == "biplane\n").count()
    };
    assert!(threads("32") < threads("1") + 8);
}
