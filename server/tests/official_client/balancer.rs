//! Balancers that lead to the node whose `/health/primary` is 200: HAProxy with the configuration
//! of `deploy/`, and for QUIC, which HAProxy does not pass on, a relay of datagrams.

use std::collections::HashMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::support::ports::ClaimedPort;
use crate::support::wait_until;

const EXAMPLE: &str = include_str!("../../../deploy/haproxy.cfg");
/// Between two checks, and two looks at whether the relay is to end.
const PAUSE: Duration = Duration::from_millis(100);

/// The listeners of a node, or of the front.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listeners {
    pub(crate) tcp: SocketAddr,
    pub(crate) websocket: SocketAddr,
    pub(crate) quic: SocketAddr,
}

/// A node, and its HTTP address.
pub(crate) type Backend = (Listeners, SocketAddr);

/// A running HAProxy. It ends with the value, or with the test's process.
pub(crate) struct Haproxy {
    process: Child,
    _election: ClaimedPort,
}

impl Haproxy {
    /// The path of the program.
    pub(crate) fn find() -> PathBuf {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
        let found = folders.map(|it| it.join("haproxy")).find(|it| it.is_file());
        found.expect("haproxy is installed")
    }

    /// Runs the example, with these addresses in place of its own.
    pub(crate) fn start(
        program: &Path,
        folder: &Path,
        front: Listeners,
        nodes: &[Backend],
    ) -> Self {
        let mut text = EXAMPLE.to_owned();
        let mut put = |old: String, new: String| {
            assert!(text.contains(&old), "{old} is not in the example");
            text = text.replace(&old, &new);
        };
        let election = ClaimedPort::any();
        put("127.0.0.1:8099".into(), election.address.to_string());
        put("bind :8090".into(), format!("bind {}", front.tcp));
        put("bind :8092".into(), format!("bind {}", front.websocket));
        for (host, (node, http)) in (1..).zip(nodes) {
            for (port, address) in [(8090, node.tcp), (8092, node.websocket)] {
                let server = format!("{address} port {}", http.port());
                put(format!("10.0.0.{host}:{port}"), server);
            }
        }
        let (config, log) = (folder.join("haproxy.cfg"), folder.join("haproxy.log"));
        fs::write(&config, text).expect("the configuration");
        let process = Command::new("sh")
            .args(["-c", "\"$@\" & read -r _; kill $!; wait", "sh"])
            .arg(program)
            // Few connections, so that any limit of descriptors will do.
            .args(["-db", "-n", "100", "-f"])
            .arg(config)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).expect("a log"))
            .spawn();
        let haproxy = Self {
            process: process.expect("a shell"),
            _election: election,
        };
        // It takes every node for the primary until it has checked it.
        wait_until("checks of HAProxy", Duration::from_secs(60), || {
            let log = fs::read_to_string(&log).unwrap_or_default();
            let is_checked = log.matches("is DOWN").count() >= 2 * (nodes.len() - 1);
            is_checked.then_some(()).ok_or(log)
        });
        haproxy
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        // This closes the shell's input first.
        let _ = self.process.wait();
    }
}

/// Sends each datagram to the node that has last passed the check.
pub(crate) struct Relay {
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    pub(crate) fn start(front: Listeners, nodes: Vec<Backend>) -> Self {
        let (socket, is_closed) = (bind(front.quic), Arc::new(AtomicBool::new(false)));
        let shared = Arc::clone(&is_closed);
        let thread = Some(thread::spawn(move || relay(&socket, &nodes, &shared)));
        Self { is_closed, thread }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn bind(address: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(address).expect("a free port");
    socket.set_read_timeout(Some(PAUSE)).expect("an option");
    socket
}

fn relay(front: &UdpSocket, nodes: &[Backend], is_closed: &AtomicBool) {
    let primary = AtomicUsize::new(0);
    let receive = &|socket: &UdpSocket, pass: &mut dyn FnMut(&[u8], SocketAddr)| {
        let mut buffer = vec![0; 1 << 16];
        while !is_closed.load(Ordering::Relaxed) {
            if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                pass(&buffer[..length], from);
            }
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_closed.load(Ordering::Relaxed) {
                let passes = |(_, http): &Backend| leads(*http).unwrap_or(false);
                if let Some(node) = nodes.iter().position(passes) {
                    primary.store(node, Ordering::Relaxed);
                }
                thread::sleep(PAUSE);
            }
        });
        let mut flows = HashMap::new();
        receive(front, &mut |bytes, client| {
            let flow = flows.entry(client).or_insert_with(|| {
                let flow = Arc::new(bind((Ipv4Addr::LOCALHOST, 0).into()));
                let back = Arc::clone(&flow);
                scope.spawn(move || receive(&back, &mut |it, _| drop(front.send_to(it, client))));
                flow
            });
            let _ = flow.send_to(bytes, nodes[primary.load(Ordering::Relaxed)].0.quic);
        });
    });
}

fn leads(http: SocketAddr) -> io::Result<bool> {
    let (limit, mut answer) = (Duration::from_millis(500), Vec::new());
    let mut socket = TcpStream::connect_timeout(&http, limit)?;
    socket.set_read_timeout(Some(limit))?;
    socket.write_all(b"GET /health/primary HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")?;
    socket.read_to_end(&mut answer)?;
    Ok(answer.starts_with(b"HTTP/1.1 200"))
}
