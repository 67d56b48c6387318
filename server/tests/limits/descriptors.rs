//! Connections cannot take the descriptors of storage, peers and health checks.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use biplane_wire::ClientCode;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use super::link::Door;
use super::nodes::{Node, STREAM, Start, WAIT};
use crate::support::raw_client::send_body;
use crate::support::{ensure, wait_until};

fn idle(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    (0..count)
        .map(|_| TcpStream::connect(address).expect("a connection"))
        .collect()
}

fn assert_healthy(node: &Node) {
    for route in [
        "/ping",
        "/health",
        "/health/live",
        "/health/serving",
        "/health/ready",
    ] {
        assert_eq!(node.ask("GET", route, "").status, 200);
    }
    assert!(
        node.metrics()
            .contains("\nbiplane_partitions_fenced_total 0\n")
    );
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn idle_connections_on_every_port_take_nothing_that_the_node_or_a_login_needs() {
    let nodes = Start {
        ulimit: Some("-n 1024"),
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    node.create_topic("old", 1, 0);
    let mut early = Door::tcp(node).login();
    for (round, address) in [node.tcp, node.websocket, node.http]
        .into_iter()
        .enumerate()
    {
        let (table, limit) = if address == node.http {
            ("http_connections", 122)
        } else {
            ("anonymous_connections", 614)
        };
        assert_eq!(node.limit(table, ""), limit);
        let before = node.reached(table);
        let _idle = idle(address, 1_100);
        node.wait_for(table, "_reached_total", before + 1_100 - limit);
        node.ask("DELETE", "/streams/s/topics/old", "");
        node.create_topic("old", 1, 0);
        early.send("old", 10);
        let door = Door {
            is_websocket: round == 1,
            ..Door::tcp(node)
        };
        assert_eq!(door.login().poll("old"), 1);
        assert_healthy(node);
    }
    assert_eq!(node.reached("descriptors"), 0);
}

#[test]
fn clients_that_have_logged_in_keep_their_places_and_health_checks_theirs() {
    let sections = "[node]\nconnections_max = 3";
    let nodes = Start {
        sections,
        ..Start::default()
    }
    .ready();
    let (node, door) = (&nodes.all[0], Door::tcp(&nodes.all[0]));
    let mut clients = [(); 3].map(|()| door.login());
    door.connect().assert_closed();
    assert_eq!(
        (
            node.reached("connections"),
            node.limit("connections", "_used")
        ),
        (1, 3)
    );
    clients.iter_mut().for_each(|client| client.ping());
    assert_healthy(node);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn storage_borrows_the_descriptors_of_clients_and_gives_them_back() {
    const PARTITIONS: u32 = 50;
    const OWN_FILES: usize = 64;
    let nodes = Start {
        ulimit: Some("-n 256"),
        sections: "[node]\nlogin_timeout = \"10 m\"",
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    node.create_topic("t", PARTITIONS, 0);
    let mut client = Door::tcp(node).login();
    let mut files_after_sends = || {
        for partition in 0..PARTITIONS {
            let body = send_body(STREAM, "t", partition, 1, b"message");
            client.post(ClientCode::SendMessages, &body);
            assert!(matches!(client.status(), 0 | 58));
        }
        let links = std::fs::read_dir(format!("/proc/{}/fd", node.pid.as_raw_nonzero())).unwrap();
        let files = links.flatten().flat_map(|link| link.path().read_link());
        files
            .filter(|file| file.iter().any(|part| part == "partitions"))
            .count()
    };
    wait_until("borrowed descriptors", WAIT, || {
        let files = files_after_sends();
        ensure(files > OWN_FILES + 32, files.to_string())
    });
    let most = node.limit("connections", "");
    assert_eq!(most, 134);
    let _idle = idle(node.tcp, most as usize - 1);
    node.wait_for("connections", "_used", most);
    wait_until("their return", WAIT, || {
        let files = files_after_sends();
        ensure(files <= OWN_FILES, files.to_string())
    });
    assert_eq!(node.reached("descriptors"), 0);
}

#[test]
fn slow_requests_cannot_fill_the_http_connections() {
    let nodes = Start {
        ulimit: Some("-n 256"),
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    let most = node.limit("http_connections", "") as usize;
    let head = format!(
        "POST /streams HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\
         content-length: 9\r\n\r\n",
        node.token
    );
    let mut uploads = Vec::new();
    wait_until("a refused request", WAIT, || {
        let mut more = idle(node.http, most / 2);
        more.iter_mut()
            .for_each(|it| _ = it.write_all(head.as_bytes()));
        uploads.extend(more);
        let status = node.try_ask("GET", "/streams", "")?.status;
        ensure(status == 503, status.to_string())
    });
    for route in ["/ping", "/health/ready"] {
        assert_eq!(node.ask("GET", route, "").status, 200);
    }
}

#[test]
fn a_shortage_of_descriptors_is_waited_out() {
    let mut nodes = Start::default().ready();
    let node = &nodes.all[0];
    node.create_topic("t", 1, 0);
    let mut client = Door::tcp(node).login();
    let (pid, own) = (node.pid, getrlimit(Resource::Nofile));
    let limit = |current| Rlimit {
        current,
        maximum: own.maximum,
    };
    prlimit(Some(pid), Resource::Nofile, limit(Some(3))).unwrap();
    // The first send makes the files of the partition.
    let frame = client.send_frame("t", 10);
    client.begin(frame.len(), &frame).unwrap();
    wait_until("the shortage", WAIT, || {
        let is_logged = nodes
            .deployment
            .log(0)
            .contains("no file descriptor is free");
        ensure(is_logged, "not logged")
    });
    prlimit(Some(pid), Resource::Nofile, limit(own.maximum)).unwrap();
    if client.status() != 0 {
        client.send("t", 10);
    }
    assert_eq!(client.poll("t"), 1);
    client.post(ClientCode::GetStreams, &[]);
    client.success();
    assert_healthy(node);
    assert!(node.reached("descriptors") > 0 && !nodes.deployment.log(0).contains("ERROR"));
    nodes.deployment.supervise();
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_shortage_closes_idle_connections_and_no_new_one() {
    const PAUSE: Duration = Duration::from_millis(50);
    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    let connect = || {
        let socket = TcpStream::connect(node.http).unwrap();
        socket.set_read_timeout(Some(WAIT)).unwrap();
        socket
    };
    let ping = |socket: &mut TcpStream| {
        let request = b"GET /ping HTTP/1.1\r\nhost: x\r\n\r\n";
        socket.write_all(request).unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).expect("an answer");
        assert_eq!(&status, b"HTTP/1.1 200");
    };
    let mut unused = connect();
    ping(&mut unused);
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = |current| {
        let pid = node.pid;
        prlimit(Some(pid), Resource::Nofile, Rlimit { current, maximum }).unwrap();
    };
    limit(Some(3));
    let mut probe = connect();
    unused.read_to_end(&mut Vec::new()).expect("a close");
    sleep(4 * PAUSE);
    limit(maximum);
    // Whenever the node next looks for idle connections, a probe has not yet sent its request.
    for _ in 0..30 {
        let mut earlier = std::mem::replace(&mut probe, connect());
        ping(&mut earlier);
        sleep(PAUSE);
    }
}

#[test]
fn the_soft_limit_is_raised_and_a_hopeless_one_refuses_the_boot() {
    let nodes = Start {
        ulimit: Some("-S -n 64"),
        ..Start::default()
    }
    .ready();
    let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    assert_eq!(nodes.all[0].limit("descriptors", ""), hard.min(1 << 20));
    let mut nodes = Start {
        ulimit: Some("-n 64"),
        ..Start::default()
    }
    .launch();
    assert_eq!(nodes.deployment.wait_exit(0).code(), Some(1));
    assert!(
        nodes
            .deployment
            .log(0)
            .contains("a limit of 64 open files is too low")
    );
}
