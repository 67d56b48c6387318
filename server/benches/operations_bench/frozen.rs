//! What a frozen backup costs one small producer, against the same cluster when it is healthy.

use std::path::Path;
use std::time::{Duration, Instant};

use biplane_wire::Operation;
use iggy::prelude::StreamClient as _;
use rustix::process::Signal;

use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, send_body};
use crate::support::sdk::{connect, create_topic};

/// The cluster may take this long to notice.
const SETTLE: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(2);

/// Sends a second and the p99 in seconds.
fn produce(client: &mut RawClient, window: Duration) -> (f64, f64) {
    let (body, start) = (send_body("s", "t", 0, 1, &[0; 100]), Instant::now());
    let mut seconds = Vec::new();
    while start.elapsed() < window {
        let sent = Instant::now();
        client.next_request();
        client
            .write(Operation::SendMessages, &body)
            .expect("a send");
        seconds.push(sent.elapsed().as_secs_f64());
    }
    seconds.sort_unstable_by(f64::total_cmp);
    (
        seconds.len() as f64 / start.elapsed().as_secs_f64(),
        seconds[seconds.len() * 99 / 100],
    )
}

#[tokio::main]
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
    create_topic(&client, "s", "t", 1).await.expect("a topic");
    let mut raw = cluster.raw(0);
    for _ in 0..rounds {
        let [healthy, frozen] = [Signal::CONT, Signal::STOP].map(|signal| {
            cluster.signal(1, signal);
            produce(&mut raw, SETTLE);
            produce(&mut raw, WINDOW)
        });
        let (rate, p99) = (frozen.0 / healthy.0, frozen.1 / healthy.1);
        println!(
            "frozen / healthy: rate {rate:.3}, p99 {p99:.2} (healthy: {:.0} a second)",
            healthy.0
        );
        cluster.signal(1, Signal::CONT);
        cluster.wait_status(0);
    }
}
