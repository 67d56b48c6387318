//! What a service manager is told (`sd_notify`): that the node serves, that its loop runs, and that
//! it stops. Without `NOTIFY_SOCKET` nothing is sent.
//!
//! The socket stays open, unlike the library's, and does not block the loop: a node that has run
//! out of descriptors still feeds the watchdog.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sd_notify::NotifyState;
use tracing::{debug, warn};

use super::platform;

/// Keep-alives within one timeout of the watchdog, so that one may be lost or late.
const KEEP_ALIVES: u32 = 4;

struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    /// The period of keep-alives, and when the next is due.
    watchdog: Option<(Duration, Mutex<Instant>)>,
}

static MANAGER: LazyLock<Option<Manager>> = LazyLock::new(|| {
    let name = std::env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty())?;
    let manager = Manager::new(&name);
    manager
        .inspect_err(|error| warn!(%error, "NOTIFY_SOCKET cannot be used"))
        .ok()
});

impl Manager {
    fn new(name: &OsStr) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        let timeout = sd_notify::watchdog_enabled().filter(|it| !it.is_zero());
        Ok(Self {
            socket,
            address: address(name)?,
            watchdog: timeout.map(|it| (it / KEEP_ALIVES, Mutex::new(Instant::now()))),
        })
    }

    fn tell(&self, state: &NotifyState<'_>) {
        let line = format!("{state}\n");
        if let Err(error) = self.socket.send_to_addr(line.as_bytes(), &self.address) {
            debug!(%error, "the service manager cannot be told");
        }
    }
}

fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_address(name),
        None => SocketAddr::from_pathname(name),
    }
}

/// Every listener accepts.
pub(crate) fn ready() {
    if let Some(manager) = &*MANAGER {
        // This one must not be lost, and no loop runs yet.
        manager.tell(&NotifyState::Ready);
        let _ = manager.socket.set_nonblocking(true);
    }
}

/// The loop has completed a turn. Only the loop calls this, so the watchdog ends a node that hangs.
pub(crate) fn alive() {
    if let Some(manager) = &*MANAGER
        && let Some((period, due)) = &manager.watchdog
    {
        let (now, mut due) = (Instant::now(), due.lock());
        if *due <= now {
            *due = now + *period;
            manager.tell(&NotifyState::Watchdog);
        }
    }
}

/// The node was asked to stop.
pub(crate) fn stopping() {
    if let Some(manager) = &*MANAGER {
        manager.tell(&NotifyState::Stopping);
    }
}
