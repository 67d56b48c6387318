//! What the nodes ask of the operating system. Counts vary far less between runs than rates do.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStderr, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

/// Totals of the running threads of some processes; empty without Linux's `/proc`.
#[derive(Default)]
pub(crate) struct Usage {
    pub(crate) switches: u64,
    /// The page faults of each process. Each fault is a page of fresh memory, once the program is
    /// loaded.
    pub(crate) page_faults: Vec<u64>,
    /// The peak resident size of the largest process.
    pub(crate) peak_kib: u64,
    /// By thread name.
    pub(crate) cpu_nanos: BTreeMap<String, u64>,
}

impl Usage {
    pub(crate) fn of(pids: &[u32]) -> Self {
        let mut usage = Self {
            page_faults: pids.iter().map(|pid| page_faults(*pid)).collect(),
            ..Self::default()
        };
        let lists = pids
            .iter()
            .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
        for thread in lists.flatten().flatten() {
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            let first_number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
            let status = read("status");
            let switches = status.split("ctxt_switches:").skip(1);
            usage.switches += switches.filter_map(first_number).sum::<u64>();
            let peak = status.split("VmHWM:").nth(1).and_then(first_number);
            usage.peak_kib = usage.peak_kib.max(peak.unwrap_or(0));
            let nanos = usage.cpu_nanos.entry(read("comm").trim().to_owned());
            *nanos.or_default() += first_number(&read("schedstat")).unwrap_or(0);
        }
        usage
    }

    pub(crate) fn since(mut self, before: &Self) -> Self {
        self.switches = self.switches.saturating_sub(before.switches);
        for (faults, earlier) in self.page_faults.iter_mut().zip(&before.page_faults) {
            *faults -= earlier;
        }
        for (name, nanos) in &mut self.cpu_nanos {
            *nanos = nanos.saturating_sub(before.cpu_nanos.get(name).copied().unwrap_or(0));
        }
        self
    }
}

/// The minor ones, also of threads that have ended.
fn page_faults(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let behind_name = stat.rsplit(')').next().unwrap_or_default();
    let field = behind_name.split_whitespace().nth(7);
    field.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// `strace`, counting the system calls of some processes.
pub(crate) struct Tracer(Child, BufReader<ChildStderr>);

impl Tracer {
    pub(crate) fn attach(pids: &[u32]) -> Self {
        let mut command = Command::new("strace");
        command
            .args(["-f", "-c", "-U", "name,calls"])
            .stderr(Stdio::piped());
        command.args(pids.iter().map(|pid| format!("-p{pid}")));
        let mut child = command.spawn().expect("--calls needs strace");
        let output = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut tracer = Self(child, output);
        for line in (&mut tracer.1).lines().take(pids.len()) {
            let line = line.expect("the output of strace");
            assert!(line.contains("attached"), "{line}");
        }
        tracer
    }

    /// Calls by name, and their `total`.
    pub(crate) fn finish(mut self) -> BTreeMap<String, u64> {
        kill_process(Pid::from_child(&self.0), Signal::INT).expect("strace runs");
        let row = |line: String| {
            let (name, calls) = line.trim().split_once(' ')?;
            Some((name.to_owned(), calls.trim().parse().ok()?))
        };
        let calls = self
            .1
            .lines()
            .map_while(Result::ok)
            .filter_map(row)
            .collect();
        self.0.wait().expect("strace ends");
        calls
    }
}
