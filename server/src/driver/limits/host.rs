//! How much memory the process may use: the host's, or less if a cgroup says so.

use std::fs;
use std::path::Path;

use sysinfo::{MemoryRefreshKind, System};

use crate::config::MEMORY_BUDGET_MIN;

/// Half: the rest is for the page cache, and for what the budget does not cover.
pub(super) fn default_budget() -> usize {
    let mut system = System::new();
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroup_limit(Path::new("/sys/fs/cgroup"), &membership);
    let memory = system.total_memory().min(cgroup.unwrap_or(u64::MAX));
    usize::try_from((memory / 2).max(MEMORY_BUDGET_MIN)).unwrap_or(usize::MAX)
}

/// The lowest limit of the process's cgroups and their ancestors, in either version.
fn cgroup_limit(root: &Path, membership: &str) -> Option<u64> {
    let mut files = Vec::new();
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (mount, names): (_, &[&str]) = match fields.next() {
            Some("") => ("", &["memory.max", "memory.high"]),
            Some(list) if list.split(',').any(|it| it == "memory") => {
                ("memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let group = Path::new(fields.next().unwrap_or_default().trim_start_matches('/'));
        for group in group.ancestors() {
            files.extend(
                names
                    .iter()
                    .map(|name| root.join(mount).join(group).join(name)),
            );
        }
    }
    let limit = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
    files.into_iter().filter_map(limit).min()
}

/// Resident memory of the process, in bytes.
pub(crate) fn resident() -> Option<usize> {
    let figures = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: usize = figures.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size())
}

/// Descriptors that the process has open.
pub(crate) fn open_descriptors() -> Option<usize> {
    // Since Linux 6.2 the size of the folder is their number, which spares listing them.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count()),
        count => usize::try_from(count).ok(),
    }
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
        let limit = |membership| cgroup_limit(root.path(), membership);
        assert_eq!(limit("0::/slice/unit\n"), Some(700));
        assert_eq!(limit("0::/other\n"), Some(300));
        assert_eq!(
            limit("5:cpu:/\n4:memory:/docker/not-mounted\n0::/\n"),
            Some(500)
        );
        assert_eq!(limit("0::/\n"), None);
    }
}
