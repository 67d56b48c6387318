//! One run of the command of `--exec`. A message reaches it only through standard input and the
//! environment, and never becomes part of its text.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use rustix::process::{Pid, Signal, kill_process_group};

use super::{CHECK_PERIOD, Message};
use crate::driver::messages::{headers, keys};
use crate::tools::connect::{Error, Outcome};

/// How a command has ended.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    /// With this exit code. As in a shell, a signal counts as 128 and its number.
    Code(i32),
    TimedOut,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::TimedOut => f.write_str("ran into --exec-timeout"),
        }
    }
}

pub(super) struct Child {
    /// It leads a process group, so that a timeout also ends what it has started.
    pid: Pid,
    exit: Receiver<io::Result<ExitStatus>>,
}

impl Child {
    pub(super) fn start(command: &str, message: &Message) -> Outcome<Self> {
        let payload = message.payload()?;
        let block = headers::from_json(&message.headers, message.headers_base64.as_deref());
        let block = block.map_err(Error::Protocol)?;
        // No variable can hold a zero byte.
        let key = keys::of(&block).filter(|key| !key.contains(&0));
        let mut child = Command::new("sh")
            .args(["-c", command])
            .env("MESSAGE_PARTITION", message.partition.to_string())
            .env("MESSAGE_OFFSET", message.offset.to_string())
            .env("MESSAGE_KEY", OsStr::from_bytes(key.unwrap_or_default()))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot start sh: {error}"))?;
        let (pid, input) = (Pid::from_child(&child), child.stdin.take());
        // The command need not read its input, so only its exit code counts.
        thread::spawn(move || input.map(|mut input| input.write_all(&payload)));
        let (exited, exit) = mpsc::channel();
        thread::spawn(move || exited.send(child.wait()));
        Ok(Self { pid, exit })
    }

    /// Waits for the end, and calls `meanwhile` now and then. Kills the command after `timeout`, or
    /// when that call fails.
    pub(super) fn wait(
        self,
        timeout: Duration,
        mut meanwhile: impl FnMut() -> Outcome<()>,
    ) -> Outcome<Ending> {
        let began = Instant::now();
        let mut outcome = Ok(());
        loop {
            if let Ok(status) = self.exit.recv_timeout(CHECK_PERIOD) {
                let status = status.map_err(|error| format!("cannot wait for sh: {error}"))?;
                let code = status.code().or(status.signal().map(|signal| 128 + signal));
                return Ok(Ending::Code(code.unwrap_or(1)));
            }
            if outcome.is_err() || began.elapsed() >= timeout {
                // This fails only if the command has just ended.
                let _ = kill_process_group(self.pid, Signal::KILL);
                let _ = self.exit.recv();
                return outcome.map(|()| Ending::TimedOut);
            }
            outcome = meanwhile();
        }
    }
}
