//! The consumer of both systems.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::fixture::nats::Nats;
use crate::fixture::{STREAM, TOPIC};
use crate::support::raw_client::RawClient;

/// The pause of a consumer after an empty poll.
const POLL_PAUSE: Duration = Duration::from_millis(1);

/// A thread that consumes one message at a time, until this value goes.
pub(super) struct Consumer {
    messages: Arc<AtomicU64>,
    running: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Consumer {
    /// Reads the partitions in turn, as the producers fill them, and awaits each offset store.
    pub(super) fn of_biplane(mut client: RawClient, partitions: u32) -> Self {
        Self::start(move |number| {
            let partition = (number % u64::from(partitions)) as u32;
            let offset = number / u64::from(partitions);
            let polled = client.poll(STREAM, TOPIC, partition, offset, 1);
            if polled.expect("a poll").messages.is_empty() {
                return false;
            }
            let stored = client.store_offset(STREAM, TOPIC, partition, offset);
            stored.expect("a stored offset");
            true
        })
    }

    /// The server stores the position of this pull consumer as it delivers.
    pub(super) fn of_nats(nats: &mut Nats) -> Self {
        let leader = nats.create_consumer(TOPIC, "reader", true);
        let mut client = nats.connect(leader);
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{TOPIC}.reader");
        Self::start(move |_| {
            let mut has_message = false;
            let pulled = client.pull(&subject, 1, |_| has_message = true);
            pulled.expect("a pull");
            has_message
        })
    }

    /// `consume` gets the number of the next message, and returns whether that was there.
    fn start(mut consume: impl FnMut(u64) -> bool + Send + 'static) -> Self {
        let messages = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&messages);
        let (running, end) = mpsc::channel();
        let thread = thread::spawn(move || {
            while end.try_recv() == Err(TryRecvError::Empty) {
                if consume(count.load(Ordering::Relaxed)) {
                    count.fetch_add(1, Ordering::Relaxed);
                } else {
                    thread::sleep(POLL_PAUSE);
                }
            }
        });
        Self {
            messages,
            running,
            thread,
        }
    }

    pub(super) fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Panics if a request has failed.
    pub(super) fn finish(self) {
        drop(self.running);
        self.thread.join().expect("the consumer has not failed");
    }
}
