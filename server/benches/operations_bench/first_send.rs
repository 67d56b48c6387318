//! How long the first send to a new topic takes on three nodes, beside the second one.

use std::path::Path;
use std::time::{Duration, Instant};

use iggy::prelude::{IggyMessage, MessageClient as _, Partitioning, StreamClient as _};

use crate::print_figure;
use crate::support::deployment::{Deployment, Setup};
use crate::support::sdk::{connect, create_topic, named};

/// Between two topics, so that heartbeats meet them at different moments.
const PAUSE: Duration = Duration::from_millis(170);

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(program: &Path, rounds: usize) {
    let mut cluster = Deployment::new(Setup {
        timers: "",
        program: program.to_owned(),
        ..Setup::new(3)
    });
    cluster.start_all();
    cluster.wait_status(0);
    let client = connect(cluster.address(0)).await.expect("a client");
    client.create_stream("s").await.expect("a stream");
    let (stream, to) = (named("s"), Partitioning::partition_id(0));
    let mut seconds = <[Vec<f64>; 2]>::default();
    for round in 0..rounds {
        let name = format!("t{round}");
        create_topic(&client, "s", &name, 1).await.expect("a topic");
        for figure in &mut seconds {
            let mut message = ["message".parse::<IggyMessage>().expect("a message")];
            let (topic, start) = (named(&name), Instant::now());
            client
                .send_messages(&stream, &topic, &to, &mut message)
                .await
                .expect("a send");
            figure.push(start.elapsed().as_secs_f64());
        }
        tokio::time::sleep(PAUSE).await;
    }
    let first = print_figure("first send", &seconds[0]);
    let second = print_figure("second send", &seconds[1]);
    println!("first / second: {:.1}", first / second);
}
