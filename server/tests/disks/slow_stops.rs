//! A stop with thousands of written partitions, on disks that sync slowly and one file at a time.

use std::time::Instant;

use biplane_wire::Operation;
use parking_lot::Mutex;
use serde_json::json;

use crate::backup::site::{STREAM, Site, program, succeeds};
use crate::backup::tail::{create_topic, log_files};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::shim::Shim;
use crate::support::wait_until;

const TOPICS: [&str; 4] = ["a", "b", "c", "d"];
const NOT_ACCEPTED: u32 = 58;

/// Sends one message to each partition. Every topic has `count` of them. Returns the topic and
/// partition of each send that was repeated under a new login, and so may be stored twice.
fn send_to_all(site: &mut Site, count: u32) -> Vec<(&'static str, u32)> {
    let repeated = Mutex::new(Vec::new());
    let (primary, partitions) = (site.cluster.primary(), Vec::from_iter(0..count));
    let addresses = site.cluster.addresses();
    let login = |node: usize| {
        let client = RawClient::login(addresses[node])?;
        client.set_patience(LIMIT);
        Ok::<_, RawError>(client)
    };
    let send = |topic: &'static str, partitions: &[u32]| {
        let (mut node, mut client) = (primary, login(primary).unwrap());
        for partition in partitions {
            let body = send_body(STREAM, topic, *partition, 0, b"quiet");
            client.next_request();
            wait_until("an acknowledgement", LIMIT, || {
                let sent = client.write(Operation::SendMessages, &body);
                // This attempt was not admitted, perhaps because another node leads now. An earlier
                // attempt may still commit there.
                if matches!(sent, Err(RawError::Status(NOT_ACCEPTED))) {
                    repeated.lock().push((topic, *partition));
                    node = (node + 1) % addresses.len();
                    client = login(node).map_err(|error| error.to_string())?;
                    client.next_request();
                }
                sent.map_err(|error| error.to_string())
            });
        }
    };
    std::thread::scope(|scope| {
        for topic in TOPICS {
            for share in partitions.chunks(125) {
                scope.spawn(move || send(topic, share));
            }
        }
    });
    repeated.into_inner()
}

/// With the default timeouts: a stop that takes over 30 s exits with status 1.
fn stops_in_time(partitions: u32, syncs_per_second: u64) {
    let count = partitions / TOPICS.len() as u32;
    let (mut site, shim) = (Site::new(3), Shim::new());
    let mut setup = Setup::new(3);
    setup.timers = "";
    site.cluster = Deployment::new(setup);
    site.cluster.preload_all(&shim.variables());
    site.cluster.set_all("SHIM_SYNCFS", "missing");
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    for topic in TOPICS {
        create_topic(&mut site, topic, count, 0);
    }
    // The first message makes the folders, which would take minutes on the slow disk.
    let mut repeated = send_to_all(&mut site, count);
    site.cluster.stop_all();

    shim.cap_syncs(syncs_per_second);
    site.start();
    let began = Instant::now();
    repeated.extend(send_to_all(&mut site, count));
    println!("the sends took {:?}", began.elapsed());
    assert!((0..3).all(|node| !log_files(&site, node).is_empty()));
    // The first node hands its groups over, and the other two find no successor.
    let primary = site.cluster.primary();
    let others = Vec::from_iter((0..3).filter(|node| *node != primary));
    for nodes in [&[primary][..], &others] {
        let began = Instant::now();
        site.cluster.stop(nodes);
        println!("the stop of {nodes:?} took {:?}", began.elapsed());
    }

    shim.cap_syncs(0);
    for node in 0..3 {
        assert!(log_files(&site, node).is_empty());
        succeeds(&mut program("verify", &site.cluster.data(node)));
    }
    site.start();
    for node in 0..3 {
        assert!(!site.cluster.log(node).contains("may have been lost"));
        for topic in TOPICS {
            let found = site.get(node, &format!("/streams/{STREAM}/topics/{topic}"));
            for partition in 0..count {
                let repeats = repeated.iter().filter(|it| **it == (topic, partition));
                let allowed = 2..=2 + repeats.count() as u64;
                let stored = &found["partitions"][partition as usize]["messages_count"];
                let is_allowed = stored.as_u64().is_some_and(|it| allowed.contains(&it));
                assert!(is_allowed, "{topic}/{partition} on node {node}: {stored}");
            }
        }
    }
}

#[test]
#[ignore = "takes minutes: scripts/test-long disks"]
fn a_stop_with_4000_written_partitions_ends_in_time_at_300_syncs_a_second() {
    stops_in_time(4_000, 300);
}
