//! Nodes with several shards: their threads, and data that outlives a change of their number.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::thread;

use biplane_wire::Operation;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde_json::{Value, json};

use super::{done, ready};
use crate::support::bodies::topic_json;
use crate::support::deployment;
use crate::support::deployment::{Deployment, RootHash, Setup};
use crate::support::raw_client::{RawClient, send_body};
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, Random, server, wait_until};

const ALLOCATION: &str = "IGGY_SHARDING_CPU_ALLOCATION";
const PIN: &str = "IGGY_SHARDING_PIN_CORES";
const PARTITIONS: u32 = 4;
/// Messages that each partition gets in one life of the nodes.
const ROUND: u64 = 6;

fn allowed_cpus() -> Vec<usize> {
    let set = sched_getaffinity(None).unwrap();
    (0..CpuSet::MAX_CPU).filter(|it| set.is_set(*it)).collect()
}

/// The name of each thread of a node, with one field of its status.
fn threads(cluster: &Deployment, node: usize, field: &str) -> Vec<(String, String)> {
    let tasks = format!("/proc/{}/task", cluster.pid(node).as_raw_nonzero());
    let read = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        let value = |key: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(key))?;
            Some(line.trim_start_matches(':').trim().to_owned())
        };
        value("Name").zip(value(field))
    };
    let tasks = fs::read_dir(tasks).unwrap().flatten();
    tasks.filter_map(read).collect()
}

/// The threads that may run on one CPU alone.
fn pinned(cluster: &Deployment) -> BTreeMap<String, usize> {
    let all = threads(cluster, 0, "Cpus_allowed_list").into_iter();
    all.filter_map(|(name, cpus)| Some((name, cpus.parse().ok()?)))
        .collect()
}

fn shard_threads(cluster: &Deployment) -> usize {
    let all = threads(cluster, 0, "Pid").into_iter();
    1 + all.filter(|(name, _)| name.starts_with("shard-")).count()
}

fn restart(cluster: &mut Deployment, allocation: &str, pin: &str) {
    cluster.stop_all();
    cluster.set_all(ALLOCATION, allocation);
    cluster.set_all(PIN, pin);
    cluster.start_all();
    cluster.wait_all_ready();
}

#[test]
fn the_allocation_decides_the_threads_and_their_cpus() {
    let (cpus, mut cluster) = (allowed_cpus(), Deployment::new(Setup::new(1)));
    let most = biplane_server::core::SHARDS_MAX;
    restart(&mut cluster, "", "");
    let usable = thread::available_parallelism().unwrap().get();
    assert_eq!(shard_threads(&cluster), usable.min(most));

    restart(&mut cluster, "100000", "false");
    assert_eq!(shard_threads(&cluster), cpus.len().min(most));
    assert!(cpus.len() == 1 || pinned(&cluster).is_empty());
    cluster.wait("the warning", |it| {
        let is_logged = it.log(0).contains("sharding.cpu_allocation asks for CPUs");
        is_logged.then_some(()).ok_or(it.log(0))
    });

    let last = cpus[cpus.len() - 1];
    restart(&mut cluster, &format!("{last}..{}", last + 1), "true");
    assert_eq!(shard_threads(&cluster), 1);
    assert_eq!(pinned(&cluster).get("disk-0"), Some(&last));

    if let [first, second, ..] = cpus[..] {
        restart(&mut cluster, &format!("{first}..{}", second + 1), "true");
        let expected = [("biplane", first), ("shard-1", second)];
        let expected = expected.map(|(name, cpu)| (name.to_owned(), cpu)).into();
        cluster.wait("pinned threads", |it| match pinned(it) {
            found if found == expected => Ok(()),
            found => Err(format!("{found:?}")),
        });
    }
}

#[test]
fn a_value_that_is_no_allocation_is_refused_before_anything_is_written() {
    for value in ["0", "-1", "3..3", "two", "numa:nodes=", "numa:speed=1"] {
        let mut cluster = Deployment::new(Setup {
            root_hash: RootHash::Real,
            ..Setup::new(1)
        });
        cluster.set_all(ALLOCATION, value);
        cluster.start(0);
        assert_eq!(cluster.wait_exit(0).code(), Some(1), "{value}");
        let log = cluster.log(0);
        assert!(
            log.contains("a number above 0") && log.contains(ALLOCATION),
            "{log}"
        );
        assert!(!cluster.data(0).exists());
    }
}

/// Large ones take their shard to another thread; small ones pass the redo files.
fn payload(partition: u32, offset: u64) -> Vec<u8> {
    let length = [300_000, 200][offset as usize % 2];
    Random::new(u64::from(partition) << 32 | offset).bytes(length)
}

