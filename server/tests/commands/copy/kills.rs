//! A copy is killed at each of its writes in turn, and the next run completes it. A kill between
//! two reads leaves the same state as one at the next write.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::{HEADER_SIZE, Message, RequestHeader};
use serde_json::Value;

use super::scene::{
    HOUR, REPLICATED, consumers, get, messages, send, send_to_all, site_with, skip_offsets,
};
use crate::commands::site::Site;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::relay::Acceptor;
use crate::support::sample::sample;

/// A write that the relay has held back.
struct Held {
    release: Sender<()>,
    answered: Receiver<()>,
}

impl Held {
    fn deliver(self) {
        self.release.send(()).unwrap();
        // The node may close the connection instead, which ends the channel.
        let _ = self.answered.recv_timeout(LIMIT);
    }
}

#[derive(Default)]
struct State {
    /// The writes that pass before one is held.
    countdown: AtomicI64,
    held: Mutex<Option<Held>>,
}

/// Carries the HTTP and the TCP port of a single node, under their numbers at another address.
struct Relay {
    fronts: [Acceptor; 2],
    state: Arc<State>,
}

/// Whether these bytes begin a request that changes a topic, a message or an offset.
fn is_write(bytes: &[u8]) -> bool {
    let methods: [&[u8]; 3] = [b"POST /streams", b"PUT /streams", b"DELETE /streams"];
    let frame = Message::from_bytes(bytes)
        .ok()
        .filter(|_| bytes.len() >= HEADER_SIZE);
    methods.iter().any(|it| bytes.starts_with(it))
        || frame.is_some_and(|it| it.header::<RequestHeader>().operation().is_partition())
}

impl Relay {
    fn start(site: &Site) -> Self {
        let state = Arc::<State>::default();
        let ports = site.cluster.ports(0);
        let fronts = [ports.http.address, ports.tcp.address].map(|back| {
            let state = Arc::clone(&state);
            Acceptor::start(("127.0.0.2", back.port()), move |near| {
                if let Ok(far) = TcpStream::connect(back) {
                    carry(near, far, Arc::clone(&state));
                }
            })
        });
        Self { fronts, state }
    }

    /// Runs a copy, and kills it at its write number `index`, which the node does not get yet.
    /// Returns `None` if the copy is complete before that write.
    fn kill_at(&self, index: i64, site: &Site, words: &str) -> Option<Held> {
        self.state.countdown.store(index, SeqCst);
        let words = format!("topic copy {words} --address {}", self.fronts[0].address);
        let mut run = Background::start(&mut site.command(&words));
        let began = Instant::now();
        loop {
            if let Some(held) = self.state.held.lock().unwrap().take() {
                return Some(held);
            }
            if let Some(exit) = run.exit() {
                assert!(exit.success(), "{}", run.told());
                return None;
            }
            assert!(began.elapsed() < LIMIT, "{}", run.told());
            thread::sleep(Duration::from_millis(2));
        }
    }
}

