//! What operators see of a scrub that a restart has interrupted.

use super::{LIMIT, Scene};
use crate::support::wait_until;

fn restart_and_await_pass(scene: &mut Scene) {
    scene.cluster.nodes.stop_all();
    scene.start();
    scene.cluster.nodes.renew_token(0);
    wait_until("a pass of the scrub", LIMIT, || {
        let passes = scene
            .cluster
            .nodes
            .metric(0, "biplane_scrub_passes_total")?;
        (passes == 1.0).then_some(()).ok_or(passes.to_string())
    });
}

#[test]
fn a_pass_counts_although_one_shard_had_nothing_left_to_verify() {
    let mut scene = Scene::new(1);
    (scene.cluster.nodes).set_all("IGGY_SHARDING_CPU_ALLOCATION", "all");
    restart_and_await_pass(&mut scene);

    let root = scene.cluster.root();
    let topic = r#"{"name":"later","partitions_count":1,"compression_algorithm":"none",
        "message_expiry":0,"max_topic_size":0}"#;
    let answer = (scene.cluster).json(0, "POST", "/streams/shop/topics", Some(&root), topic);
    assert!(answer.status < 300, "{}", answer.text());
    scene.send("later", 0..1);
    // A start verifies one second's worth again, and the older topics are larger than this.
    (scene.cluster.nodes).set_all("IGGY_PARTITION_SCRUB_RATE", "1 MiB");
    restart_and_await_pass(&mut scene);
}
