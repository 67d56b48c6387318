//! Which web pages may read the answers of a node, or open a WebSocket to it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use crate::support::deployment::{Deployment, LIMIT, Listener, Setup};
use crate::support::dev_cluster::DevCluster;
use crate::support::ports::HeldPorts;
use crate::support::web::{WebRequest, raw, send};

/// Whether a page of `origin` may use HTTP, and WebSocket.
fn admits(node: &Deployment, origin: &str) -> [bool; 2] {
    let request = WebRequest {
        more: &format!("origin: {origin}\r\n"),
        ..WebRequest::new("GET", "/ping", None)
    };
    let answer = send(node.ports(0).http.address, &request).unwrap();

    let address = node.ports(0).websocket.address;
    [
        answer.header("access-control-allow-origin").is_some(),
        upgrades(address, &address.to_string(), origin),
    ]
}

fn upgrades(address: SocketAddr, host: &str, origin: &str) -> bool {
    let upgrade = format!(
        "GET / HTTP/1.1\r\nhost: {host}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         origin: {origin}\r\n\r\n"
    );
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    socket.write_all(upgrade.as_bytes()).unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).unwrap();
    status.ends_with(b"101")
}

#[test]
fn a_page_that_resolves_to_biplane_dev_cannot_log_in() {
    let folder = tempfile::tempdir().unwrap();
    let base = HeldPorts::shaped(&[0, 100, 200, 300, 1_000]).ports[0];
    let listed = ("IGGY_HTTP_CORS_ALLOWED_ORIGINS", "[https://proxy.example]");
    let mut dev = DevCluster::start_with(1, base, folder.path(), listed);
    dev.ready();
    let [websocket, http] = [100, 200].map(|it| SocketAddr::from(([127, 0, 0, 1], base + it)));
    for (origin, is_admitted) in [
        ("http://page.example:8290", false),
        ("http://localhost.page.example", false),
        ("http://127.0.0.1.page.example:80", false),
        ("null", false),
        ("http://localhost:5173", true),
        ("http://127.0.0.1", true),
        ("http://[::1]", true),
        ("https://[::1]:1", true),
        ("https://proxy.example", true),
    ] {
        let host = origin.rsplit('/').next().unwrap();
        let body = r#"{"username":"iggy","password":"iggy"}"#;
        let login = format!(
            "POST /users/login HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\n\
             connection: close\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let status = raw(http, login.as_bytes()).unwrap().status;
        assert_eq!(status, if is_admitted { 200 } else { 403 }, "{origin}");
        assert_eq!(upgrades(websocket, host, origin), is_admitted, "{origin}");
    }
    dev.stop("-TERM");
}

#[test]
fn only_the_own_pages_and_the_configured_ones_are_admitted() {
    for (sections, is_configured) in [
        ("", false),
        (
            "[http.cors]\nallowed_origins = ['https://page.example']",
            true,
        ),
    ] {
        let node = &mut Deployment::new(Setup {
            listeners: &[Listener::Http, Listener::WebSocket],
            sections: sections.to_owned(),
            ..Setup::new(1)
        });
        node.start(0);
        node.wait_ready(0);
        let port = node.ports(0).http.port();
        for (origin, is_admitted) in [
            (format!("http://127.0.0.1:{port}"), true),
            (format!("http://localhost:{port}"), true),
            ("https://page.example".to_owned(), is_configured),
            (format!("http://page.example:{port}"), false),
            ("http://localhost:1".to_owned(), false),
            ("null".to_owned(), false),
        ] {
            assert_eq!(admits(node, &origin), [is_admitted; 2], "{origin}");
        }
    }
}
