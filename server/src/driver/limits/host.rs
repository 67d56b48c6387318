//! How much memory the process may use: the host's, or less if a cgroup says so.

use crate::config::MEMORY_BUDGET_MIN;
use crate::driver::os::platform;

/// Returns half of that memory. The rest is for the page cache, and for what the budget does not
/// cover.
pub(super) fn default_budget() -> usize {
    let memory = platform::Memory::of_process().total;
    usize::try_from((memory / 2).max(MEMORY_BUDGET_MIN)).unwrap_or(usize::MAX)
}
