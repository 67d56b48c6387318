//! Clients that run beside the faults: for each partition one that sends, stores consumer offsets
//! and polls with auto-commit, and for each node one that reads all that the node serves.
//!
//! They are raw clients, unlike `support::producers`: the record needs every refusal and the node
//! of every reply, and the official client hides both.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::client::Client;
use super::record::{Record, TopicPartition};
use super::site::Site;
use crate::support::Random;
use crate::support::background::Loops;
use crate::support::raw_client::RawError;

/// A new consumer takes over after so many stores on average. Otherwise the next store would hide
/// one that was lost.
const STORES_PER_CONSUMER: u64 = 4;
/// The longest pause of a writer between its requests, in milliseconds.
const PAUSE_MAX: u64 = 120;
/// Short, so that a client soon leaves a frozen node.
const ANSWER_LIMIT: Duration = Duration::from_millis(1_500);
const AFTER_FAILURE: Duration = Duration::from_millis(40);
const READER_PAUSE: Duration = Duration::from_millis(250);

/// The clients. They stop with the value.
pub(crate) struct Load {
    is_hurried: Arc<AtomicBool>,
    threads: Loops,
}

impl Load {
    pub(crate) fn start(site: &Site, seed: u64) -> Self {
        let mut load = Self {
            is_hurried: Arc::default(),
            threads: Loops::default(),
        };
        let (mut seeds, places) = (Random::new(seed), site.record.places());
        let client = || Client::new(&site.cluster, &site.record, ANSWER_LIMIT);
        for place in places.iter().copied() {
            let (mut client, mut random) = (client(), Random::new(seeds.next()));
            let (record, is_hurried) = (Arc::clone(&site.record), Arc::clone(&load.is_hurried));
            load.threads.repeat(move || {
                let is_hurried = is_hurried.load(Ordering::Relaxed);
                match write(&mut client, (place, &record), &mut random, is_hurried) {
                    Ok(()) if is_hurried => Duration::ZERO,
                    Ok(()) => Duration::from_millis(random.between(0, PAUSE_MAX)),
                    Err(_) => AFTER_FAILURE,
                }
            });
        }
        for node in site.cluster.all() {
            let (mut client, mut random) = (client(), Random::new(seeds.next()));
            let (places, record) = (places.clone(), Arc::clone(&site.record));
            load.threads.repeat(move || {
                let _ = places.iter().try_for_each(|place| {
                    // Beyond the known end, a node could show what is not committed.
                    let end = record.end(*place);
                    let from = end.saturating_sub(random.between(0, 8));
                    let consumer = recent_consumer(*place, &record, &mut random);
                    let read = client.at(node).read(*place, from).map(drop);
                    match read.and_then(|()| client.offset(*place, consumer)) {
                        Ok(_) | Err(RawError::Status(_)) => Ok(()),
                        Err(error) => Err(error),
                    }
                });
                READER_PAUSE
            });
        }
        load
    }

    /// Runs `event` while the writers make no pauses, so that it meets requests under way.
    pub(crate) fn hurry_during(&self, event: impl FnOnce()) {
        self.is_hurried.store(true, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(PAUSE_MAX));
        event();
        self.is_hurried.store(false, Ordering::Relaxed);
    }
}

fn recent_consumer(place: TopicPartition, record: &Record, random: &mut Random) -> u32 {
    let last = record.facts(place, |facts| facts.last_consumer());
    last.saturating_sub(random.between(0, 4) as u32).max(1)
}

/// In a hurry a writer takes no new consumer and sends no large message, since the checks read all.
fn write(
    client: &mut Client,
    (place, record): (TopicPartition, &Record),
    random: &mut Random,
    is_hurried: bool,
) -> Result<(), RawError> {
    // A few large messages fill segments.
    let is_large = !is_hurried && random.one_in(20);
    let length = random.between(1, if is_large { 200_000 } else { 100 });
    let witness = (!is_hurried).then(|| recent_consumer(place, record, random));
    client.send(place, length, witness)?;
    match random.between(0, if is_hurried { 20 } else { 5 }) {
        0 | 1 => {
            let is_new = !is_hurried && random.one_in(STORES_PER_CONSUMER);
            let consumer = record.facts(place, |facts| facts.last_consumer()) + u32::from(is_new);
            client.store(place, consumer, |end| end.checked_sub(1))
        }
        2 => client.next(place).map(drop),
        _ => Ok(()),
    }
}
