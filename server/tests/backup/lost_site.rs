//! A source, its feed and its standbys under load, retention, kills and power cuts. At a random
//! moment the site is lost with its store, and the standbys serve all that their gauges claimed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use biplane_wire::Operation;
use serde_json::json;

use super::power::Power;
use super::site::{STREAM, Site, TOPICS, assert_says, listed, program, succeeds};
use super::standby::finish;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::raw_client::{RawClient, send_body};
use crate::support::sample::sample;
use crate::support::{Random, seed, wait_until};

const REPLICATED: &str = TOPICS[1];
/// A persisted topic with a size limit.
const LIMITED: &str = "limited";
/// The producer sends to partition 0 of each in turn.
const LOADED: [&str; 3] = [TOPICS[0], REPLICATED, LIMITED];
const SEND_EVERY: Duration = Duration::from_millis(20);
const CLEANER_INTERVAL: &str = "IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL";

struct Acknowledged {
    id: u128,
    sent_at: SystemTime,
    at: SystemTime,
}

fn topic_of(id: u128) -> &'static str {
    LOADED[id as usize % LOADED.len()]
}

fn payload_of(id: u128) -> Vec<u8> {
    let copies = if topic_of(id) == LIMITED { 1_500 } else { 4 };
    id.to_le_bytes().repeat(copies)
}

/// Sends each id once, until the sender of `end` is dropped.
fn produce(nodes: &[SocketAddr], end: &Receiver<()>) -> Vec<Acknowledged> {
    let mut acknowledged = Vec::new();
    let mut nodes = nodes.iter().cycle();
    let mut clients = LOADED.map(|_| None);
    let mut id = 0;
    while end.recv_timeout(SEND_EVERY) == Err(RecvTimeoutError::Timeout) {
        id += 1;
        let kept = &mut clients[id as usize % LOADED.len()];
        let Some(mut client) = kept
            .take()
            .or_else(|| RawClient::login(*nodes.next()?).ok())
        else {
            continue;
        };
        let body = send_body(STREAM, topic_of(id), 0, id, &payload_of(id));
        let sent_at = SystemTime::now();
        client.next_request();
        if client.write(Operation::SendMessages, &body).is_ok() {
            acknowledged.push(Acknowledged {
                id,
                sent_at,
                at: SystemTime::now(),
            });
            *kept = Some(client);
        }
    }
    acknowledged
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    Node,
    Cluster,
    Feed,
    Standby,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill,
    PowerCut,
}

/// The source itself may lose replicated messages in a crash, but none that a gauge had claimed.
struct Crash {
    claimed: SystemTime,
    at: SystemTime,
}

struct Scene {
    feed: Option<Background>,
    followers: Vec<Option<Background>>,
    source: Site,
    successor: Site,
    store: PathBuf,
    power: Power,
    random: Random,
    /// The latest time that any gauge has shown.
    claimed: SystemTime,
    crashes: Vec<Crash>,
}

impl Scene {
    fn new(nodes: usize, standbys: usize, random: Random) -> Self {
        let power = Power::new();
        let mut source = Site::new(nodes);
        for node in 0..nodes {
            source
                .cluster
                .preload(node, &power.variables(&source.cluster.data(node)));
        }
        source.cluster.set_all(CLEANER_INTERVAL, "100ms");
        source.start();
        source.create_topics();
        let limited = json!({
            "name": LIMITED, "partitions_count": 1, "compression_algorithm": "none",
            "message_expiry": 0, "max_topic_size": 1 << 20,
            "options": { "durability": "persisted", "segment_size": "1 MiB" },
        });
        source.call("POST", &format!("/streams/{STREAM}/topics"), limited);
        let mut scene = Self {
            feed: None,
            followers: (0..standbys).map(|_| None).collect(),
            store: source.path("backup"),
            successor: Site::new(standbys),
            claimed: UNIX_EPOCH,
            crashes: Vec::new(),
            source,
            power,
            random,
        };
        scene.start_feed();
        (0..standbys).for_each(|standby| scene.start_follower(standby));
        scene
    }

    fn start_feed(&mut self) {
        let mut backup = self.source.backup(&self.store);
        backup.args(["--every", "300ms", "--timeout", "10m"]);
        let feed = Background::start(backup.envs(self.power.variables(&self.store)));
        self.feed.insert(feed).wait_for("It is generation", 1);
    }

