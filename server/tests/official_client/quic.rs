//! What only QUIC has: streams, windows, its keys, the limits before a login, its stop, and boots
//! that cannot serve it. The other files run their tests over QUIC, too.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::thread;
use std::time::Duration;

use biplane_wire::{EvictionReason, HEADER_SIZE, Message, ReplyHeader};
use futures::FutureExt as _;
use futures::future::join_all;
use iggy::prelude::{IggyMessage, MessageClient, Partitioning, StreamClient};
use quinn::ConnectionError;

use crate::support::bodies::ping;
use crate::support::cluster::Cluster;
use crate::support::raw_client::RawError;
use crate::support::raw_quic::{RawQuic, soon};
use crate::support::sdk::{self, Application, create_stream_with, named, poll_all};
use crate::support::ways::{Entry, Transport};
use crate::support::web_cluster::WebCluster;
use crate::support::web_tls::Certificate;
use crate::support::{Credential, TestFolder, server};

/// One node with `keys` after `[quic]`, and the QUIC port that it tells clients.
fn boot(keys: &str) -> (WebCluster, u16) {
    let section = format!("[quic]\n{keys}");
    let node =
        WebCluster::start_edited(1, |text| text.replace("[quic]\nenabled = false", &section));
    let metadata = node.get(0, "/cluster/metadata", Some(&node.root()));
    let metadata = metadata.expect("an answer").json();
    let port = metadata["nodes"][0]["endpoints"]["quic"].as_u64();
    (node, port.expect("a port") as u16)
}

/// A node that serves QUIC with a certificate from files, on a port that the system chooses.
struct Site {
    node: WebCluster,
    address: SocketAddr,
    certificate: Certificate,
    _folder: TestFolder,
}

impl Site {
    fn start(keys: &str) -> Self {
        let folder = TestFolder::new();
        let certificate = Certificate::new(folder.path(), "quic");
        let files = certificate.quic_section();
        let (node, port) = boot(&format!("address = \"127.0.0.1:0\"\n{keys}\n{files}"));
        Self {
            node,
            address: (Ipv4Addr::LOCALHOST, port).into(),
            certificate,
            _folder: folder,
        }
    }

    fn connect(&self) -> RawQuic {
        RawQuic::connect(self.address, &self.certificate).expect("a connection")
    }
}

/// The number of the request that the one frame in `reply` answers.
fn answered(reply: Option<Vec<u8>>) -> u64 {
    let reply = Message::from_bytes(&reply.expect("a connection")).expect("one frame");
    reply.header::<ReplyHeader>().request().0
}

fn assert_served(quic: &RawQuic) {
    assert_eq!(answered(soon(quic.exchange(&ping(1, HEADER_SIZE)))), 1);
}

fn assert_closed_by_node(quic: &RawQuic) {
    let ConnectionError::ApplicationClosed(close) = soon(quic.0.closed()) else {
        panic!("{:?}", quic.0.close_reason());
    };
    assert_eq!(close.error_code.into_inner(), 0x1003);
    assert_eq!(&close.reason[..], b"shutdown");
}

