//! Runs a command as `nohup` in the background of a script does, while its process group gets one
//! ignored signal after another.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use super::examples::Life;
use crate::support::deployment::LIMIT;
use crate::support::{server, wait_until};

const SIGNAL_INTERVAL: Duration = Duration::from_millis(20);
/// For how long a command that is at work must outlast the signals.
const SURVIVAL_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Ending {
    Exited(ExitStatus),
    /// The test has ended it.
    RunsOn {
        lost_processes: usize,
    },
}

/// Where standard output goes.
#[derive(Clone, Copy)]
pub(super) enum Sink {
    File,
    FullDisk,
    ClosedPipe,
}

pub(super) struct Run {
    pub(super) ending: Ending,
    pub(super) stdout: String,
    stderr: String,
}

/// A process that leads its own group. The whole group ends with this value.
pub(super) struct Group(Child);

impl Group {
    pub(super) fn spawn(command: &mut Command) -> Self {
        Self(command.process_group(0).spawn().unwrap())
    }

    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.0), signal);
    }

    /// The ids of its processes, without zombies.
    fn processes(&self) -> BTreeSet<String> {
        let group = self.0.id().to_string();
        let member = |entry: fs::DirEntry| {
            let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
            // `pid (name) state parent group ...`
            let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
            (fields[0] != "Z" && fields[2] == group)
                .then(|| entry.file_name().into_string().ok())?
        };
        fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .filter_map(member)
            .collect()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The id of a group without processes may be used again.
        if !self.processes().is_empty() {
            self.signal(Signal::KILL);
        }
        let _ = self.0.wait();
    }
}

/// The program under test, with SIGHUP and SIGINT ignored. The file `ignoring` appears in its
/// working directory once the signals are safe to send.
pub(super) fn nohup() -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' HUP INT; : > ignoring; exec \"$0\" \"$@\""]);
    shell.arg(server::program_under_test());
    shell
}

impl Run {
    /// Runs a command of [`nohup`] in `folder`, with one line of input.
    pub(super) fn of(
        command: &mut Command,
        life: Life,
        sink: Sink,
        signals: &[Signal],
        folder: &Path,
    ) -> Self {
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| folder.join(name));
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned();
        command.current_dir(folder).stdin(Stdio::piped());
        let file = File::create(&stdout).unwrap();
        match sink {
            Sink::File => command.stdout(file),
            Sink::FullDisk => {
                command.stdout(File::options().write(true).open("/dev/full").unwrap())
            }
            Sink::ClosedPipe => command.stdout(std::io::pipe().unwrap().1),
        };
        let mut group = Group::spawn(command.stderr(File::create(&stderr).unwrap()));
        let mut input = group.0.stdin.take();
        // A command that reads no input may have ended already.
        let _ = input.as_mut().unwrap().write_all(b"line\n");
        let sign = match life {
            Life::RunsOn { sign } => Some(sign),
            Life::Ends | Life::EndsAfterMinutes => None,
        };
        if sign.is_none() {
            drop(input.take());
        }
        wait_until("the shell", LIMIT, || {
            fs::metadata(folder.join("ignoring")).map_err(|error| error.to_string())
        });
        let began = Instant::now();
        let mut at_work = None;
        let ending = loop {
            if let Some(status) = group.0.try_wait().unwrap() {
                break Ending::Exited(status);
            }
            signals.iter().for_each(|signal| group.signal(*signal));
            let said = || [read(&stdout), read(&stderr)].concat();
            match &at_work {
                None if sign.is_some_and(|sign| said().to_lowercase().contains(sign)) => {
                    at_work = Some((Instant::now(), group.processes()));
                }
                None => assert!(
                    began.elapsed() < LIMIT,
                    "{command:?} neither ends nor shows that it is at work: {}",
                    said()
                ),
                Some((since, processes)) if since.elapsed() >= SURVIVAL_TIME => {
                    let lost_processes = processes.difference(&group.processes()).count();
                    break Ending::RunsOn { lost_processes };
                }
                Some(_) => {}
            }
            std::thread::sleep(SIGNAL_INTERVAL);
        };
        drop(group);
        Self {
            ending,
            stdout: read(&stdout),
            stderr: read(&stderr),
        }
    }

    pub(super) fn said(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    pub(super) fn check_success(&self) -> Result<(), String> {
        match self.ending {
            Ending::Exited(status) if !status.success() => {
                Err(format!("fails ({status}): {}", self.said()))
            }
            _ => Ok(()),
        }
    }
}
