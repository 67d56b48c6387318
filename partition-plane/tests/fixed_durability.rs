//! A log keeps its durability policies, however a host tries to change them without a conversion.

use biplane_partition_plane::DurabilityPolicy;

use crate::recovery::{POLICIES, await_ready};
use crate::support::host::Spec;
use crate::support::steps::{expect, filled, send};
use crate::support::*;

fn other(policy: DurabilityPolicy) -> DurabilityPolicy {
    match policy {
        DurabilityPolicy::Replicated => DurabilityPolicy::Persisted,
        DurabilityPolicy::Persisted => DurabilityPolicy::Replicated,
    }
}

#[test]
fn an_update_with_another_policy_changes_nothing() {
    for (nodes, policy) in [1, 3].into_iter().flat_map(|n| POLICIES.map(|it| (n, it))) {
        let mut world = filled(nodes, policy, 3);
        // A purge shows whether any part of the update has taken effect.
        let purge = Spec {
            purge_generation: 1,
            ..world.spec.clone()
        };
        let (mut of_messages, mut of_offsets) = (purge.clone(), purge);
        of_messages.options.durability = other(policy);
        of_offsets.options.consumer_offset_durability = DurabilityPolicy::Persisted;
        for spec in [of_messages, of_offsets] {
            for at in 0..nodes {
                let log = spec.log();
                let refusal = world.call(at, |plane, out| plane.update(log.clone(), out));
                assert_eq!(refusal.unwrap_err().group, group());
                world.call(at, |plane, out| plane.rejoin(log, out));
            }
        }
        world.tick(50);
        send(&mut world, 3..4);
        world.converge(200);
        (0..nodes).for_each(|at| expect(&mut world, at, 4));
    }
}

#[test]
fn a_start_with_another_policy_leaves_the_files_alone() {
    for policy in POLICIES {
        let mut world = filled(3, policy, 3);
        world.crash(2, false);
        world.spec.options.durability = other(policy);
        world.boot(2);
        world.tick(50);
        assert!(world.status(2).is_none());
        assert!(world.fenced[0].1.contains("another durability"));
        world.crash(2, false);
        world.spec.options.durability = policy;
        world.boot(2);
        await_ready(&mut world);
        expect(&mut world, 2, 3);
    }
}
