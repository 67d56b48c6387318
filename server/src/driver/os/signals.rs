//! Signals become callbacks on a thread of their own. A limit on file sizes does not end the
//! process: the write that meets it fails like one on a full disk, and is tried again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

/// Calls `stop` at SIGINT, SIGTERM and SIGHUP. The second one ends the process at once: an
/// operator who asks twice does not want to wait for a drain. A SIGHUP or SIGINT that the process
/// has inherited as ignored, as under `nohup` or in a script's background job, stays ignored.
///
/// # Errors
/// What the operating system said when it refused the handler.
pub(crate) fn on_stop(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, unless_ignored([SIGINT, SIGHUP]), false)
}

/// The same for a supervisor of nodes. They stop even at an ignored SIGINT, so it must too.
pub(crate) fn on_stop_of_nodes(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    // A handler would also end the ignore of SIGHUP for the child processes.
    listen(stop, unless_ignored([SIGHUP]).chain([SIGINT]), false)
}

/// The same for a node. SIGHUP reloads the certificates and the log level, also under `nohup`.
pub(crate) fn on_stop_or_reload(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, [SIGINT, SIGHUP], true)
}

fn unless_ignored(signals: impl IntoIterator<Item = i32>) -> impl Iterator<Item = i32> {
    signals
        .into_iter()
        .filter(|signal| !super::platform::ignores_signal(*signal))
}

/// Puts off the first SIGINT or SIGTERM, so that a command can say how far it came. SIGHUP is left
/// alone for `nohup`.
#[derive(Clone)]
pub(crate) struct Interruption(Arc<AtomicUsize>);

impl Interruption {
    pub(crate) fn defer() -> io::Result<Self> {
        let caught = Arc::new(AtomicUsize::new(0));
        let is_second = Arc::new(AtomicBool::new(false));
        for signal in unless_ignored([SIGINT, SIGTERM]) {
            signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_second))?;
            signal_hook::flag::register(signal, Arc::clone(&is_second))?;
            signal_hook::flag::register_usize(signal, Arc::clone(&caught), signal as usize)?;
        }
        Ok(Self(caught))
    }

    pub(crate) fn has_come(&self) -> bool {
        self.0.load(Ordering::SeqCst) != 0
    }

    /// Ends the process as the signal would have, which is what stops a shell's loop.
    pub(crate) fn resume(&self) {
        let signal = self.0.load(Ordering::SeqCst) as i32;
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

/// Handles SIGTERM, SIGXFSZ and `others`.
fn listen(
    mut stop: impl FnMut() + Send + 'static,
    others: impl IntoIterator<Item = i32>,
    reloads: bool,
) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGXFSZ].into_iter().chain(others))?;
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            let mut asked = false;
            for signal in signals.forever() {
                match signal {
                    SIGXFSZ => {}
                    SIGHUP if reloads => super::reload::request(),
                    _ if std::mem::replace(&mut asked, true) => std::process::exit(128 + signal),
                    _ => stop(),
                }
            }
        })?;
    Ok(())
}
