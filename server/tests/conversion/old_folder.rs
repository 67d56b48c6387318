//! A folder of the previous release with many written partitions converts under applications.

use std::time::Instant;

use serde_json::json;

use super::load::Load;
use crate::backup::site::{STREAM, Site, program, succeeds};
use crate::support::background::Background;
use crate::support::deployment::{LIMIT, Setup};
use crate::support::server::{old_program, program_under_test};

const TOPIC: &str = "old";
const PARTITIONS: u32 = 1_000;

async fn converts(nodes: usize) {
    // With short timers, a thousand partitions on a busy machine would keep electing primaries.
    let (mut site, power) = Site::with_power(Setup {
        timers: "",
        patience: 5 * LIMIT,
        ..Setup::new(nodes)
    });
    (0..nodes).for_each(|node| site.cluster.install(node, &old_program()));
    site.cluster
        .set_all("IGGY_PARTITION_DEFAULT_DURABILITY", "replicated");
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    site.post_topic(&json!({ "name": TOPIC, "partitions_count": PARTITIONS }));
    (0..PARTITIONS).for_each(|partition| site.send((TOPIC, partition), 2, 100));
    site.cluster.stop_all();
    (0..nodes).for_each(|node| site.cluster.install(node, &program_under_test()));
    site.start();
    site.cluster.wait("level 6", |cluster| {
        let report = cluster.report(0)?;
        let refusal = report["conversion"]["refusal"].as_str();
        refusal.map_or(Ok(()), |it| Err(it.to_owned()))
    });
    assert_eq!(site.durability(TOPIC), "replicated");

    let load = Load::start(&mut site, TOPIC, PARTITIONS).await;
    let began = Instant::now();
    let mut command = Background::start(&mut site.conversion_command(TOPIC));
    command.wait_long_for("It is persisted", 1, 10 * LIMIT);
    println!(
        "{}nodes: {nodes}; the conversion took {:.1?}",
        command.ends_with(0),
        began.elapsed()
    );
    let sent = load.finish().await;
    site.cut_power(&power);
    site.start();
    sent.assert_stored(&mut site, 2);
    site.cluster.stop_all();
    succeeds(&mut program("verify", &site.cluster.data(0)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
async fn an_old_folder_converts_on_one_node() {
    converts(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
async fn an_old_folder_converts_on_three_nodes() {
    converts(3).await;
}