#[test]
fn a_stream_without_a_request_ends_alone_and_a_stop_is_announced() {
    let mut site = Site::start("");
    let quic = site.connect();
    let whole = ping(5, 1_000);
    let with = |at: usize, bytes: &[u8]| {
        let mut frame = whole.clone();
        frame[at..at + bytes.len()].copy_from_slice(bytes);
        frame
    };
    let (size, command) = (48, 60);
    for wrong in [
        Vec::new(),
        whole[..100].to_vec(),
        whole[..999].to_vec(),
        with(size, &255u32.to_le_bytes()),
        with(size, &u32::MAX.to_le_bytes()),
        with(command, &[200]),
        with(command, &[8]),
    ] {
        assert_eq!(soon(quic.exchange(&wrong)), Some(Vec::new()));
        assert_served(&quic);
    }
    let two = [whole.clone(), ping(6, 300)].concat();
    assert_eq!(
        answered(soon(quic.exchange(&two))),
        5,
        "the rest is ignored"
    );
    let (mut send, unwanted) = soon(quic.0.open_bi()).expect("a stream");
    drop(unwanted);
    soon(send.write_all(&whole)).expect("a request");
    drop(send);
    assert_served(&quic);
    assert!(quic.0.open_uni().now_or_never().is_none());
    assert_eq!(quic.0.max_datagram_size(), None);

    site.node.nodes.stop_all();
    assert_closed_by_node(&quic);
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn the_limits_before_a_login_are_those_of_tcp() {
    let site = Site::start("[node]\nconnections_max = 3\nlogin_timeout = \"3s\"");
    let large = site.connect();
    assert_eq!(answered(soon(large.exchange(&ping(2, 16 << 10)))), 2);
    assert_eq!(soon(large.exchange(&ping(3, (16 << 10) + 1))), None);
    assert_closed_by_node(&large);

    let user = site.connect();
    let _session = user.login().expect("a login");
    let (oldest, idle) = (site.connect(), site.connect());
    let newest = site.connect();
    assert_closed_by_node(&oldest);
    assert_served(&idle);
    let _session = newest.login().expect("a login");
    assert_closed_by_node(&idle);
    assert_eq!(answered(soon(user.exchange(&ping(4, 1 << 20)))), 4);

    let last = site.connect();
    let _session = last.login().expect("a login");
    let refused = RawQuic::connect(site.address, &site.certificate);
    assert!(matches!(refused, Err(ConnectionError::ConnectionClosed(_))));

    // A request that is cut short must not leave its client the window that it got.
    assert_eq!(soon(last.exchange(&ping(5, 8 << 20)[..300_000])), None);
    assert_closed_by_node(&last);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn large_requests_on_many_streams_are_all_answered_with_any_windows() {
    for keys in [
        "",
        "max_concurrent_bidi_streams = 4294967295\ninitial_mtu = \"65535\"",
        "max_concurrent_bidi_streams = 3\nreceive_window = \"90 kB\"\n\
         stream_receive_window = \"90 kB\"\nsend_window = \"0\"",
    ] {
        let site = Site::start(keys);
        let quic = &site.connect();
        let _session = quic.login().expect("a login");
        let exchange = |number| async move { quic.exchange(&ping(number, 600_000)).await };
        let replies = soon(join_all((0..20).map(exchange)));
        assert!(replies.into_iter().map(answered).eq(0..20), "{keys}");
    }
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_silent_connection_lives_by_keep_alives_alone() {
    let idle = "max_idle_timeout = \"1s\"\nkeep_alive_interval";
    let site = Site::start(&format!("{idle} = \"100ms\""));
    let quic = site.connect();
    thread::sleep(Duration::from_millis(1_300));
    assert_served(&quic);
    drop(site);
    let site = Site::start(&format!("{idle} = \"0\""));
    assert_eq!(soon(site.connect().0.closed()), ConnectionError::TimedOut);
}

#[test]
fn an_eviction_answers_the_next_request_but_not_a_new_login() {
    let site = Site::start("");
    let (quic, token) = (site.connect(), site.node.root());
    let evict = || {
        let clients = site.node.get(0, "/clients", Some(&token));
        let clients = clients.expect("an answer").json();
        assert_eq!(clients[0]["transport"], "QUIC");
        let target = format!("/clients/{}", clients[0]["client_id"]);
        let answer = site.node.json(0, "DELETE", &target, Some(&token), "");
        assert_eq!(answer.status, 204);
    };
    let mut session = quic.login().expect("a login");
    evict();
    let told = session.streams();
    assert!(
        matches!(told, Err(RawError::Evicted(EvictionReason::StaleClient))),
        "{told:?}"
    );
    assert_served(&quic);
    quic.login().expect("a second login");
    evict();
    let mut session = quic.login().expect("a third login");
    session.streams().expect("it is served");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "timed: scripts/test-thorough"]
async fn frames_larger_than_every_window_pass_within_the_smallest_budget() {
    let site = Site::start("[node]\nmemory_budget = \"64 MiB\"");
    let client = Entry(Transport::Quic, site.address).connect().await;
    let client = client.expect("a client");
    create_stream_with(&client, "s", "t", 1).await;
    let payload = |seed| crate::support::Random::new(seed).bytes(4_500_000);
    for seed in 0..2 {
        let message = IggyMessage::builder().payload(payload(seed).into()).build();
        let (mut batch, to) = ([message.expect("a message")], Partitioning::partition_id(0));
        let (stream, topic) = (named("s"), named("t"));
        let sent = client.send_messages(&stream, &topic, &to, &mut batch);
        sent.await.expect("it is taken");
    }
    let polled = poll_all(&client, "s", "t", 0).await;
    let payloads = polled.iter().map(|message| message.payload.to_vec());
    assert!(payloads.eq((0..2).map(payload)));
    sdk::end(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn a_restarted_node_resets_the_connections_that_it_had() {
    // Only a reset can end the raw connections in time.
    let keys = "[quic]\nmax_idle_timeout = \"0\"\n";
    let mut node = Cluster::serving_for((Transport::Quic, 1), keys);
    let mut application = Application::with_defaults(Credential::Password, node.entry(0));
    application.create_stream("s").await.expect("a stream");
    let crowd: Vec<_> = (0..20).map(|_| node.raw_quic(0)).collect();
    crowd.iter().for_each(assert_served);
    node.kill(&[0]);
    node.start(0);
    node.raw(0);
    let request = ping(1, HEADER_SIZE);
    soon(join_all(crowd.iter().map(|quic| quic.exchange(&request))));
    for quic in crowd {
        assert_eq!(quic.0.close_reason(), Some(ConnectionError::Reset));
    }
    let streams = application.call(async |it| it.get_streams().await).await;
    assert_eq!(streams.expect("the same client goes on").len(), 1);
    application.close().await;

    // What a power cut leaves of the key is replaced, and is no damage.
    let file = node.data(0).join("quic-reset.key");
    for left in [&[][..], &[0; 32]] {
        node.stop_all();
        fs::write(&file, left).expect("the key");
        fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("a mode");
        let verified = server::program().arg("verify").arg(node.data(0)).output();
        let verified = verified.expect("the command runs");
        assert!(verified.status.success(), "{verified:?}");
        node.start(0);
        node.raw_at_entry(0);
        assert!(fs::read(&file).expect("a key").iter().any(|it| *it != 0));
        let mode = fs::metadata(&file).expect("a key").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

#[test]
fn a_node_that_cannot_serve_quic_says_why_and_serves_the_rest() {
    let taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a socket");
    let taken = taken.local_addr().expect("an address");
    for (keys, named) in [
        (format!("address = \"{taken}\""), "quic.address"),
        (
            "address = \"127.0.0.1:0\"\ncertificate.self_signed = false".to_owned(),
            "quic.certificate.cert_file",
        ),
    ] {
        let (mut node, port) = boot(&keys);
        assert_eq!(port, 0, "{keys}");
        node.nodes.stop_all();
        let log = node.logs();
        let says = |line: &str| line.contains("QUIC is not served") && line.contains(named);
        assert!(log.lines().any(says), "{log}");
    }
}

#[test]
fn a_client_of_an_outdated_protocol_gets_an_error_and_loses_its_connection() {
    let site = Site::start("");
    let quic = site.connect();
    let reply = soon(quic.exchange(&[4, 0, 0, 0, 1, 0, 0, 0]));
    assert_eq!(reply, Some(vec![7, 0, 0, 0, 0, 0, 0, 0]));
    soon(quic.0.closed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_client_accepts_the_generated_certificate() {
    let (_node, port) = boot("address = \"127.0.0.1:0\"");
    let entry = Entry(Transport::Quic, (Ipv4Addr::LOCALHOST, port).into());
    // The client retries a failed handshake without end.
    let connected = tokio::time::timeout(Duration::from_secs(30), entry.connect_with_defaults());
    let client = connected.await.expect("a handshake").expect("a login");
    client.create_stream("s").await.expect("a stream");
    sdk::end(&client).await;
}
