//! Clients that run beside the faults: for each partition one that sends, stores consumer offsets
//! and polls with auto-commit, and for each node one that reads all that the node serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::client::Client;
use crate::record::Place;
use crate::site::Site;
use crate::support::Random;
use crate::support::raw_client::RawError;

/// Consumers that store offsets in a partition. With few, the next store would hide a lost one.
pub(crate) const CONSUMERS: u32 = 12;
/// Short, so that a client soon leaves a frozen node.
const ANSWER_LIMIT: Duration = Duration::from_millis(1_500);
const AFTER_FAILURE: Duration = Duration::from_millis(40);
const READER_PAUSE: Duration = Duration::from_millis(100);

/// The clients. They stop with the value.
pub(crate) struct Load {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Writers pause for up to `pause_max` milliseconds between their requests.
    pub(crate) fn start(site: &Site, seed: u64, pause_max: u64) -> Self {
        let mut load = Self {
            is_over: Arc::default(),
            threads: Vec::new(),
        };
        let (mut seeds, places) = (Random::new(seed), site.record.places());
        let client = || Client::new(&site.cluster, &site.record, ANSWER_LIMIT);
        for place in places.iter().copied() {
            let (mut client, mut random) = (client(), Random::new(seeds.next()));
            load.repeat(move || match write(&mut client, place, &mut random) {
                Ok(()) => Duration::from_millis(random.between(0, pause_max)),
                Err(_) => AFTER_FAILURE,
            });
        }
        for node in site.cluster.all() {
            let (mut client, mut random) = (client(), Random::new(seeds.next()));
            let (places, record) = (places.clone(), Arc::clone(&site.record));
            load.repeat(move || {
                let _ = places.iter().try_for_each(|place| {
                    // Beyond the known end, a node could show what is not committed.
                    let end = record.facts(*place, |facts| facts.end());
                    let from = end.saturating_sub(random.between(0, 8));
                    let consumer = any_consumer(&mut random);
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

    /// `step` returns the pause after it.
    fn repeat(&mut self, mut step: impl FnMut() -> Duration + Send + 'static) {
        let is_over = Arc::clone(&self.is_over);
        self.threads.push(thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(step());
            }
        }));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            assert!(thread.join().is_ok() || thread::panicking(), "a client");
        }
    }
}

fn any_consumer(random: &mut Random) -> u32 {
    random.between(1, CONSUMERS.into()) as u32
}

fn write(client: &mut Client, place: Place, random: &mut Random) -> Result<(), RawError> {
    // A few large messages fill segments.
    let length_max = if random.one_in(40) { 200_000 } else { 300 };
    let (length, witness) = (random.between(1, length_max), any_consumer(random));
    client.send(place, length, Some(witness))?;
    match random.between(0, 5) {
        0 | 1 => client.store(place, any_consumer(random), |end| end.checked_sub(1)),
        2 => client.next(place).map(drop),
        _ => Ok(()),
    }
}
