//! `first-send`: how long the first send to a new topic takes on three nodes, beside the second.

use std::thread;
use std::time::Duration;

use iggy::prelude::{MessageClient as _, Partitioning};

use crate::fixture::cluster::Cluster;
use crate::fixture::official::{self, Transport};
use crate::fixture::{STREAM, Setting, System as _};
use crate::load::{Waits, block_on, timed};
use crate::report::{Report, Target, millis};
use crate::support::sdk::{create_topic, named};
use crate::turns::{Bench, Turn};

const TOPICS: usize = 5;
/// Between two topics, so that heartbeats meet them at different moments.
const PAUSE: Duration = Duration::from_millis(170);

pub(super) fn run(bench: &mut Bench) {
    bench.row("first-send", 3, &[], measure);
}

fn measure(turn: &Turn<'_>) -> Report {
    let cluster = Cluster::launch(turn, &Setting::of(3));
    let client = official::connect(Transport::Tcp, cluster.nodes.address(cluster.primary()));
    let (stream, partition) = (named(STREAM), Partitioning::partition_id(0));
    let mut times = <[Vec<Duration>; 2]>::default();
    for name in (0..TOPICS).map(|number| format!("topic-{number}")) {
        block_on(create_topic(&client, STREAM, &name, 1)).expect("a topic");
        for times in &mut times {
            let (topic, mut batch) = (named(&name), official::messages(1, 7));
            let send = client.send_messages(&stream, &topic, &partition, &mut batch);
            times.push(timed(|| drop(block_on(send).expect("a send"))));
        }
        thread::sleep(PAUSE);
    }
    let [first, second] = times.map(|times| millis(Waits::from_iter(times).percentile(50)));
    Report::default()
        .check("first send, ms", first, Target::AtMost(20.0))
        .figure("second send, ms", second)
}
