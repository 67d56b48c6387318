//! All nodes lose power again and again while the tail log is in use, beside purges, retention and
//! a feed.

use std::time::{Duration, Instant};

use super::images::{Image, KINDS, on_images_of};
use crate::backup::site::{STREAM, Site, program, succeeds};
use crate::backup::tail::{create_topic, log_files};
use crate::support::Random;
use crate::support::background::Background;
use crate::support::raw_client::send_body;

const CUTS: usize = 100;
/// A node with less than 448 MiB of free space defers no flushes.
const IMAGE_MEGABYTES: u64 = 1_000;
const KEPT: &str = "kept";
const PURGED: &str = "purged";
const EXPIRING: &str = "expiring";
const KEPT_PARTITIONS: u32 = 18;
/// The flush delay and the sync delay of these nodes, with the time in which a backup learns of a
/// commit. A power cut takes no message that was acknowledged so long before the last one.
const BOUND: Duration = Duration::from_millis(250 + 400 + 100);

/// What the producer knows of a partition.
struct Ledger {
    topic: &'static str,
    partition: u32,
    /// The ids of the acknowledged messages, each with the time of its acknowledgement.
    sent: Vec<(u128, Instant)>,
}

struct Scene {
    /// They have to be dropped first.
    images: Vec<Image>,
    site: Site,
    ledgers: Vec<Ledger>,
    random: Random,
    last_id: u128,
}

impl Scene {
    fn new(kind: &str, seed: u64) -> Self {
        let (mut site, images) = on_images_of(IMAGE_MEGABYTES, kind, 3, "400ms");
        site.cluster
            .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "500ms");
        create_topic(&mut site, KEPT, KEPT_PARTITIONS, 0);
        create_topic(&mut site, PURGED, 1, 0);
        create_topic(&mut site, EXPIRING, 1, 1_000_000);
        let kept = (0..KEPT_PARTITIONS).map(|partition| (KEPT, partition));
        let places = [(PURGED, 0)].into_iter().chain(kept);
        let ledgers = places.map(|(topic, partition)| Ledger {
            topic,
            partition,
            sent: Vec::new(),
        });
        Self {
            images,
            site,
            ledgers: ledgers.collect(),
            random: Random::new(seed),
            last_id: 0,
        }
    }

    fn send_round(&mut self) {
        if self.random.one_in(12) {
            self.site.purge(PURGED);
            self.ledgers[0].sent.clear();
        }
        self.site.send((EXPIRING, 0), 1, 50);
        for ledger in &mut self.ledgers {
            self.last_id += 1;
            // A large batch takes its partition off the log for a while.
            let payload = vec![
                7;
                if self.random.one_in(150) {
                    17 << 10
                } else {
                    50
                }
            ];
            let body = send_body(
                STREAM,
                ledger.topic,
                ledger.partition,
                self.last_id,
                &payload,
            );
            self.site.send_body(&body);
            ledger.sent.push((self.last_id, Instant::now()));
        }
    }

    /// Returns the time of the last acknowledgement.
    fn produce(&mut self) -> Instant {
        let mut used_since = None;
        let span = BOUND + Duration::from_millis(self.random.between(0, 500));
        for _ in 0..300 {
            self.send_round();
            let now = Instant::now();
            let is_used = (0..3).all(|node| !log_files(&self.site, node).is_empty());
            used_since = is_used.then(|| used_since.unwrap_or(now));
            if used_since.is_some_and(|since| now >= since + span) {
                return now;
            }
            std::thread::sleep(Duration::from_millis(150));
        }
        panic!("the tail log is not in use");
    }

    fn cut_power(&mut self) {
        self.site.cluster.kill_all();
        self.images.iter().for_each(Image::cut_power);
    }

    /// Each partition has a prefix of what was sent since its last purge, and all that was safe.
    fn check(&mut self, last_acknowledgement: Instant) {
        let primary = self.site.cluster.primary();
        let mut client = self.site.cluster.raw(primary);
        for Ledger {
            topic,
            partition,
            sent,
        } in &mut self.ledgers
        {
            let mut found = Vec::new();
            let mut next = 0;
            loop {
                let polled = self.site.cluster.wait("a poll", |_| {
                    let polled = client.poll(STREAM, topic, *partition, next, 100_000);
                    polled.map_err(|error| error.to_string())
                });
                let Some(last) = polled.messages.last() else {
                    break;
                };
                next = last.offset + 1;
                found.extend(polled.messages.iter().map(|message| message.id));
            }
            let safe = sent.partition_point(|(_, at)| *at + BOUND <= last_acknowledgement);
            sent.truncate(found.len().max(safe));
            let expected = Vec::from_iter(sent.iter().map(|(id, _)| *id));
            assert_eq!(found, expected, "{topic} {partition}");
        }
    }
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn power_cuts_take_nothing_that_the_tail_log_has_had_time_to_sync() {
    for kind in KINDS {
        let mut scene = Scene::new(kind, crate::support::seed("power_cuts"));
        let store = scene.site.path("feed");
        let mut feed = Background::start(scene.site.backup(&store).args(["--every", "2s"]));
        for cut in 0..CUTS / KINDS.len() {
            println!("{kind}: cut {cut}");
            let last_acknowledgement = scene.produce();
            scene.cut_power();
            if scene.random.one_in(4) {
                scene.site.cluster.start_all();
                std::thread::sleep(Duration::from_millis(scene.random.between(0, 500)));
                scene.cut_power();
            }
            scene.site.start();
            scene.check(last_acknowledgement);
        }
        let runs = feed.told().matches("Generation ").count();
        scene.send_round();
        feed.wait_for("Generation ", runs + 1);
        feed.terminate();
        succeeds(&mut program("verify", &store));
        scene.site.cluster.stop_all();
        for node in 0..3 {
            succeeds(&mut program("verify", &scene.site.cluster.data(node)));
        }
    }
}
