//! What runs beside a test: threads, and commands with what they have printed so far.

use std::fs;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::deployment::LIMIT;
use super::wait_until;

/// A process that ends with the value.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// It is killed when the value is dropped.
pub(crate) struct Background {
    process: Child,
    output: NamedTempFile,
}

impl Background {
    pub(crate) fn start(command: &mut Command) -> Self {
        let output = NamedTempFile::new().expect("a file");
        let handle = || output.as_file().try_clone().expect("a second handle");
        // A program that watches this pipe cannot outlive the test.
        command.stdin(Stdio::piped());
        let process = command.stdout(handle()).stderr(handle()).spawn();
        Self {
            process: process.expect("the command starts"),
            output,
        }
    }

    /// Its standard input, which ends when the value is dropped.
    pub(crate) fn take_input(&mut self) -> ChildStdin {
        self.process.stdin.take().expect("a pipe")
    }

    /// Standard output and standard error.
    pub(crate) fn told(&self) -> String {
        let bytes = fs::read(self.output.path()).expect("its output");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until it has said these words so many times.
    pub(crate) fn wait_for(&mut self, words: &str, times: usize) {
        self.wait_long_for(words, times, LIMIT);
    }

    pub(crate) fn wait_long_for(&mut self, words: &str, times: usize, limit: Duration) {
        wait_until(&format!("{words:?}, {times} times"), limit, || {
            let exit = self.exit();
            let told = self.told();
            if told.matches(words).count() >= times {
                return Ok(());
            }
            assert_eq!(exit, None, "it has ended without {words:?}:\n{told}");
            Err(told)
        });
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    pub(crate) fn exit(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().expect("a child can be asked")
    }

    pub(crate) fn wait_exit(&mut self) -> ExitStatus {
        wait_until("the end of a command", LIMIT, || {
            self.exit().ok_or_else(|| self.told())
        })
    }

    /// Waits for this exit code; all that it printed.
    #[track_caller]
    pub(crate) fn ends_with(mut self, code: i32) -> String {
        assert_eq!(self.wait_exit().code(), Some(code), "{}", self.told());
        self.told()
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        kill_process(self.pid(), Signal::TERM).expect("a child can be signalled");
        self.wait_exit()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if thread::panicking() {
            let told = self.told();
            let lines: Vec<&str> = told.lines().collect();
            let last = &lines[lines.len().saturating_sub(20)..];
            println!("--- a command in the background\n{}", last.join("\n"));
        }
    }
}

/// Threads that each repeat a step. They stop with the value.
#[derive(Default)]
pub(crate) struct Loops {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Loops {
    /// `step` returns the pause after it.
    pub(crate) fn repeat(&mut self, mut step: impl FnMut() -> Duration + Send + 'static) {
        let is_over = Arc::clone(&self.is_over);
        self.threads.push(thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(step());
            }
        }));
    }
}

impl Drop for Loops {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            assert!(thread.join().is_ok() || thread::panicking(), "a client");
        }
    }
}
