//! Health checks of the replica port are no failed handshakes.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use futures_rustls::rustls::{self, ClientConfig, ClientConnection, RootCertStore};

use crate::support::deployment::{Deployment, Setup};
use crate::support::web_tls::Certificate;

const FAILED: &str = "biplane_mesh_events_total{kind=\"handshakes_failed";
const PROBES: &str = "biplane_mesh_events_total{kind=\"probes";
const WARNING: &str = "replica handshake failed";

fn reset(socket: TcpStream) {
    socket2::SockRef::from(&socket)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
}

fn say_and_leave(mut socket: TcpStream, bytes: &[u8]) {
    socket.write_all(bytes).unwrap();
    let _ = socket.shutdown(Shutdown::Write);
    let _ = socket.read_to_end(&mut Vec::new());
}

fn tls_hello(protocols: Vec<Vec<u8>>) -> Vec<u8> {
    #[allow(deprecated, reason = "the provider of the server")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = protocols;
    let mut session = ClientConnection::new(Arc::new(config), "node".try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();
    hello
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn probes_are_counted_apart_and_real_failures_still_warn() {
    for has_tls in [false, true] {
        let node = &mut Deployment::new(Setup {
            always_clustered: true,
            ..Setup::new(1)
        });
        let own = Certificate::new(node.folder(), "own");
        if has_tls {
            node.use_files(0, &["CLUSTER_TLS"]);
            node.renew(0, &own.cert, &own.key);
            node.set(0, "IGGY_CLUSTER_TLS_CA_FILE", own.cert.to_str().unwrap());
        }
        node.open_shop();
        let address = node.ports(0).replica.address;
        let connect = || TcpStream::connect(address).unwrap();
        let mut probes = 0.0;
        for _ in 0..5 {
            drop(connect());
            reset(connect());
            probes += 2.0;
            if has_tls {
                say_and_leave(connect(), &tls_hello(Vec::new()));
                reset(own.session(address, &[]).unwrap().sock);
                drop(own.session(address, &["iggy-replica"]).unwrap());
                let mut polite = own.session(address, &[]).unwrap();
                polite.conn.send_close_notify();
                polite.flush().unwrap();
                probes += 4.0;
            }
        }
        node.wait_sum(0, PROBES, |count| count >= probes);
        assert_eq!(node.sum(0, FAILED), Ok(0.0));
        assert!(!node.log(0).contains(WARNING));

        say_and_leave(connect(), &[0; 100]);
        // A replica that refuses the certificate without an alert, or that alone has TLS on.
        say_and_leave(connect(), &tls_hello(vec![b"iggy-replica".to_vec()]));
        node.wait_sum(0, FAILED, |count| count == 2.0);
        node.wait_logged(WARNING, 2);
    }
}
