//! What operators see of a scrub that a restart has interrupted.

use super::{LIMIT, Scene};
use crate::support::wait_until;

fn start_and_await_pass(scene: &mut Scene) {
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
#[ignore = "slow: scripts/test-thorough"]
fn a_pass_counts_although_one_shard_had_nothing_left_to_verify() {
    let mut scene = Scene::new(1);
    scene.cluster.nodes.stop_all();
    scene
        .cluster
        .nodes
        .set_all("IGGY_SHARDING_CPU_ALLOCATION", "all");
    start_and_await_pass(&mut scene);

    scene.cluster.nodes.stop_all();
    // The scrub goes back for it. The other topic is on another shard.
    std::fs::remove_file(scene.segment(0, 0, 16).with_extension("index")).unwrap();
    // A start verifies one second's worth again, and each topic is larger than this.
    scene
        .cluster
        .nodes
        .set_all("IGGY_PARTITION_SCRUB_RATE", "1 MiB");
    start_and_await_pass(&mut scene);
}
