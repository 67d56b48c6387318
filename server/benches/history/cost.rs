//! What the nodes read, write and keep in memory during an event, as Linux counts it.

use std::fs;
use std::time::Instant;

use crate::cluster::Cluster;
use crate::{MB, per};

/// The unit of each part of a cost, and the amount below which its changes are noise.
const PARTS: [(&str, f64); 4] = [
    ("read, MB", 1.0),
    ("written, MB", 2.0),
    ("memory, MB", 64.0),
    ("time, s", 2.0),
];

/// In the order of [`PARTS`].
#[derive(Clone, Copy)]
pub(crate) struct Cost([f64; 4]);

impl Cost {
    /// Bytes are those of all nodes, and memory is the peak of the largest.
    pub(crate) fn of(cluster: &mut Cluster, event: impl FnOnce(&mut Cluster)) -> Self {
        const RESET_PEAK: &str = "5";
        for process in cluster.processes() {
            fs::write(format!("/proc/{process}/clear_refs"), RESET_PEAK).expect("a child");
        }
        let read = total(cluster, "rchar");
        let written = total(cluster, "write_bytes");
        let start = Instant::now();
        event(cluster);
        let time = start.elapsed();
        Self([
            per(total(cluster, "rchar") - read, MB),
            per(total(cluster, "write_bytes") - written, MB),
            per(cluster.peak_memory(), MB),
            time.as_secs_f64(),
        ])
    }

    /// Scales the cost of work on all `bytes` to one gigabyte. Memory is not scaled, because it
    /// must not grow with the data.
    pub(crate) fn per_gigabyte(self, bytes: u64) -> Self {
        let scale = per(1000 * MB, bytes);
        let [read, written, memory, time] = self.0;
        Self([read * scale, written * scale, memory, time * scale])
    }

    /// By what factor each part is larger in `later`.
    pub(crate) fn growth(self, later: Self) -> [f64; 4] {
        std::array::from_fn(|part| {
            let (_, noise) = PARTS[part];
            later.0[part].max(noise) / self.0[part].max(noise)
        })
    }

    pub(crate) fn headings() -> String {
        PARTS.map(|(name, _)| format!("{name:>18} ratio")).concat()
    }

    pub(crate) fn beside(self, later: Self) -> String {
        let parts = self.0.iter().zip(later.0).zip(self.growth(later));
        let cell = |((first, second), ratio)| format!("{first:>10.1}{second:>8.1}{ratio:>6.1}");
        parts.map(cell).collect()
    }
}

/// What the read calls of a process have returned, from the page cache too.
pub(crate) fn bytes_read(process: u32) -> u64 {
    counter(process, "rchar")
}

/// Linux adds the counts of a node that has ended to those of this process.
fn total(cluster: &Cluster, name: &str) -> u64 {
    let processes = cluster.processes().chain([std::process::id()]);
    processes.map(|process| counter(process, name)).sum()
}

fn counter(process: u32, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{process}/io")).expect("a process");
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(": ")?.parse().ok();
    text.lines().find_map(value).expect("a counter")
}
