//! Chooses the number of shard threads and the CPUs that they are pinned to, from the `[sharding]`
//! settings and the CPUs that the process may use.
//!
//! An allocation that this machine cannot meet is reduced with a warning, so that one configuration
//! file can serve different machines.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use tracing::{info, warn};

use crate::config::{Config, CpuAllocation};
use crate::core::SHARDS_MAX;
use crate::driver::os::platform;

/// The CPUs that the process may use.
struct AvailableCpus {
    /// The CPUs of its affinity mask, ascending; empty if the system does not report them.
    allowed: Vec<usize>,
    /// The number of CPUs that it can keep busy, which is lower under a cgroup quota.
    usable: usize,
    /// The directory in which the system describes CPUs and NUMA nodes, if it has one.
    system: Option<PathBuf>,
}

/// The number of a node's threads, one for each shard, and their CPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CpuPlan {
    pub(crate) threads: usize,
    /// Whether the operator has chosen the CPUs, so that the node need not expect other work on
    /// them.
    pub(super) is_dedicated: bool,
    /// The CPU of each thread; empty without pinning.
    pins: Vec<usize>,
    /// The CPUs of all other threads; empty for any.
    bound: Vec<usize>,
    /// Whether the allocation asks for CPUs that the process does not have.
    is_reduced: bool,
}

impl AvailableCpus {
    fn of_process() -> Self {
        Self {
            allowed: platform::allowed_cpus(),
            usable: std::thread::available_parallelism().map_or(1, usize::from),
            system: platform::CPU_TOPOLOGY.map(PathBuf::from),
        }
    }

    /// Reads a list such as `0-3,8`.
    fn read_list(&self, name: &str) -> Vec<usize> {
        let read = |system: &PathBuf| fs::read_to_string(system.join(name)).ok();
        let text = self.system.as_ref().and_then(read).unwrap_or_default();
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
        };
        text.trim().split(',').filter_map(range).flatten().collect()
    }

    /// Returns the allowed CPUs of one NUMA node. With `no_ht` it returns one hyperthread of each
    /// core.
    fn of_node(&self, node: usize, no_ht: bool) -> Vec<usize> {
        let mut cpus = self.read_list(&format!("node/node{node}/cpulist"));
        let mut taken = BTreeSet::new();
        cpus.retain(|cpu| {
            let is_free = self.allowed.contains(cpu) && !taken.contains(cpu);
            if is_free && no_ht {
                let siblings = format!("cpu/cpu{cpu}/topology/thread_siblings_list");
                taken.extend(self.read_list(&siblings));
            }
            is_free
        });
        cpus
    }

    /// Returns the CPUs that an allocation selects by range or NUMA node, and whether some are
    /// missing. Returns `None` for any other allocation.
    fn selected(&self, allocation: &CpuAllocation) -> Option<(Vec<usize>, bool)> {
        match allocation {
            CpuAllocation::Range(range) => {
                let mut cpus = self.allowed.clone();
                cpus.retain(|cpu| range.contains(cpu));
                let is_reduced = cpus.len() < range.len();
                Some((cpus, is_reduced))
            }
            CpuAllocation::Numa {
                nodes,
                cores,
                no_ht,
            } => {
                let nodes: BTreeSet<usize> = if nodes.is_empty() {
                    self.read_list("node/online")
                } else {
                    nodes.clone()
                }
                .into_iter()
                .collect();
                let (mut all, mut is_reduced) = (Vec::new(), nodes.is_empty());
                for node in nodes {
                    let mut cpus = self.of_node(node, *no_ht);
                    is_reduced |= cpus.len() < (*cores).max(1);
                    cpus.truncate(if *cores == 0 { usize::MAX } else { *cores });
                    all.extend(cpus);
                }
                Some((all, is_reduced))
            }
            _ => None,
        }
    }
}

impl CpuPlan {
    /// Computes the plan for this process. Nodes of one cluster on one machine begin at different
    /// CPUs, by their `replica` id.
    pub(crate) fn of(config: &Config, replica: u8) -> Self {
        let allocation = CpuAllocation::parse(&config.sharding.cpu_allocation);
        let allocation = allocation.unwrap_or(CpuAllocation::Auto);
        let pins = config.sharding.pin_cores;
        Self::on(
            &AvailableCpus::of_process(),
            &allocation,
            pins,
            replica.into(),
        )
    }

    fn on(host: &AvailableCpus, allocation: &CpuAllocation, pins: bool, replica: usize) -> Self {
        let available = host.allowed.len().max(host.usable);
        // Without pinning, a range only gives the number of threads.
        let selected = host.selected(allocation);
        let selected = selected.filter(|_| pins || !matches!(allocation, CpuAllocation::Range(_)));
        let wanted = match (allocation, &selected) {
            (_, Some((cpus, _))) if !cpus.is_empty() => cpus.len(),
            (CpuAllocation::Count(count), _) => *count,
            (CpuAllocation::Range(range), _) => range.len(),
            _ => host.usable,
        };
        let threads = wanted.min(available).min(SHARDS_MAX);
        let is_reduced =
            wanted > available || selected.as_ref().is_some_and(|(_, is_reduced)| *is_reduced);
        let (pins, bound) = match selected {
            _ if !pins => (Vec::new(), Vec::new()),
            Some((cpus, _)) => (cpus.clone(), cpus),
            // Under a quota the CPUs are shared, and every container would choose the same ones.
            None if host.usable < host.allowed.len() => (Vec::new(), Vec::new()),
            None => {
                let first = replica * if threads < available { threads } else { 1 };
                let cpus = host.allowed.iter().copied().cycle();
                (cpus.skip(first).take(threads).collect(), Vec::new())
            }
        };
        Self {
            threads,
            is_dedicated: *allocation != CpuAllocation::Auto,
            pins,
            bound,
            is_reduced,
        }
    }

