//! From the options of a run to the machine of one node.

use super::nodes::Node;
use crate::bare::{BareConfig, BareNode, bare_groups};
use crate::machine::{Effect, Machine};
use crate::options::{MachineKind, Options, queue_depth, sharding};
use crate::planes::{Boot, PlanesConfig, PlanesNode};
use crate::prng::Streams;

pub(super) fn open(
    (options, streams): (&Options, &Streams),
    node: &Node,
    seed: u64,
    wall_micros: u64,
    out: &mut Vec<Effect>,
) -> Result<Box<dyn Machine>, String> {
    let disk = &node.disk;
    match options.machine {
        MachineKind::Planes => {
            let config = PlanesConfig {
                replica: node.id,
                replica_count: options.replicas,
                timers: options.knobs.time(options.timers),
                tiny_limits: options.tiny_limits,
                knobs: options.knobs,
                seed,
                wall_micros,
            };
            // In the other runs, polls and transfers meet the damage first.
            let scrubs = options.faults.rot.is_some() && options.seed.is_multiple_of(2);
            let boot = Boot {
                stopped_cleanly: node.stopped_cleanly,
                power_cuts: node.power_cuts,
                scrubs,
                sharding: sharding(options, streams),
                queue_depth: queue_depth(options, streams),
            };
            Ok(Box::new(PlanesNode::open_after(boot, &config, disk, out)?))
        }
        MachineKind::Bare => {
            let config = BareConfig {
                replica: node.id,
                replica_count: options.replicas,
                groups: bare_groups(options.partitions),
                timers: options.knobs.time(options.timers),
                limits: if options.tiny_limits {
                    biplane_vsr::Limits::tiny()
                } else {
                    biplane_vsr::Limits::default()
                },
                seed,
            };
            Ok(Box::new(BareNode::open(&config, disk, out)?))
        }
    }
}