    fn start_follower(&mut self, standby: usize) {
        let mut restore = self.successor.follow(standby, &self.store);
        restore.envs(self.power.variables(&self.successor.cluster.data(standby)));
        self.followers[standby] = Some(Background::start(&mut restore));
    }

    /// Notes the highest claim, and returns the lowest.
    fn read_gauges(&mut self) -> SystemTime {
        let read = |standby| {
            let file = self.successor.cluster.data(standby).join("standby.prom");
            let text = fs::read_to_string(file).unwrap_or_default();
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix("biplane_standby_current_timestamp_seconds "));
            UNIX_EPOCH + Duration::from_secs(value.map_or(0, |seconds| seconds.parse().unwrap()))
        };
        let claims: BTreeSet<_> = self.successor.cluster.all().map(read).collect();
        self.claimed = self.claimed.max(*claims.last().unwrap());
        *claims.first().unwrap()
    }

    /// No fault may stop the feed or a standby for good.
    fn wait_until_current(&mut self) {
        let now = SystemTime::now();
        wait_until("current standbys", LIMIT, || {
            for process in self.followers.iter_mut().chain([&mut self.feed]).flatten() {
                assert_eq!(process.exit(), None, "{}", process.told());
            }
            (self.read_gauges() > now)
                .then_some(())
                .ok_or_else(String::new)
        });
    }

    /// Waits until retention has removed a message that the limited topic has now.
    fn wait_for_retention(&mut self) {
        let target = format!(
            "/streams/{STREAM}/topics/{LIMITED}/messages?partition_id=0&kind=first&count=1"
        );
        let mut first = || self.source.get(0, &target)["messages"][0]["header"]["offset"].as_u64();
        let before = first().unwrap_or(0);
        wait_until("retention", LIMIT, || {
            (first() > Some(before))
                .then_some(())
                .ok_or_else(String::new)
        });
    }

    fn pick(&mut self, count: usize) -> usize {
        self.random.next() as usize % count
    }

    fn pause(&mut self) {
        thread::sleep(Duration::from_millis(self.random.between(0, 700)));
    }

    fn stop_follower(&mut self, standby: usize, fault: Fault) {
        self.followers[standby] = None;
        self.read_gauges();
        if fault == Fault::PowerCut {
            self.power.cut(&self.successor.cluster.data(standby));
        }
    }

    fn crash_nodes(&mut self, nodes: &[usize], fault: Fault) {
        self.source.cluster.kill(nodes);
        self.read_gauges();
        self.crashes.push(Crash {
            claimed: self.claimed,
            at: SystemTime::now(),
        });
        for node in nodes.iter().filter(|_| fault == Fault::PowerCut) {
            self.power.cut(&self.source.cluster.data(*node));
        }
        self.source.cluster.start_each(nodes);
        self.source.cluster.wait_all_ready();
    }

    fn strike(&mut self, victim: Victim, fault: Fault) {
        println!("{fault:?}: {victim:?}");
        match victim {
            Victim::Node => {
                let node = self.pick(self.source.cluster.len());
                self.crash_nodes(&[node], fault);
            }
            Victim::Cluster => self.crash_nodes(&self.source.cluster.running(), fault),
            Victim::Feed => {
                self.feed = None;
                if fault == Fault::PowerCut {
                    self.power.cut(&self.store);
                }
                self.start_feed();
            }
            Victim::Standby => {
                let standby = self.pick(self.followers.len());
                self.stop_follower(standby, fault);
                // Wherever its round was cut short, it is whole.
                succeeds(&mut program(
                    "verify",
                    &self.successor.cluster.data(standby),
                ));
                self.start_follower(standby);
            }
        }
    }

    fn lose_site(&mut self) {
        if self.random.one_in(2) {
            let lagging = self.pick(self.followers.len());
            self.stop_follower(lagging, Fault::PowerCut);
        }
        self.pause();
        self.feed = None;
        fs::rename(&self.store, self.source.path("lost")).unwrap();
        self.source.cluster.kill_all();
        for standby in self.successor.cluster.all() {
            let fault = [Fault::Kill, Fault::PowerCut][self.pick(2)];
            self.stop_follower(standby, fault);
        }
    }

    /// The procedure of the manual.
    fn serve(&mut self) {
        let ordered_at = Instant::now();
        let site = &mut self.successor;
        let held = |standby| listed(&mut program("backup", &site.cluster.data(standby))).remove(0);
        let names: Vec<String> = site.cluster.all().map(held).collect();
        let number = |name: &&String| name.split_once('-').unwrap().1.parse::<u64>().unwrap();
        let name = names.iter().max_by_key(number).unwrap();
        let (ahead, lagging): (Vec<_>, Vec<_>) = site
            .cluster
            .all()
            .partition(|standby| names[*standby] == *name);
        for standby in &ahead {
            let told = succeeds(&mut finish(site, *standby, &self.store, name));
            assert_says(&told, "Copied in this run: 0 B");
        }
        for standby in lagging {
            succeeds(&mut finish(
                site,
                standby,
                &site.cluster.data(ahead[0]),
                name,
            ));
        }
        site.cluster.set_all(CLEANER_INTERVAL, "1h");
        site.start();
        site.send((TOPICS[0], 1), 1, 10);
        println!(
            "standbys at {names:?} serve {:.1?} after the order",
            ordered_at.elapsed()
        );
    }

    fn is_claimed(&self, message: &Acknowledged) -> bool {
        let may_lose = |crash: &Crash| message.sent_at < crash.at && crash.claimed <= message.at;
        message.at < self.claimed
            && !(topic_of(message.id) == REPLICATED && self.crashes.iter().any(may_lose))
    }

    fn served(&mut self, node: usize, topic: &str) -> Vec<u128> {
        self.successor.cluster.wait("polls", |cluster| {
            let mut client = cluster.login(node).map_err(|error| error.to_string())?;
            let mut ids = Vec::new();
            let mut offset = 0;
            loop {
                let polled = client.poll(STREAM, topic, 0, offset, 1_000);
                let messages = polled.map_err(|error| error.to_string())?.messages;
                if messages.is_empty() {
                    return Ok(ids);
                }
                for message in messages {
                    assert!(message.payload == payload_of(message.id), "{}", message.id);
                    ids.push(message.id);
                    offset = message.offset + 1;
                }
            }
        })
    }

    fn assert_serves_claims(&mut self, topic: &str, acknowledged: &[Acknowledged]) {
        let mut served = self.served(0, topic);
        for node in self.successor.cluster.all().skip(1) {
            assert_eq!(self.served(node, topic), served, "{topic} at node {node}");
        }
        // A send without an answer may have been stored, also late.
        served.retain(|id| {
            acknowledged
                .binary_search_by_key(id, |message| message.id)
                .is_ok()
        });
        assert!(served.is_sorted_by(|one, next| one < next), "{served:?}");
        let oldest = served.first().expect("a message");
        let claimed: Vec<u128> = acknowledged
            .iter()
            .filter(|message| topic_of(message.id) == topic && self.is_claimed(message))
            .map(|message| message.id)
            .filter(|id| topic != LIMITED || id >= oldest)
            .collect();
        println!(
            "{topic}: {} claimed, {} served",
            claimed.len(),
            served.len()
        );
        let lost = Vec::from_iter(claimed.iter().filter(|id| !served.contains(id)));
        assert!(lost.is_empty(), "{topic} lacks {lost:?}");
        assert!(
            topic == LIMITED || !claimed.is_empty(),
            "{topic} had no load"
        );
    }
}