    /// Returns the CPU to pin a thread to. By default the loop's thread is not pinned, because
    /// other nodes on the machine might choose the same CPU.
    fn cpu_of(&self, thread: usize) -> Option<usize> {
        let cpu = self.pins.get(thread).copied();
        cpu.filter(|_| thread > 0 || self.is_dedicated)
    }

    /// Restricts the threads that the caller starts from now on to the selected CPUs. A failure is
    /// ignored here, because pinning the shards reports it.
    pub(crate) fn confine(&self) {
        if !self.bound.is_empty() {
            let _ = platform::bind_thread(&self.bound);
        }
    }

    /// Binds the calling thread to the CPU of this thread number, if it has one.
    pub(crate) fn pin(&self, thread: usize) {
        if let Some(cpu) = self.cpu_of(thread)
            && let Err(error) = platform::bind_thread(&[cpu])
        {
            warn!(thread, cpu, %error, "sharding.pin_cores: a thread stays unpinned");
        }
    }

    pub(crate) fn log(&self) {
        let (shards, pinned) = (self.threads, (0..self.threads).map(|it| self.cpu_of(it)));
        if self.is_reduced {
            warn!(
                shards,
                "sharding.cpu_allocation asks for CPUs that this process may not use; it runs on \
                 those that it has"
            );
        }
        let pinned: Vec<usize> = pinned.flatten().collect();
        info!(shards, ?pinned, "threads");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_is_met_as_far_as_the_host_allows() {
        let system = tempfile::tempdir().unwrap();
        let write = |file: String, text: String| {
            let file = system.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text + "\n").unwrap();
        };
        write("node/online".into(), "0-1".into());
        write("node/node0/cpulist".into(), "0-1,4-5".into());
        write("node/node1/cpulist".into(), "2-3,6-7".into());
        for cpu in 0..8 {
            let file = format!("cpu/cpu{cpu}/topology/thread_siblings_list");
            write(file, format!("{},{}", cpu % 4, cpu % 4 + 4));
        }
        // Each row: allocation, pinning, CPUs under the quota and replica, then the expected
        // threads, their CPUs and whether there is a warning.
        for (text, pins, usable, replica, expected) in [
            ("numa:auto", true, 7, 0, "7 [2, 3, 4, 5, 6, 7] false"),
            ("numa:auto", true, 2, 0, "2 [] false"),
            ("all", true, 7, 1, "7 [2, 3, 4, 5, 6, 7, 1] false"),
            ("all", false, 7, 0, "7 [] false"),
            ("2", true, 7, 2, "2 [5, 6] false"),
            ("3", true, 2, 0, "3 [] false"),
            ("64", false, 7, 0, "7 [] true"),
            ("2..4", true, 2, 1, "2 [2, 3] false"),
            ("0..3", true, 7, 0, "2 [1, 2] true"),
            ("20..22", true, 7, 0, "2 [] true"),
            ("20..22", false, 7, 0, "2 [] false"),
            ("numa:nodes=0", true, 7, 0, "2 [1, 4] false"),
            (
                "numa:nodes=1;no_ht=false",
                true,
                7,
                0,
                "4 [2, 3, 6, 7] false",
            ),
            ("numa:cores=1", true, 7, 0, "2 [1, 2] false"),
            ("numa:nodes=1;cores=3", true, 7, 0, "2 [2, 3] true"),
            ("numa:nodes=9", true, 7, 0, "7 [] true"),
        ] {
            let host = AvailableCpus {
                allowed: (1..8).collect(),
                usable,
                system: Some(system.path().to_owned()),
            };
            let plan = CpuPlan::on(&host, &CpuAllocation::parse(text).unwrap(), pins, replica);
            let cpus: Vec<_> = (0..plan.threads).filter_map(|it| plan.cpu_of(it)).collect();
            let found = format!("{} {cpus:?} {}", plan.threads, plan.is_reduced);
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn a_system_that_lists_no_cpus_gets_unpinned_threads() {
        let host = AvailableCpus {
            allowed: Vec::new(),
            usable: 4,
            system: None,
        };
        for (text, threads) in [
            ("numa:auto", 4),
            ("all", 4),
            ("0..2", 2),
            ("numa:nodes=0", 4),
        ] {
            let plan = CpuPlan::on(&host, &CpuAllocation::parse(text).unwrap(), true, 1);
            assert_eq!(plan.threads, threads, "{text}");
            assert!(plan.pins.is_empty() && plan.bound.is_empty(), "{text}");
        }
    }
}
