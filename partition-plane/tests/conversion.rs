//! A host converts a `Replicated` log to `Persisted`, as the README describes.

use biplane_partition_plane::DurabilityPolicy::{Persisted, Replicated};

use crate::recovery::await_ready;
use crate::support::steps::{expect, filled, send};
use crate::support::world::World;
use crate::support::*;

fn update_all(world: &mut World) {
    for at in 0..world.nodes.len() {
        world.update(at, world.spec.clone());
    }
}

fn allow(world: &mut World, may_convert: bool) {
    for node in &mut world.nodes {
        node.conditions.may_convert = may_convert;
    }
}

fn converted(world: &World) -> usize {
    let planes = world.nodes.iter().filter_map(|it| it.plane.as_ref());
    planes.filter(|it| it.is_persisted(group())).count()
}

#[test]
fn a_converted_log_survives_a_power_cut_before_and_after_its_policy_has_changed() {
    for nodes in [1, 3] {
        let mut world = filled(nodes, Replicated, 3);
        allow(&mut world, false);
        world.spec.converts = true;
        update_all(&mut world);
        world.tick(20);
        assert_eq!(converted(&world), 0, "the host has not allowed it yet");
        allow(&mut world, true);
        assert!(world.run_until(500, |it| converted(it) == nodes));
        for (policy, sent) in [(Replicated, 3..5), (Persisted, 5..7)] {
            world.spec.options.durability = policy;
            update_all(&mut world);
            send(&mut world, sent.clone());
            (0..nodes).for_each(|at| world.crash(at, true));
            (0..nodes).for_each(|at| world.boot(at));
            await_ready(&mut world);
            (0..nodes).for_each(|at| expect(&mut world, at, sent.end));
        }
    }
}
