//! Which web pages may read the answers of a node, or open a WebSocket to it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::support::deployment::{Deployment, LIMIT, Listener, Setup};
use crate::support::web::{WebRequest, send};

/// Whether a page of `origin` may use HTTP, and WebSocket.
fn admits(node: &Deployment, origin: &str) -> [bool; 2] {
    let request = WebRequest {
        more: &format!("origin: {origin}\r\n"),
        ..WebRequest::new("GET", "/ping", None)
    };
    let answer = send(node.ports(0).http.address, &request).unwrap();

    let address = node.ports(0).websocket.address;
    let upgrade = format!(
        "GET / HTTP/1.1\r\nhost: {address}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         origin: {origin}\r\n\r\n"
    );
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    socket.write_all(upgrade.as_bytes()).unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).unwrap();
    [
        answer.header("access-control-allow-origin").is_some(),
        status.ends_with(b"101"),
    ]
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
