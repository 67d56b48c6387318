//! The memory budget holds, and slow clients do not starve the others.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use super::link::{Door, on_every_transport};
use super::load::Load;
use super::nodes::{MIB, Start, WAIT};
use crate::support::wait_until;

/// 16 MiB each for requests and replies; polls end at 2 MiB.
const BUDGET: &str = "[node]\nmemory_budget = \"128 MiB\"";
const MEGABYTE: usize = 1_000_000;

fn filled(door: Door<'_>) -> super::link::Link {
    door.node.create_topic("t", 1, 0);
    let mut client = door.login();
    (0..4).for_each(|_| client.send("t", MEGABYTE));
    client
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn clients_that_do_not_read_their_polls_starve_no_other() {
    on_every_transport(BUDGET, |door| {
        let (node, mut client) = (door.node, filled(door));
        let deaf = || {
            let mut link = door.login();
            (0..40).for_each(|_| link.post_poll("t"));
            link
        };
        let mut all = vec![deaf()];
        node.wait_for("memory_replies", "_used", MIB);
        assert_eq!(
            client.poll("t"),
            3,
            "a reply ends with the batch that passes the limit"
        );
        assert_eq!(
            (node.reached("memory_replies"), node.reached("stall")),
            (0, 0)
        );
        all.extend((0..5).map(|_| deaf()));
        node.wait_for("memory_replies", "_reached_total", 1);
        assert!(node.limit("memory_replies", "_used") <= 16 * MIB);
        node.wait_for("stall", "_reached_total", 1);
        assert_eq!(client.poll("t"), 3);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn clients_that_stop_within_a_frame_starve_no_other() {
    on_every_transport(BUDGET, |door| {
        let (node, mut client) = (door.node, filled(door));
        let halting = |size| {
            let mut link = door.login();
            let frame = link.send_frame("t", size);
            link.begin(frame.len(), &frame[..1_000]).unwrap();
            (link, frame)
        };
        let (mut slow, frame) = halting(12 * MEGABYTE);
        node.wait_for("memory_requests", "_used", 8 * MIB);
        client.send("t", MEGABYTE);
        slow.more(&frame[1_000..]).unwrap();
        slow.success();
        assert_eq!(node.reached("stall"), 0, "no other client waited");

        let all = [(); 2].map(|()| halting(8 * MEGABYTE));
        node.wait_for("memory_requests", "_used", 16 * MEGABYTE as u64);
        client.ping();
        client.send("t", MEGABYTE);
        assert!((1..=all.len() as u64).contains(&node.reached("stall")));
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn http_bodies_and_answers_count_against_the_same_budget() {
    let nodes = Start {
        sections: BUDGET,
        ..Start::default()
    }
    .ready();
    let node = &nodes.all[0];
    let mut client = filled(Door::tcp(node));
    let open = |count, line: &str, length, times| {
        let token = &node.token;
        let head = format!(
            "{line} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\
             content-length: {length}\r\n\r\n"
        );
        let open = |_| {
            let mut socket = TcpStream::connect(node.http).unwrap();
            socket.write_all(head.repeat(times).as_bytes()).unwrap();
            socket
        };
        (0..count).map(open).collect::<Vec<_>>()
    };
    let uploads = open(2, "POST /streams/s/topics/t/messages", 2_000_000, 1);
    node.wait_for("memory_requests", "_used", 16_000_000);
    client.send("t", MEGABYTE);
    let stalled = node.reached("stall");
    assert!(stalled > 0);
    drop(uploads);
    let _deaf = open(
        6,
        "GET /streams/s/topics/t/messages?count=4294967295",
        0,
        10,
    );
    node.wait_for("stall", "_reached_total", stalled + 1);
    assert!(node.reached("memory_replies") > 0);
    assert_eq!(client.poll("t"), 3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn last_batches_and_prepare_logs_stay_within_the_cache() {
    let nodes = Start {
        count: 3,
        sections: "[node]\nmemory_budget = \"64 MiB\"",
        ..Start::default()
    }
    .ready();
    let mut client = Door::tcp(&nodes.all[0]).login();
    for number in 0..12 {
        let topic = format!(
            r#"{{"name":"t{number}","partitions_count":1,"compression_algorithm":"none",
            "message_expiry":0,"max_topic_size":0,"options":{{"durability":"persisted"}}}}"#
        );
        nodes.all[0].ask("POST", "/streams/s/topics", &topic);
        client.send(&format!("t{number}"), MEGABYTE);
    }
    for node in &nodes.all {
        wait_until("memory to be released", WAIT, || {
            let used = |share| node.limit(share, "_used");
            let is_within = used("memory_pending") == 0
                && used("memory_last_batches") <= 3 * MIB
                && used("memory_cache") <= 8 * MIB;
            is_within.then_some(()).ok_or_else(|| node.shares())
        });
    }
    assert_eq!(client.poll("t0"), 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_whose_disks_stand_still_take_no_more_than_their_share() {
    const TOPICS: [&str; 4] = ["a", "b", "c", "d"];
    // With the default delay, acknowledgements would stop before the memory is full.
    let sections = "[node]\nmemory_budget = \"64 MiB\"\n[partition]\nflush_delay = \"10 m\"";
    let nodes = Start {
        count: 3,
        sections,
        ..Start::default()
    }
    .ready();
    let mut client = Door::tcp(&nodes.all[0]).login();
    for topic in TOPICS {
        nodes.all[0].create_topic(topic, 1, 0);
        client.send(topic, 1);
    }
    // Without descriptors, a flush waits at the next segment.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = |node: usize, current| {
        let pid = nodes.all[node].pid;
        prlimit(Some(pid), Resource::Nofile, Rlimit { current, maximum }).unwrap();
    };
    let wait_for_messages = |node: usize, sent: [u64; 4]| {
        let stored = format!("\nmessages {}\n", sent.iter().sum::<u64>());
        wait_until("all messages on the node", WAIT, || {
            let has_all = nodes.all[node].metrics().contains(&stored);
            has_all.then_some(()).ok_or(format!("not {stored:?}"))
        });
    };
    let mut sent = [1; 4];
    // A backup drops prepares, and the other two nodes go on. A primary refuses sends.
    for (node, is_refused) in [(2, false), (0, true)] {
        // Without descriptors the node could not open its partitions, and would take no prepare.
        wait_for_messages(node, sent);
        limit(node, Some(3));
        let refusal = (0..64).find_map(|at| {
            let frame = client.send_frame(TOPICS[at % 4], MEGABYTE);
            client.begin(frame.len(), &frame).unwrap();
            let status = client.status();
            sent[at % 4] += u64::from(status == 0);
            (status != 0).then_some(status)
        });
        assert_eq!(refusal, is_refused.then_some(58));
        limit(node, maximum);
        nodes.all[node].wait_for("memory_pending", "_reached_total", 1);
        client.send("a", MEGABYTE);
        sent[0] += 1;
        wait_for_messages(node, sent);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_under_all_loads_keeps_its_budget_and_every_message() {
    let outcome = Load {
        program: Start::default().program,
        budget: 64 * MIB,
        producers: 8,
        partitions: 16,
        pollers: 10,
        strangers: 10,
        duration: Duration::from_secs(4),
        batches_min: 200,
        freeze: Duration::from_secs(1),
    }
    .run(64 * MIB);
    // Beside the budget: the program, two password hashes, and each partition's last batch.
    assert!(
        outcome.iter().all(|node| node.peak < 160 * MIB),
        "{outcome:?}"
    );
}

#[test]
fn the_default_budget_follows_the_host_and_the_manual_lists_every_limit() {
    let nodes = Start::default().ready();
    let mut system = sysinfo::System::new().unwrap();
    system.refresh_memory();
    let budget = nodes.all[0].limit("memory", "");
    assert!((64 * MIB..=system.total_memory() / 2).contains(&budget));
    let metrics = nodes.all[0].metrics();
    let names = metrics.split("{limit=\"").skip(1);
    let measured: std::collections::BTreeSet<_> =
        names.filter_map(|it| it.split('"').next()).collect();
    let rows = include_str!("../../../docs/reference/limits.md").lines();
    let listed = rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next());
    assert_eq!(measured, listed.collect());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn batches_that_fit_no_share_take_no_more_than_the_log_warns_of() {
    const BATCH: usize = 16 * MEGABYTE;
    let sections = "[node]\nmemory_budget = \"64 MiB\"";
    let nodes = Start {
        count: 3,
        sections,
        ..Start::default()
    }
    .ready();
    let primary = &nodes.all[0];
    primary.create_topic("t", 1, 0);
    std::thread::scope(|scope| {
        for mut client in [(); 4].map(|()| Door::tcp(primary).login()) {
            scope.spawn(move || (0..3).for_each(|_| client.send("t", BATCH)));
        }
    });
    assert_eq!(Door::tcp(primary).login().poll("t"), 1);
    assert!(
        nodes
            .deployment
            .log(0)
            .contains(&format!("extra_memory={}", 6 * BATCH / MEGABYTE))
    );
    for node in &nodes.all {
        node.wait_for_memory_below(128 * MIB);
        let peak = node.memory().1;
        println!("peak: {} MiB", peak / MIB);
        assert!(peak < 128 * MIB + 6 * BATCH as u64);
    }
}
