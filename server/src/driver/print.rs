//! `print!`, `println!`, `eprint!` and `eprintln!` for the driver and the tools. Those of the
//! standard library panic when the reader of a pipe has gone, and block a node whose output is not
//! read.

use std::fmt::Arguments;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::driver::observe;

static IS_CLOSED: AtomicBool = AtomicBool::new(false);
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

macro_rules! print {
    ($($text:tt)*) => { $crate::driver::print::to_output(format_args!($($text)*)) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

macro_rules! eprint {
    ($($text:tt)*) => { $crate::driver::print::to_error(format_args!($($text)*)) };
}

macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

pub(crate) fn to_output(text: Arguments<'_>) {
    if cfg!(test) {
        return std::print!("{text}");
    }
    write_output(|| io::stdout().lock().write_fmt(text));
}

/// Calls `write`, which writes to standard output. After an error the command still finishes its
/// work and cleans up. A closed pipe is no failure; any other error loses output that a user asked
/// for, and changes the [`exit_code`].
pub(crate) fn write_output(write: impl FnOnce() -> io::Result<()>) {
    match write().and_then(|()| io::stdout().flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            IS_CLOSED.store(true, Ordering::Relaxed);
        }
        Err(error) => {
            if !HAS_FAILED.swap(true, Ordering::Relaxed) {
                eprintln!("biplane: cannot write to standard output: {error}");
            }
        }
    }
}

pub(crate) fn to_error(text: Arguments<'_>) {
    observe::write_error(&text.to_string());
}

/// Whether the reader of standard output has gone. A command that prints for ever ends then.
pub(crate) fn is_closed() -> bool {
    IS_CLOSED.load(Ordering::Relaxed)
}

/// Whether output was lost. A command that runs until it is stopped ends then.
pub(crate) fn has_failed() -> bool {
    HAS_FAILED.load(Ordering::Relaxed)
}

/// The exit code of a command that has returned `code`: 1 if its output was lost.
pub(crate) fn exit_code(code: ExitCode) -> ExitCode {
    if has_failed() {
        ExitCode::FAILURE
    } else {
        code
    }
}