fn carry(mut near: TcpStream, mut far: TcpStream, state: Arc<State>) {
    let (mut back, mut replies) = (near.try_clone().unwrap(), far.try_clone().unwrap());
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let awaits_answer = Arc::new(Mutex::new(None::<Sender<()>>));
    let answer = Arc::clone(&awaits_answer);
    thread::spawn(move || {
        let mut bytes = vec![0; 1 << 16];
        while let Ok(count @ 1..) = replies.read(&mut bytes) {
            if answer.lock().unwrap().is_some() || back.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        answer.lock().unwrap().take();
        let _ = (
            back.shutdown(Shutdown::Both),
            replies.shutdown(Shutdown::Both),
        );
    });
    thread::spawn(move || {
        let (mut bytes, mut was_held) = (vec![0; 1 << 16], false);
        while let Ok(count @ 1..) = near.read(&mut bytes) {
            if is_write(&bytes[..count]) && state.countdown.fetch_sub(1, SeqCst) == 0 {
                let ((release, released), (answer, answered)) = (mpsc::channel(), mpsc::channel());
                *awaits_answer.lock().unwrap() = Some(answer);
                *state.held.lock().unwrap() = Some(Held { release, answered });
                was_held = released.recv().is_ok();
            }
            if far.write_all(&bytes[..count]).is_err() {
                awaits_answer.lock().unwrap().take();
            }
        }
        if !was_held {
            let _ = far.shutdown(Shutdown::Both);
        }
    });
}

/// How many messages of each partition the group `g` has yet to read.
fn lags(site: &Site, topic: &str) -> Vec<u64> {
    let page = get(
        site,
        &format!("/status/consumers?stream=s&topic={topic}&partitions=100"),
    );
    let rows = page["rows"].as_array().unwrap().iter();
    let mut rows = rows.filter(|row| row["consumer"] == "g");
    let mut partitions = rows.next().map_or(Vec::new(), |it| {
        it["partitions"].as_array().unwrap().clone()
    });
    partitions.sort_by_key(|it| it["partition"].as_u64());
    partitions
        .iter()
        .map(|it| it["lag"].as_u64().unwrap())
        .collect()
}

/// How many messages of each partition the group `g` has read.
fn progress(site: &Site, topic: &str) -> Vec<u64> {
    let counts = messages(site, &format!("s/{topic}"))
        .into_iter()
        .map(|it| it.len() as u64);
    counts
        .zip(lags(site, topic))
        .map(|(count, lag)| count - lag)
        .collect()
}

/// Lets another run complete the copy. The killed run's last write arrives before that run, or only
/// after it.
fn complete(site: &Site, target: &str, held: Held, is_late: bool) {
    let mut held = Some(held);
    held.take_if(|_| !is_late)
        .into_iter()
        .for_each(Held::deliver);
    site.run(&format!("topic copy s t s {target}"));
    let (expected, read) = (messages(site, "s/t"), progress(site, "t"));
    let path = format!("s/{target}");
    assert_eq!(messages(site, &path), expected);
    assert_eq!(progress(site, target), read);
    if let Some(held) = held {
        held.deliver();
        assert_eq!(messages(site, &path), expected);
        assert!(
            progress(site, target)
                .iter()
                .zip(read)
                .all(|(at, most)| *at <= most)
        );
        assert_eq!(
            site.json(&format!("topic copy s t s {target}"))["messages"],
            0
        );
    }
}

#[test]
#[ignore = "minutes: scripts/test-long sweeps"]
fn a_copy_of_eight_partitions_survives_a_kill_at_every_write() {
    let mut site = site_with(REPLICATED);
    site.run("topic create s t --partitions 8");
    send_to_all(&site, "t", 8, 0..3);
    send(&site, "t", 0, 3..6, 2 * HOUR);
    site.run("consume s t --group g --count 16");
    skip_offsets(&mut site);
    send_to_all(&site, "t", 2, 10..12);
    let relay = Relay::start(&site);
    let mut kills = 0;
    loop {
        let target = format!("u{kills}");
        let Some(held) = relay.kill_at(kills, &site, &format!("s t s {target}")) else {
            break;
        };
        // The source goes on growing, so the next run sends other batches.
        send(
            &site,
            "t",
            kills as u32 % 8,
            100 + kills as u64..101 + kills as u64,
            1,
        );
        complete(&site, &target, held, kills % 2 == 1);
        let deletion = format!("DELETE /streams/s/topics/{target}");
        site.call(0, site.token(), &deletion, &Value::Null);
        kills += 1;
    }
    println!("killed at {kills} writes");
    assert!(kills > 50);
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn a_copy_survives_a_kill_at_every_write_after_both_sides_have_skipped_offsets() {
    // Two targets for each write, of which there are fewer than this.
    const WRITES_MAX: i64 = 36;
    let last = 2 * WRITES_MAX - 1;
    let indexes = [vec![0], Vec::from_iter(sample(5, 1..last)), vec![last]].concat();
    let mut site = site_with(REPLICATED);
    site.run("topic create s t");
    send(&site, "t", 0, 0..4, 1);
    site.run("consume s t --group g --count 1");
    for index in &indexes {
        site.run(&format!("topic copy s t s u{index}"));
    }
    send(&site, "t", 0, 4..7, 2 * HOUR);
    skip_offsets(&mut site);
    send(&site, "t", 0, 7..9, 2 * HOUR);
    site.run("consume s t --group g --count 4");
    let relay = Relay::start(&site);
    for index in indexes {
        let target = format!("u{index}");
        match relay.kill_at(index / 2, &site, &format!("s t s {target}")) {
            Some(held) => complete(&site, &target, held, index % 2 == 1),
            None => {
                // The target has its gap before the group's position, and the source after it.
                let last_read = |path| consumers(&site, path)["g"][&0][0];
                assert!(last_read("s/u0") > last_read("s/t"));
                assert!(index > 16);
                return;
            }
        }
    }
    panic!("the copy makes more than {WRITES_MAX} writes");
}
