//! A QUIC client that sends bytes as they are, and a bridge that puts a [`RawClient`] on it.

use std::future::Future;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use biplane_server::runtime;
use biplane_wire::{GenericHeader, HEADER_SIZE, Header as _};
use quinn::{AsyncStdRuntime, ClientConfig, Connection, ConnectionError, Endpoint, EndpointConfig};

use super::raw_client::{RawClient, RawError};
use super::web_tls::Certificate;

const LIMIT: Duration = Duration::from_secs(20);

/// The result of `future`, which must come within [`LIMIT`].
pub(crate) fn soon<F: Future>(future: F) -> F::Output {
    runtime::block_on(runtime::timeout(LIMIT, future)).expect("an answer in time")
}

/// A connection. Clones are the same one.
#[derive(Debug, Clone)]
pub(crate) struct RawQuic(pub(crate) Connection);

impl RawQuic {
    /// Connects to a node that must show `certificate`.
    pub(crate) fn connect(
        address: SocketAddr,
        certificate: &Certificate,
    ) -> Result<Self, ConnectionError> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a socket");
        let runtime = Arc::new(AsyncStdRuntime);
        let endpoint = Endpoint::new(EndpointConfig::default(), None, socket, runtime);
        let config = ClientConfig::with_root_certificates(Arc::clone(&certificate.roots));
        let endpoint = endpoint.expect("an endpoint");
        let connecting = endpoint.connect_with(config.expect("roots"), address, "127.0.0.1");
        soon(connecting.expect("an address")).map(Self)
    }

    /// Sends `bytes` on a stream of their own and reads that to its end; `None` when the connection
    /// has ended.
    pub(crate) async fn exchange(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (mut send, mut receive) = self.0.open_bi().await.ok()?;
        // The node may stop reading.
        let _ = send.write_all(bytes).await;
        let _ = send.finish();
        receive.read_to_end(usize::MAX).await.ok()
    }

    /// Logs in as root. Each frame of the client becomes a stream of this connection.
    pub(crate) fn login(&self) -> Result<RawClient, RawError> {
        let (listener, quic) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, self.clone());
        let address = listener.local_addr()?;
        thread::spawn(move || quic.bridge(listener.accept().ok()?.0));
        RawClient::login(address)
    }

    fn bridge(&self, mut socket: TcpStream) -> Option<()> {
        socket.set_nodelay(true).ok()?;
        loop {
            let mut header = [0; HEADER_SIZE];
            socket.read_exact(&mut header).ok()?;
            let mut frame = header.to_vec();
            frame.resize(GenericHeader::over(&header).frame.size() as usize, 0);
            socket.read_exact(&mut frame[HEADER_SIZE..]).ok()?;
            let reply = runtime::block_on(self.exchange(&frame))?;
            socket.write_all(&reply).ok()?;
        }
    }
}
