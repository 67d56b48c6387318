//! What a scrape of many partitions and consumer groups takes, and what it costs a producer.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::CreateConsumerGroup;
use biplane_wire::{Codec as _, Identifier, Name, Operation};

use crate::print_figure;
use crate::storage::write;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::send_body;
use crate::topology::{self, CONNECTIONS, PARTITIONS, TOPICS};

/// One node, so that the scrape delays the loop that serves the producer.
pub(crate) fn measure(
    program: &Path,
    (partitions, groups): (u32, u32),
    interval: Duration,
    rounds: usize,
) {
    let mut node = Deployment::new(Setup {
        program: program.to_owned(),
        ..Setup::new(1)
    });
    node.start(0);
    node.wait_ready(0);
    node.issue_access_token(0);
    let streams = partitions.div_ceil(TOPICS * PARTITIONS);
    topology::create((0..CONNECTIONS).map(|_| node.raw(0)).collect(), streams);
    let (mut raw, topic) = (node.raw(0), topology::topic(0));
    let message = |stream: &str| send_body(stream, &topic, 0, 0, &[7; 100]);
    for group in 0..groups {
        let (stream, name) = (topology::stream(group % streams), format!("group-{group}"));
        let create = CreateConsumerGroup {
            stream: Identifier::named(&stream).expect("a name"),
            topic: Identifier::named(&topic).expect("a name"),
            name: Name::new(&name).expect("a name"),
        };
        write(&mut raw, Operation::CreateConsumerGroup, &create.encode());
        write(&mut raw, Operation::SendMessages, &message(&stream));
    }
    node.wait_ready(0);
    let scrape = || {
        let start = Instant::now();
        let page = node.get_as_root(0, "/metrics").and_then(success);
        (
            start.elapsed().as_secs_f64(),
            page.expect("a scrape").text(),
        )
    };
    let (_, page) = scrape();
    let lags = page.matches("\nbiplane_consumer_lag_messages{").count();
    println!(
        "a scrape has {} bytes, and the lag of {lags} groups",
        page.len()
    );

    let body = message(&topology::stream(0));
    let mut produce = || {
        let (start, mut sends) = (Instant::now(), 0.0);
        while start.elapsed() < interval {
            write(&mut raw, Operation::SendMessages, &body);
            sends += 1.0;
        }
        sends
    };
    // The first turn meets the syncs of the partitions that were just written.
    produce();
    let (mut times, mut ratios) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let alone = produce();
        thread::scope(|scope| {
            let scraper = scope.spawn(scrape);
            ratios.push(produce() / alone);
            times.push(scraper.join().expect("a scrape").0);
        });
    }
    let share = 100.0 * print_figure("scrape", &times) / interval.as_secs_f64();
    ratios.sort_unstable_by(f64::total_cmp);
    println!("that is {share:.1} % of {interval:?}");
    println!(
        "sends with it to sends without: median {:.3} of {ratios:.3?}",
        ratios[rounds / 2]
    );
}
