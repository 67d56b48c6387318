//! Real nodes under the official client of protocol 0.12, with its default settings.

mod applications;
mod calls;
mod cli;
mod commands;
mod conversion;
mod differential;
mod external;
mod faults;
mod frames;
mod histories;
mod mixed;
mod operations;
mod pauses;
#[path = "../../../tests/support/procedures.rs"]
mod procedures;
#[path = "../../../tests/support/replacements.rs"]
mod replacements;
#[path = "../../../../wire/tests/support/seeds_v12.rs"]
mod seeds;
mod site;
#[allow(dead_code, reason = "shared with the tests of the server")]
#[path = "../../../tests/support/standalone.rs"]
mod support;
mod workers;

use std::time::{Duration, Instant};

use iggy::prelude::*;

use crate::support::{PASSWORD, USER};

fn id(name: &str) -> Identifier {
    Identifier::named(name).unwrap()
}

fn message(number: u64) -> IggyMessage {
    let payload = number.to_string().into();
    IggyMessage::builder().payload(payload).build().unwrap()
}

fn number(payload: &[u8]) -> u64 {
    str::from_utf8(payload).unwrap().parse().unwrap()
}

/// Creates the stream `s` with the topic `t`.
async fn create_topic(client: &IggyClient, partitions: u32) {
    client
        .create_stream("s", &Default::default())
        .await
        .unwrap();
    let options = TopicCreateOptions {
        partitions_count: Some(partitions),
        ..Default::default()
    };
    client.create_topic(&id("s"), "t", &options).await.unwrap();
}

/// The numbers in a partition of that topic.
async fn stored(client: &IggyClient, partition: u32) -> Vec<u64> {
    let (mut all, mut next, (s, t, consumer)) =
        (Vec::new(), 0, (id("s"), id("t"), Consumer::default()));
    loop {
        let options = PollOptions {
            max_wait: Duration::ZERO.into(),
            ..Default::default()
        };
        let from = PollingStrategy::offset(next);
        let polled = client
            .poll_messages(&s, &t, partition, &consumer, &from, options)
            .await
            .unwrap();
        let Some(last) = polled.messages.last() else {
            return all;
        };
        next = last.header.offset + 1;
        all.extend(polled.messages.iter().map(|it| number(&it.payload)));
    }
}

/// Blocks the test's own thread; clients run on others.
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(
            started.elapsed() < Duration::from_secs(120),
            "waited in vain: {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
