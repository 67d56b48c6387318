//! `print!`, `println!`, `eprint!` and `eprintln!` for the driver and the tools. Those of the
//! standard library panic when the reader of a pipe has gone, and block a node whose output is not
//! read.

use std::fmt::Arguments;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::driver::observe;

static IS_CLOSED: AtomicBool = AtomicBool::new(false);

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

/// A closed pipe is no error: the command still finishes its work and cleans up. Any other failure
/// loses output that a user asked for, and ends the process with status 1.
pub(crate) fn to_output(text: Arguments<'_>) {
    if cfg!(test) {
        return std::print!("{text}");
    }
    match io::stdout().lock().write_fmt(text) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            IS_CLOSED.store(true, Ordering::Relaxed);
        }
        Err(error) => {
            eprintln!("biplane: cannot write to standard output: {error}");
            observe::exit(1);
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
