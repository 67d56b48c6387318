//! The QUIC listener, which binds the socket, admits connections and shuts down (chapter 02 section
//! 10.6). Each connection is served by [`quic_streams`].
//!
//! QUIC is on by default, so a node that cannot serve it only warns.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quinn::Endpoint;
use socket2::{SockRef, Type};
use tracing::{debug, info, warn};

use super::ListenerState;
use super::quic_settings::{Settings, Windows};
use super::quic_streams::{self, CLOSE_CODE, CLOSE_REASON};
use crate::config::{Config, ConfigError, Identity};
use crate::driver::net::listening;
use crate::driver::net::tls::TlsError;
use crate::driver::os::runtime;

/// The socket buffer size that is requested for each direction, since all connections share the one
/// socket. The kernel lowers it to its own limit.
const SOCKET_BUFFER: usize = 4 << 20;
/// Time for the last packets of a listener that stops.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Why QUIC is not served.
#[derive(Debug, thiserror::Error)]
enum Unserved {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen on UDP {0} (quic.address, in a cluster with ports.quic): {1}")]
    Socket(SocketAddr, io::Error),
}

/// The QUIC listener of a running node.
pub(crate) struct Listener {
    endpoint: Endpoint,
    /// What it is bound to.
    pub(crate) address: SocketAddr,
    close_grace: Duration,
}

impl Listener {
    /// Starts to accept. `None` when QUIC is off or cannot be served; a warning then says why.
    pub(crate) fn start(
        config: &Config,
        identity: &Identity,
        folder: &Path,
        state: &Arc<ListenerState>,
    ) -> Option<Self> {
        Self::open(config, identity, folder, state).unwrap_or_else(|reason| {
            warn!(%reason, "quic.enabled is on, but QUIC is not served: clients are told port 0");
            None
        })
    }

    fn open(
        config: &Config,
        identity: &Identity,
        folder: &Path,
        state: &Arc<ListenerState>,
    ) -> Result<Option<Self>, Unserved> {
        let Some(wanted) = identity.quic_listen_address(config)? else {
            return Ok(None);
        };
        let settings = Settings::new(config, state.limits.shares, folder)?;
        let windows = settings.windows;
        let (endpoint, address) =
            bind(wanted, settings).map_err(|error| Unserved::Socket(wanted, error))?;
        info!(transport = "quic", %address, "clients are served");
        runtime::spawn(accept(endpoint.clone(), windows, Arc::clone(state)));
        Ok(Some(Self {
            endpoint,
            address,
            close_grace: state.close_grace,
        }))
    }

    /// Waits for the connections, which the node has closed, to deliver their last replies. No
    /// kernel does that, or tells the clients, once the process has ended.
    pub(crate) async fn shut_down(self) {
        runtime::timeout(self.close_grace, self.endpoint.wait_idle()).await;
        self.endpoint.close(CLOSE_CODE, CLOSE_REASON);
        runtime::timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

fn bind(address: SocketAddr, settings: Settings) -> io::Result<(Endpoint, SocketAddr)> {
    let socket = UdpSocket::from(listening::bind(address, Type::DGRAM)?);
    let options = SockRef::from(&socket);
    let received = options.set_recv_buffer_size(SOCKET_BUFFER);
    if let Err(error) = received.and(options.set_send_buffer_size(SOCKET_BUFFER)) {
        debug!(%error, "the buffers of the QUIC socket keep their size");
    }
    let bound = socket.local_addr()?;
    let server = Some(settings.server);
    let endpoint = Endpoint::new(
        settings.endpoint,
        server,
        socket,
        Arc::new(runtime::QuicRuntime),
    )?;
    Ok((endpoint, bound))
}

async fn accept(endpoint: Endpoint, windows: Windows, state: Arc<ListenerState>) {
    while let Some(incoming) = endpoint.accept().await {
        // Yield even if more connections wait, because the accepted ones and the node's loop share
        // this thread.
        runtime::yield_now().await;
        if state.closing.load(Ordering::Relaxed) {
            incoming.refuse();
        } else if !incoming.remote_address_validated() {
            // As on TCP, a forged source address takes no place and costs no signature.
            let _ = incoming.retry();
        } else {
            let traffic = Arc::default();
            let Some(registration) = state.limits.clients.admit(Arc::clone(&traffic)).await else {
                incoming.refuse();
                continue;
            };
            let state = Arc::clone(&state);
            runtime::spawn(quic_streams::run(
                incoming,
                registration,
                traffic,
                windows,
                state,
            ));
        }
    }
}
