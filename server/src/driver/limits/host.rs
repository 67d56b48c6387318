//! How much memory the process may use: the host's, or less if a cgroup says so.

use sysinfo::{MemoryRefreshKind, System};

use crate::config::MEMORY_BUDGET_MIN;
use crate::driver::os::platform;

/// Half: the rest is for the page cache, and for what the budget does not cover.
pub(super) fn default_budget() -> usize {
    let mut system = System::new();
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    let limit = platform::memory_limit().unwrap_or(u64::MAX);
    let memory = system.total_memory().min(limit);
    usize::try_from((memory / 2).max(MEMORY_BUDGET_MIN)).unwrap_or(usize::MAX)
}
