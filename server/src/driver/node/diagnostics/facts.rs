//! Figures of the machine and of this process.

use std::path::PathBuf;

use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

use crate::core::HostFacts;
use crate::driver::os::platform::{Memory, empty_system};

/// Keeps the earlier samples from which CPU usage is computed.
#[derive(Debug)]
pub(super) struct Host {
    system: System,
    pub(super) folder: PathBuf,
}

impl Host {
    pub(super) fn new(folder: PathBuf) -> Self {
        let mut host = Self {
            system: empty_system(),
            folder,
        };
        // CPU usage is measured between two refreshes, so take the first one now.
        host.refresh();
        host
    }

    fn refresh(&mut self) -> Option<Pid> {
        self.system.refresh_cpu_usage();
        let own = sysinfo::get_current_pid().ok()?;
        let kind = ProcessRefreshKind::nothing()
            .with_cpu()
            .with_memory()
            .with_disk_usage()
            .with_tasks();
        self.system
            .refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, kind);
        Some(own)
    }

    pub(super) fn sample(&mut self) -> HostFacts {
        let own = self.refresh();
        let memory = Memory::of_process();
        let mut facts = HostFacts {
            process_id: std::process::id(),
            total_cpu_percent: self.system.global_cpu_usage(),
            total_memory_bytes: memory.total,
            available_memory_bytes: memory.available,
            hostname: System::host_name().unwrap_or_default(),
            os_name: System::name().unwrap_or_else(|_| std::env::consts::OS.to_owned()),
            os_version: System::os_version().unwrap_or_default(),
            kernel_version: System::kernel_version().unwrap_or_default(),
            ..HostFacts::default()
        };
        if let Some(process) = own.and_then(|own| self.system.process(own)) {
            let disk = process.disk_usage();
            // The list leaves out the main thread.
            facts.threads = process.tasks().map_or(0, |tasks| tasks.len() + 1);
            facts.cpu_percent = process.cpu_usage();
            facts.memory_bytes = process.memory();
            facts.read_bytes = disk.total_read_bytes;
            facts.written_bytes = disk.total_written_bytes;
        }
        if let Ok(disk) = rustix::fs::statvfs(&self.folder) {
            facts.free_disk_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
            facts.total_disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
        }
        facts
    }

    /// A line for each process of the machine, those with most memory first.
    pub(super) fn processes(&mut self) -> String {
        let kind = ProcessRefreshKind::nothing()
            .with_cpu()
            .with_memory()
            .without_tasks();
        self.system
            .refresh_processes_specifics(ProcessesToUpdate::All, true, kind);
        let mut processes: Vec<_> = self.system.processes().values().collect();
        processes.sort_by_key(|process| std::cmp::Reverse(process.memory()));
        let mut text = String::from("pid cpu% memory name\n");
        for process in processes {
            text.push_str(&format!(
                "{} {:.1} {} {}\n",
                process.pid(),
                process.cpu_usage(),
                process.memory(),
                process.name().to_string_lossy()
            ));
        }
        text
    }
}
