//! From the options of a run to the machine of one node.

use crate::bare::{BareConfig, BareNode, bare_groups};
use crate::disk::VirtualDisk;
use crate::machine::{Effect, Machine};
use crate::options::{MachineKind, Options, queue_depth, sharding};
use crate::planes::{PlanesConfig, PlanesNode};
use crate::prng::Streams;

pub(super) fn open(
    (options, streams): (&Options, &Streams),
    (node, stopped_cleanly): (u8, bool),
    seed: u64,
    wall_micros: u64,
    disk: &VirtualDisk,
    out: &mut Vec<Effect>,
) -> Result<Box<dyn Machine>, String> {
    match options.machine {
        MachineKind::Planes => {
            let config = PlanesConfig {
                replica: node,
                replica_count: options.replicas,
                timers: options.knobs.time(options.timers),
                tiny_limits: options.tiny_limits,
                knobs: options.knobs,
                seed,
                wall_micros,
            };
            // In the other runs, polls and transfers meet the damage first.
            let scrubs = options.faults.rot.is_some() && options.seed.is_multiple_of(2);
            Ok(Box::new(PlanesNode::open_after(
                stopped_cleanly,
                (
                    scrubs,
                    sharding(options, streams),
                    queue_depth(options, streams),
                ),
                &config,
                disk,
                out,
            )?))
        }
        MachineKind::Bare => {
            let config = BareConfig {
                replica: node,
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
