//! Accepting connections and passing them on, for the tests' proxies and mock servers.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// A thread that accepts connections until the value is dropped.
#[derive(Debug)]
pub(crate) struct Acceptor {
    pub(crate) address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl Acceptor {
    /// The next connection waits while `serve` runs.
    pub(crate) fn start(
        address: impl ToSocketAddrs,
        serve: impl FnMut(TcpStream) + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("an address");
        let is_closed = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_closed);
        thread::spawn(move || {
            let callers = listener.incoming().flatten();
            callers
                .take_while(|_| !shared.load(Ordering::SeqCst))
                .for_each(serve);
        });
        Self { address, is_closed }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Wakes the thread.
        let _ = TcpStream::connect(self.address);
    }
}

/// Serves a new port for as long as the process runs.
pub(crate) fn listen(serve: impl FnMut(TcpStream) + Send + 'static) -> SocketAddr {
    std::mem::ManuallyDrop::new(Acceptor::start("127.0.0.1:0", serve)).address
}

/// Forwards one port. In what comes back, the nodes' host becomes one where none of them listens,
/// as their addresses are out of reach from behind `kubectl port-forward`.
/// Several nodes get the connections in turn.
pub(crate) fn forward_only(nodes: Vec<SocketAddr>) -> String {
    let mut turns = nodes.into_iter().cycle();
    let hosts = ("\"127.0.0.1\"".to_owned(), "\"127.0.0.9\"".to_owned());
    forward(move || turns.next().unwrap(), vec![hosts])
}

/// Forwards each connection to the `next` address, and swaps texts for others of their length.
pub(crate) fn forward(
    mut next: impl FnMut() -> SocketAddr + Send + 'static,
    swaps: Vec<(String, String)>,
) -> String {
    let copy = move |mut from: TcpStream, mut to: TcpStream| {
        let swaps = swaps.clone();
        thread::spawn(move || {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut bytes) {
                for at in 0..count {
                    for (old, new) in &swaps {
                        if bytes[at..count].starts_with(old.as_bytes()) {
                            bytes[at..][..old.len()].copy_from_slice(new.as_bytes());
                        }
                    }
                }
                if to.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    let address = listen(move |caller| {
        if let Ok(server) = TcpStream::connect(next()) {
            copy(caller.try_clone().unwrap(), server.try_clone().unwrap());
            copy(server, caller);
        }
    });
    address.to_string()
}
