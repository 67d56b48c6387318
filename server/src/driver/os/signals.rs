//! Signals become callbacks on a thread of their own. A limit on file sizes does not end the
//! process: the write that meets it fails like one on a full disk, and is tried again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

const STOP_SIGNALS: [i32; 3] = [SIGINT, SIGTERM, SIGHUP];

/// Calls `stop` at SIGINT, SIGTERM and SIGHUP. The second one ends the process at once: an
/// operator who asks twice does not want to wait for a drain. A SIGHUP that the process has
/// inherited as ignored, as under `nohup`, stays ignored.
///
/// # Errors
/// What the operating system said when it refused the handler.
pub fn on_stop(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, &[SIGHUP], false)
}

/// The same, but every signal that the process has inherited as ignored stays so. A shell has its
/// background jobs ignore SIGINT.
pub(crate) fn on_stop_unless_ignored(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, &STOP_SIGNALS, false)
}

/// Like [`on_stop`], but SIGHUP reloads the certificates and the log level, also under `nohup`.
pub(crate) fn on_stop_or_reload(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, &[], true)
}

/// Puts off the first SIGINT or SIGTERM, so that a command can say how far it came. SIGHUP is left
/// alone for `nohup`.
#[derive(Clone)]
pub(crate) struct Interruption(Arc<AtomicUsize>);

impl Interruption {
    pub(crate) fn defer() -> io::Result<Self> {
        let caught = Arc::new(AtomicUsize::new(0));
        let is_second = Arc::new(AtomicBool::new(false));
        // A shell has its background jobs ignore SIGINT.
        let is_heeded = |signal: &i32| !super::platform::ignores_signal(*signal);
        for signal in [SIGINT, SIGTERM].into_iter().filter(is_heeded) {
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

fn listen(
    mut stop: impl FnMut() + Send + 'static,
    ignorable: &[i32],
    reloads: bool,
) -> io::Result<()> {
    // A handler would also end the ignore for child processes, such as the nodes of `dev`.
    let is_heeded =
        |signal: &i32| !(ignorable.contains(signal) && super::platform::ignores_signal(*signal));
    let heeded = STOP_SIGNALS.into_iter().filter(is_heeded);
    let mut signals = Signals::new(heeded.chain([SIGXFSZ]))?;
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
