//! What the process has and may have: memory, descriptors and CPUs.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::driver::os::platform::Memory;

/// The highest limit of open files that the system accepts by default.
pub(crate) const DESCRIPTORS_MAX: u64 = 1 << 20;
/// A pipe that is not full accepts this many bytes at once.
pub(crate) const PIPE_BYTES: usize = 4096;
/// The folder that describes CPUs and NUMA nodes.
pub(crate) const CPU_TOPOLOGY: Option<&str> = Some("/sys/devices/system");

/// What one version of cgroups calls the figures of memory.
struct MemoryNames {
    mount: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count within the usage, but that the kernel can free.
    reclaimable: &'static [&'static str],
}

const CGROUP_V1: MemoryNames = MemoryNames {
    mount: "memory",
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_active_file", "total_inactive_file"],
};
const CGROUP_V2: MemoryNames = MemoryNames {
    mount: "",
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    reclaimable: &["active_file", "inactive_file", "slab_reclaimable"],
};

impl MemoryNames {
    /// `None` for a cgroup without a limit.
    fn read(&self, group: &Path) -> Option<Memory> {
        let text = |name: &str| fs::read_to_string(group.join(name)).unwrap_or_default();
        let number = |name: &str| text(name).trim().parse::<u64>().ok();
        let total = self.limits.iter().copied().filter_map(number).min()?;
        let reclaimable = text("memory.stat")
            .lines()
            .filter_map(|line| line.split_once(' '))
            .filter(|(name, _)| self.reclaimable.contains(name))
            .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
            .sum();
        let used = number(self.usage).unwrap_or(0).saturating_sub(reclaimable);
        Some(Memory {
            total,
            available: total.saturating_sub(used),
        })
    }
}

/// The memory that the process is confined to, if it is.
pub(crate) fn memory_limit() -> Option<Memory> {
    let membership = fs::read_to_string("/proc/self/cgroup").ok()?;
    cgroup_limit(Path::new("/sys/fs/cgroup"), &membership)
}

/// The lowest figures of the process's cgroups and their ancestors, in either version.
fn cgroup_limit(root: &Path, membership: &str) -> Option<Memory> {
    let mut limits = Vec::new();
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let names = match fields.next() {
            Some("") => CGROUP_V2,
            Some(list) if list.split(',').any(|name| name == "memory") => CGROUP_V1,
            _ => continue,
        };
        let group = Path::new(fields.next().unwrap_or_default().trim_start_matches('/'));
        for group in group.ancestors() {
            limits.extend(names.read(&root.join(names.mount).join(group)));
        }
    }
    limits.into_iter().reduce(Memory::within)
}

/// Resident memory of the process, in bytes.
pub(crate) fn resident_memory() -> Option<usize> {
    let figures = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: usize = figures.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size())
}

/// Whether the process is set to ignore a signal.
pub(crate) fn ignores_signal(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|digits| u128::from_str_radix(digits.trim(), 16).ok());
    mask.is_some_and(|bits| (bits >> (signal - 1)) & 1 == 1)
}

/// The bytes in a pipe. Its writing end tells them, also after the reader has closed the other.
pub(crate) fn unread_in_pipe(pipe: &fs::File) -> u64 {
    rustix::io::ioctl_fionread(pipe).unwrap_or(0)
}

/// Descriptors that the process has open.
pub(crate) fn open_descriptors() -> Option<usize> {
    // Since Linux 6.2 the size of the folder is their number, which spares listing them.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count()),
        count => usize::try_from(count).ok(),
    }
}

/// The CPUs that the calling thread may run on, ascending.
pub(crate) fn allowed_cpus() -> Vec<usize> {
    let set = sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU)
        .filter(|cpu| set.is_set(*cpu))
        .collect()
}

/// The threads of the whole host that run or wait for a CPU now, the caller included.
pub(crate) fn runnable_threads() -> Option<usize> {
    let mut line = [0; 128];
    let length = fs::File::open("/proc/loadavg").ok()?.read(&mut line).ok()?;
    let (before, _) = str::from_utf8(&line[..length]).ok()?.split_once('/')?;
    let threads = before.rsplit(' ').next()?.parse().ok()?;
    // A sandbox that only imitates the file reports 0.
    (threads > 0).then_some(threads)
}

/// Binds the calling thread, and the threads that it starts from now on.
pub(crate) fn bind_thread(cpus: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    Ok(sched_setaffinity(None, &set)?)
}

/// Adds to the niceness of the calling thread alone.
pub(crate) fn lower_thread_priority(niceness: i32) -> io::Result<()> {
    rustix::process::nice(niceness)?;
    Ok(())
}

/// Whether this process may use the blocks that a file system keeps for root. The root of a user
/// namespace may not, and sees another owner of `/proc`.
pub(crate) fn is_host_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;

    let is_owner = std::fs::metadata("/proc").is_ok_and(|proc| proc.uid() == 0);
    rustix::process::geteuid().is_root() && is_owner
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_the_way_up_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("slice/memory.max", "700\n"),
            ("slice/unit/memory.max", "max\n"),
            ("other/memory.high", "300\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let limit = |membership| cgroup_limit(root.path(), membership).map(|memory| memory.total);
        assert_eq!(limit("0::/slice/unit\n"), Some(700));
        assert_eq!(limit("0::/other\n"), Some(300));
        assert_eq!(
            limit("5:cpu:/\n4:memory:/docker/not-mounted\n0::/\n"),
            Some(500)
        );
        assert_eq!(limit("0::/\n"), None);
    }
}