fn play(nodes: usize, standbys: usize, seed: u64) {
    let mut scene = Scene::new(nodes, standbys, Random::new(seed));
    let addresses = scene.source.cluster.addresses();
    let (running, end) = mpsc::channel();
    let producer = thread::spawn(move || produce(&addresses, &end));
    let victims = [Victim::Node, Victim::Cluster, Victim::Feed, Victim::Standby];
    let strikes = victims.map(|victim| [(victim, Fault::Kill), (victim, Fault::PowerCut)]);
    let mut strikes = Vec::from_iter(sample(3, strikes.concat()));
    scene.wait_for_retention();
    scene.wait_until_current();
    while !strikes.is_empty() {
        let (victim, fault) = strikes.swap_remove(scene.pick(strikes.len()));
        scene.pause();
        scene.strike(victim, fault);
        scene.wait_until_current();
    }
    scene.lose_site();
    drop(running);
    scene.serve();
    let acknowledged = producer.join().expect("the producer ends");
    for topic in LOADED {
        scene.assert_serves_claims(topic, &acknowledged);
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn three_standbys_serve_their_claims_after_the_loss_of_a_single_node() {
    play(1, 3, seed("three_standbys_serve_their_claims"));
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn one_standby_serves_its_claims_after_the_loss_of_three_nodes() {
    play(3, 1, seed("one_standby_serves_its_claims"));
}
