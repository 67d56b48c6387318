//! Runs a single node inside this process on a temporary folder, asks it for `/ping`, and stops it.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;

use biplane_server::config::{Config, Variables};
use biplane_server::node::{DataFolder, Node, NodeEnd, Settings};
use biplane_server::runtime;

/// Port 0 lets the system choose.
const CONFIG: &str = r#"
tcp.address = "127.0.0.1:0"
http.address = "127.0.0.1:0"
websocket.enabled = false
quic.enabled = false
"#;

fn main() -> Result<(), Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let (node, stop) = Node::boot(Settings {
        config: Config::parse(CONFIG)?,
        variables: Variables::default(),
        replica_id: None,
        folder: DataFolder::open(data.path())?,
        with_default_root: true,
        supervised: false,
    })?;
    let running = runtime::spawn(node.run());

    // The boot has written the addresses that it bound to this file.
    let in_effect = std::fs::read_to_string(data.path().join("runtime/current_config.toml"))?;
    let in_effect: toml::Table = in_effect.parse()?;
    let address = in_effect["http"]["address"].as_str().ok_or("no address")?;

    let mut connection = TcpStream::connect(address)?;
    connection.write_all(b"GET /ping HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    println!("{address}: {}", response.lines().next().unwrap_or_default());
    assert!(response.starts_with("HTTP/1.1 200"));

    stop.stop();
    assert!(matches!(runtime::block_on(running), NodeEnd::Stopped));
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
