//! A link that a test can break or record: a TCP proxy between a dialing node and an accepting one.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::relay::Acceptor;

const PAUSE: Duration = Duration::from_millis(2);

/// The bytes of one connection.
#[derive(Debug, Default, Clone)]
pub(crate) struct Recording {
    pub(crate) from_dialer: Vec<u8>,
    pub(crate) from_acceptor: Vec<u8>,
}

/// What happens to bytes, per direction.
#[derive(Debug, Default)]
struct State {
    /// From the dialer to the acceptor nothing passes.
    up_held: AtomicBool,
    /// From the acceptor to the dialer nothing passes.
    down_held: AtomicBool,
    /// The next bytes from the dialer are cut in the middle, and both connections are reset.
    cut_next: AtomicBool,
    /// A bit of the next bytes from the dialer is flipped.
    flip_next: AtomicBool,
    /// The port that new connections are passed on to.
    back: AtomicU16,
    /// The proxy is gone.
    closed: AtomicBool,
    connections: Mutex<Vec<(TcpStream, TcpStream)>>,
    /// New connections are recorded.
    records: AtomicBool,
    recordings: Mutex<Vec<Arc<Mutex<Recording>>>>,
}

/// A running proxy.
#[derive(Debug)]
pub(crate) struct Proxy {
    front: Acceptor,
    state: Arc<State>,
}

impl Proxy {
    /// Listens on `front` and passes on to `back`.
    pub(crate) fn start(front: u16, back: u16) -> Self {
        let state = Arc::new(State::default());
        state.back.store(back, Ordering::Relaxed);
        let shared = Arc::clone(&state);
        let front = Acceptor::start((Ipv4Addr::LOCALHOST, front), move |near| {
            let back = shared.back.load(Ordering::Relaxed);
            // If nobody is there, the dialer sees its connection end.
            if !shared.closed.load(Ordering::Relaxed)
                && let Ok(far) = TcpStream::connect((Ipv4Addr::LOCALHOST, back))
            {
                pass(near, far, &shared);
            }
        });
        Self { front, state }
    }

    pub(crate) fn port(&self) -> u16 {
        self.front.address.port()
    }

    /// Records the bytes of all later connections, before it passes them on.
    pub(crate) fn record(&self) {
        self.state.records.store(true, Ordering::Relaxed);
    }

    /// Returns what has been recorded so far, with one entry for each connection.
    pub(crate) fn recordings(&self) -> Vec<Recording> {
        let all = self.state.recordings.lock().expect("not poisoned");
        all.iter()
            .map(|one| one.lock().expect("not poisoned").clone())
            .collect()
    }

    /// Passes later connections on to `back`; those that exist stay where they are.
    pub(crate) fn redirect(&self, back: u16) {
        self.state.back.store(back, Ordering::Relaxed);
    }

    /// Stops one direction, or both. Nothing is closed and nothing is lost: a network that is cut.
    pub(crate) fn hold(&self, up: bool, down: bool) {
        self.state.up_held.store(up, Ordering::Relaxed);
        self.state.down_held.store(down, Ordering::Relaxed);
    }

    /// Resets both ends in the middle of the next frame.
    pub(crate) fn cut_in_a_frame(&self) {
        self.state.cut_next.store(true, Ordering::Relaxed);
    }

    /// Flips a bit in the next frame from the dialer.
    pub(crate) fn corrupt_frame(&self) {
        self.state.flip_next.store(true, Ordering::Relaxed);
    }

    /// True once [`Proxy::cut_in_a_frame`] has happened.
    pub(crate) fn has_cut(&self) -> bool {
        !self.state.cut_next.load(Ordering::Relaxed)
    }

    /// Resets the dialer's ends and leaves the acceptor with connections that nobody is behind.
    pub(crate) fn half_open(&self) {
        for (near, _) in self.connections().iter() {
            reset(near);
        }
    }

    /// Resets both ends of every connection. Bytes that were held are lost.
    pub(crate) fn reset_all(&self) {
        for (near, far) in self.connections().drain(..) {
            reset(&near);
            reset(&far);
        }
    }

    fn connections(&self) -> std::sync::MutexGuard<'_, Vec<(TcpStream, TcpStream)>> {
        self.state.connections.lock().expect("not poisoned")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.closed.store(true, Ordering::Relaxed);
        self.reset_all();
    }
}

fn reset(socket: &TcpStream) {
    let _ = socket2::SockRef::from(socket).set_linger(Some(Duration::ZERO));
    let _ = socket.shutdown(Shutdown::Both);
}

fn pass(near: TcpStream, far: TcpStream, state: &Arc<State>) {
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let twice = |socket: &TcpStream| socket.try_clone().expect("a second handle");
    let kept = (twice(&near), twice(&far));
    state.connections.lock().expect("not poisoned").push(kept);
    let recording = state.records.load(Ordering::Relaxed).then(Arc::default);
    let mut recordings = state.recordings.lock().expect("not poisoned");
    recordings.extend(recording.clone());
    for up in [true, false] {
        let (from, to) = if up {
            (twice(&near), twice(&far))
        } else {
            (twice(&far), twice(&near))
        };
        let (state, recording) = (Arc::clone(state), recording.clone());
        thread::spawn(move || copy(from, to, up, &state, recording.as_deref()));
    }
}

fn copy(
    mut from: TcpStream,
    mut to: TcpStream,
    up: bool,
    state: &State,
    recording: Option<&Mutex<Recording>>,
) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let held = if up { &state.up_held } else { &state.down_held };
        while held.load(Ordering::Relaxed) && !state.closed.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
        }
        let count = match from.read(&mut buffer) {
            // The end of the dialer's stream is passed on; a reset that the test made is not, so
            // that the acceptor keeps a connection with nobody behind it.
            Ok(0) => {
                let _ = to.shutdown(Shutdown::Write);
                return;
            }
            Err(_) if up => return,
            // An acceptor that ends with unread bytes resets; the dialer must learn of it.
            Err(_) => return reset(&to),
            Ok(count) => count,
        };
        if let Some(recording) = recording {
            let mut recording = recording.lock().expect("not poisoned");
            if up {
                recording.from_dialer.extend(&buffer[..count]);
            } else {
                recording.from_acceptor.extend(&buffer[..count]);
            }
        }
        while held.load(Ordering::Relaxed) && !state.closed.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
        }
        if up && count > 100 && state.cut_next.swap(false, Ordering::Relaxed) {
            let _ = to.write_all(&buffer[..100]);
            reset(&to);
            reset(&from);
            return;
        }
        if up && state.flip_next.swap(false, Ordering::Relaxed) {
            buffer[0] ^= 1;
        }
        if to.write_all(&buffer[..count]).is_err() {
            if up {
                reset(&from);
            }
            return;
        }
    }
}
