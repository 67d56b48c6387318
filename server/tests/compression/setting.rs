//! The setting `partition.compress`, and the feature level that it waits for.

use super::scene::{COMPRESS, Scene};
use crate::support::deployment::Setup;

const LEVEL_MAX: &str = "IGGY_NODE_FEATURE_LEVEL_MAX";

#[test]
fn a_node_that_is_held_at_level_4_compresses_nothing_and_says_why() {
    let mut nodes = Scene::deployment(Setup::new(1));
    nodes.set_all(COMPRESS, "true");
    nodes.set_all(LEVEL_MAX, "4");
    let mut scene = Scene::start(nodes);
    scene.fill(3);
    let message = scene.wait_warning(0, "compression_waits");
    assert!(message.contains("is at level 4"), "{message}");
    scene.check_polls(0, 0);
    assert!(scene.files(0, ".zst").is_empty());
}
