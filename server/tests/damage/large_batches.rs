//! A large batch, which only the segments have, is damaged on all nodes.

use super::{COUNT, Scene, flip};

const TOPIC: &str = "persisted";

fn large(number: u64) -> Vec<u8> {
    vec![number as u8 + 1; 300_000]
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_status_names_it_and_one_order_loses_it_alone() {
    let mut scene = Scene::new(3);
    scene.send_with(TOPIC, COUNT..COUNT + 1, large);
    scene.send(TOPIC, COUNT + 1..COUNT + 3);
    for node in scene.nodes() {
        scene.expect(node, TOPIC, COUNT + 1..COUNT + 3);
    }
    scene.cluster.nodes.kill_all();
    for node in scene.nodes() {
        flip(&scene.segment(node, 1, 32), 4 * super::BATCH + 200_000);
    }
    scene.start();
    let named = [
        "shop/persisted/0 (0/1/0): offsets 36 to 36 in 00000000000000000032.log",
        "biplane recover accept-damage 0/1/0",
    ];
    scene.await_status(2, &named);

    scene.cluster.nodes.stop(&[1]);
    assert_eq!(scene.accept_damage(1, &["0/1/0"]), Some(0));
    scene.cluster.nodes.start(1);
    scene.await_status(0, &[]);
    assert_eq!(scene.send(TOPIC, COUNT + 3..COUNT + 4), COUNT + 3);
    for node in scene.nodes() {
        scene.expect(node, TOPIC, (0..COUNT + 4).filter(|it| *it != COUNT));
    }
}
