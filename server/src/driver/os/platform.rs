//! All that the server asks of Linux alone, and what other Unix systems do in its place.
//!
//! No other source file tells systems apart. `linux` says what each item promises, and `portable`
//! says how it falls short. With `--cfg biplane_portable`, Linux uses the fallback too, so that it
//! can be run there.

#[cfg(all(target_os = "linux", not(biplane_portable)))]
mod linux;
// Its tests run on Linux as well.
#[cfg(any(test, not(target_os = "linux"), biplane_portable))]
#[cfg_attr(test, allow(dead_code))]
mod portable;

#[cfg(all(target_os = "linux", not(biplane_portable)))]
pub(crate) use linux::*;
#[cfg(any(not(target_os = "linux"), biplane_portable))]
pub(crate) use portable::*;

/// A view of the machine that has sampled nothing yet.
pub(crate) fn empty_system() -> sysinfo::System {
    sysinfo::System::new().expect("sysinfo supports every system that the server builds for")
}

/// The memory of a host or a container, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    /// What is free or can be freed.
    pub(crate) available: u64,
}

impl Memory {
    /// What this process may use: the host's memory, or less in a container.
    pub(crate) fn of_process() -> Self {
        let mut system = empty_system();
        system.refresh_memory_specifics(sysinfo::MemoryRefreshKind::nothing().with_ram());
        let host = Self {
            total: system.total_memory(),
            available: system.available_memory(),
        };
        memory_limit().map_or(host, |limit| limit.within(host))
    }

    fn within(self, outer: Self) -> Self {
        Self {
            total: self.total.min(outer.total),
            available: self.available.min(outer.available),
        }
    }
}