/// Sends the messages of one round to whichever node leads the partition.
fn produce(addresses: &[SocketAddr], partition: u32, round: u64) {
    let login = |address: &SocketAddr| RawClient::login(*address).unwrap();
    let mut clients: Vec<RawClient> = addresses.iter().map(login).collect();
    for offset in round * ROUND..(round + 1) * ROUND {
        let bytes = payload(partition, offset);
        let body = send_body("s", "t", partition, u128::from(offset) + 1, &bytes);
        clients.iter_mut().for_each(RawClient::next_request);
        wait_until("a send", deployment::LIMIT, || {
            let sent = clients[0].write(Operation::SendMessages, &body);
            sent.map_err(|error| {
                clients.rotate_left(1);
                error.to_string()
            })
        });
    }
}

fn expect_messages(cluster: &mut Deployment, node: usize, count: u64) {
    let mut client = cluster.raw(node);
    for partition in 0..PARTITIONS {
        let messages = cluster.wait("all messages", |_| {
            let polled = client.poll("s", "t", partition, 0, 1000);
            let messages = polled.map_err(|error| error.to_string())?.messages;
            let found = messages.len() as u64;
            (found == count)
                .then_some(messages)
                .ok_or(format!("{found}"))
        });
        for (offset, message) in (0..).zip(messages) {
            assert_eq!(message.offset, offset);
            assert!(message.payload == payload(partition, offset), "{offset}");
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn persisted_messages_outlive_kills_with_another_number_of_shards() {
    let (mut cluster, token) = ready(Setup::new(3), &[(ALLOCATION, "2"), (PIN, "false")]);
    done(&cluster, 0, &token, "POST /streams", json!({"name": "s"}));
    for name in ["t", "dormant"] {
        let topic = topic_json(name, PARTITIONS, json!({"durability": "persisted"}));
        done(&cluster, 0, &token, "POST /streams/s/topics", topic);
    }
    for (round, counts) in (0..).zip([["1", "2", "1"], ["2", "1", "2"]]) {
        let addresses = cluster.addresses();
        thread::scope(|scope| {
            let addresses = &addresses;
            let start = |partition| scope.spawn(move || produce(addresses, partition, round));
            let producers: Vec<_> = (0..PARTITIONS).map(start).collect();
            // A report has all groups, wherever their shards are at that moment.
            while !producers.iter().all(|it| it.is_finished()) {
                let groups = &cluster.report(0).unwrap()["partitions"]["groups"];
                assert!(round == 0 || *groups == 2 * PARTITIONS, "{groups}");
            }
        });
        cluster.kill(&[0, 1, 2]);
        for (node, count) in counts.into_iter().enumerate() {
            cluster.set(node, ALLOCATION, count);
        }
        cluster.start_all();
        cluster.wait_all_ready();
        for node in cluster.all() {
            expect_messages(&mut cluster, node, (round + 1) * ROUND);
            assert_eq!(cluster.report(node).unwrap()["possible_losses"], 0);
        }
    }
    let token = cluster.renew_token(0);
    let topic = done(&cluster, 0, &token, "GET /streams/s/topics/t", Value::Null);
    assert_eq!(topic["messages_count"], 2 * ROUND * u64::from(PARTITIONS));
    cluster.stop_all();
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn busy_tls_connections_and_their_partitions_use_the_second_thread() {
    let mut cluster = Deployment::new(Setup::new(1));
    Certificate::new(cluster.folder(), "tcp");
    let file = |name: &str| cluster.folder().join(name).display().to_string();
    let (cert, key) = (file("tcp.cert"), file("tcp.key"));
    cluster.set_all("IGGY_TCP_TLS_ENABLED", "true");
    cluster.set_all("IGGY_TCP_TLS_CERT_FILE", &cert);
    cluster.set_all("IGGY_TCP_TLS_KEY_FILE", &key);
    restart(&mut cluster, "2", "false");
    let words = "bench produce-consume --producers 4 --consumers 4 --batch 300 --size 1000 \
                 --seconds 1 --warmup 0 --no-probes --reuse-batch --json -";
    let output = server::program()
        .args(words.split_whitespace())
        .args(["--cert-file", &cert])
        .args(["--address", &cluster.address(0).to_string()])
        .env("BIPLANE_PASSWORD", PASSWORD)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["consume"]["bytes"].as_u64() > Some(0), "{report}");
    let switches = threads(&cluster, 0, "voluntary_ctxt_switches");
    let second = switches.iter().find(|(name, _)| name == "shard-1");
    let has_worked = second.is_some_and(|(_, count)| count.parse::<u64>().unwrap() > 10);
    assert!(has_worked || allowed_cpus().len() == 1, "{switches:?}");
    cluster.stop_all();
}
