//! What operators and clients write or send is taken as it is meant.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use biplane_wire::{Checksum, ClientId, Message, Operation, RequestHeader};
use rustix::process::Signal;

use super::ready;
use crate::support::deployment::{Deployment, Setup};
use crate::support::wait_until;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_name_forges_no_line_in_logs_or_status() {
    let name = ("IGGY_CLUSTER_NAME", "orders\nERROR forged \u{1b}[2J");
    let (mut cluster, _) = ready(
        Setup::new(3),
        &[name, ("IGGY_LOGGING_LEVEL", "Information")],
    );
    cluster.wait_status(0);
    let status = String::from_utf8(cluster.status(0).stdout).unwrap();
    let log = cluster.log(0);
    assert!(log.contains(" INFO "), "{log}");
    for text in [status, log] {
        assert!(text.contains("forged"), "{text}");
        assert!(
            !text.contains("\nERROR") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}

#[test]
fn sigterm_ends_a_boot() {
    let mut cluster = Deployment::new(Setup::new(1));
    // The boot waits for its configuration, for as long as the pipe is open.
    let pipe = cluster.folder().join("node-0.toml");
    std::fs::remove_file(&pipe).unwrap();
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    cluster.start(0);
    let _open = std::fs::File::create(&pipe).unwrap();
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0).code(), Some(0), "it has a handler");
}

#[test]
fn a_client_of_another_protocol_is_told_so_and_named_in_the_log() {
    let (cluster, _) = ready(Setup::new(1), &[]);
    for (packed, version, nearest) in [
        (0x2800_u32, "0.10.0", 0x2C00_u32),
        (0x2C01, "0.11.1", 0x2C00),
        (0x3000, "0.12.0", 0x3002),
        (0x3003, "0.12.3", 0x3002),
    ] {
        let body = [&packed.to_le_bytes()[..], b"\x08some-sdk\x057.8.9 unknown"].concat();
        let mut header = RequestHeader::new(biplane_wire::Command::Request);
        header.set_client(ClientId(7));
        header.set_operation(Operation::Register);
        // Later protocols put a random number here.
        header.set_request_checksum(Checksum::from_hash(99));
        let mut socket = TcpStream::connect(cluster.ports(0).tcp.address).unwrap();
        let login = Message::from_parts(header, &body).to_vec();
        socket.write_all(&login).unwrap();
        let mut eviction = [0; 256];
        socket.read_exact(&mut eviction).unwrap();
        assert_eq!(eviction[255], 14, "{version}");
        assert_eq!(eviction[144..152], nearest.to_le_bytes().repeat(2));
        let line = format!("sdk=\"some-sdk\" sdk_version=\"7.8.9\" protocol={version}");
        wait_until(&line, Duration::from_secs(60), || {
            let log = cluster.log(0);
            log.contains(&line).then_some(()).ok_or(log)
        });
    }
}
