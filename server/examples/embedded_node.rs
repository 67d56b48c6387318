//! Runs a single node and then a cluster inside this process, as an application's test would.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use biplane_server::config::Variables;
use biplane_server::node::LocalCluster;

const REQUEST: &[u8] = b"GET /ping HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";

fn main() -> Result<(), Box<dyn Error>> {
    for nodes in [1, 3] {
        let data = tempfile::tempdir()?;
        let mut cluster = LocalCluster::start(data.path(), nodes, &Variables::default())?;
        cluster.wait_until_ready(Duration::from_secs(120))?;

        for node in cluster.addresses() {
            let mut connection = TcpStream::connect(node.http)?;
            connection.write_all(REQUEST)?;
            let mut response = String::new();
            connection.read_to_string(&mut response)?;
            assert!(response.starts_with("HTTP/1.1 200"));
            println!("iggy://iggy:iggy@{} is ready", node.tcp);
        }
    }
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
