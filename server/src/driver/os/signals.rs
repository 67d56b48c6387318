//! Signals become callbacks on a thread of their own. A limit on file sizes does not end the
//! process: the write that meets it fails like one on a full disk, and is tried again.

use std::io;
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

/// Calls `stop` at SIGINT, SIGTERM and SIGHUP. The second one ends the process at once: an
/// operator who asks twice does not want to wait for a drain.
///
/// # Errors
/// What the operating system said when it refused the handler.
pub fn on_stop(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, false)
}

/// The same, but SIGHUP reloads the certificates and the log level.
pub(crate) fn on_stop_or_reload(stop: impl FnMut() + Send + 'static) -> io::Result<()> {
    listen(stop, true)
}

fn listen(mut stop: impl FnMut() + Send + 'static, reloads: bool) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP, SIGXFSZ])?;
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
