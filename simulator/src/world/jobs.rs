//! Shards that come back from other threads of a node. Each return is a step of its own.

use super::World;
use crate::report::catch_core;

impl World {
    pub(super) fn finish_jobs(&mut self, node: u8) {
        while self.failure.is_none() {
            let this = &mut self.nodes[usize::from(node)];
            let (Some(machine), disk) = (&mut this.machine, &this.disk) else {
                return;
            };
            let mut effects = Vec::new();
            let finished = catch_core(|| {
                let has_finished = machine.finish_job(disk, &mut effects);
                has_finished.then(|| machine.check_invariants())
            });
            match finished {
                Ok(Some(())) => {}
                Ok(None) => return,
                Err(panic) => return self.panicked(node, &panic),
            }
            self.counters.add("jobs of shards", 1);
            self.log(|| format!("n{node} takes a shard back"));
            self.judge_losses(node);
            self.carry_out(node, None, effects);
            self.judge_tools(node);
        }
    }
}
