//! A client that pauses keeps its connection, and one that has vanished does not.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use super::link::{Door, on_every_transport};
use super::nodes::WAIT;

const PAUSE: Duration = Duration::from_secs(70);
/// One reply fits into the kernel's buffers at the node, and one does not.
const TOPICS: [(&str, usize); 2] = [("small", 1 << 20), ("large", 8 << 20)];

fn poll_over_http(door: Door<'_>, topic: &str) -> TcpStream {
    let mut socket = TcpStream::connect(door.node.http).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let request = format!(
        "GET /streams/s/topics/{topic}/messages?partition_id=0&kind=offset&value=0&count=1 \
         HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\r\n",
        door.node.token
    );
    socket.write_all(request.as_bytes()).unwrap();
    socket.peek(&mut [0]).unwrap();
    socket
}

#[test]
#[ignore = "waits for 70 s: scripts/test-long system"]
fn a_client_that_pauses_within_a_reply_gets_the_rest() {
    on_every_transport("", |door| {
        let links = TOPICS.map(|(topic, bytes)| {
            door.node.create_topic(topic, 1, 0);
            let mut link = door.login();
            link.send(topic, bytes);
            link.post_poll(topic);
            link
        });
        let (topic, bytes) = TOPICS[0];
        let mut http = poll_over_http(door, topic);
        thread::sleep(PAUSE);
        http.read_exact(&mut vec![0; bytes]).expect("the answer");
        for (mut link, (_, bytes)) in links.into_iter().zip(TOPICS) {
            assert!(link.success().size() > bytes);
            link.ping();
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "waits for 60 s: scripts/test-long system"]
fn a_client_that_vanishes_is_closed_whether_idle_or_before_or_within_a_reply() {
    use socket2::{SockFilter, SockRef};

    use super::nodes::{STREAM, Start};
    use crate::support::raw_client::RawClient;
    use crate::support::wait_until;

    /// From now on the socket drops every packet, so its host answers none.
    fn vanish(socket: &TcpStream) {
        let keep_nothing = SockFilter::new(libc::BPF_RET as u16, 0, 0, 0);
        SockRef::from(socket)
            .attach_filter(&[keep_nothing])
            .unwrap();
    }

    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    let (topic, bytes) = TOPICS[1];
    node.create_topic(topic, 1, 0);
    let mut live = Door::tcp(node).login();
    live.send(topic, bytes);
    let connect = || {
        RawClient::login(node.tcp)
            .unwrap()
            .into_poll(STREAM, topic, 1)
    };
    let (idle, _) = connect();
    let (mut before, poll) = connect();
    vanish(&before);
    before.write_all(&poll).unwrap();
    let (mut within, poll) = connect();
    within.write_all(&poll).unwrap();
    within.peek(&mut [0]).unwrap();
    // Until its window is closed.
    thread::sleep(Duration::from_secs(1));
    vanish(&within);
    vanish(&idle);
    assert_eq!(node.limit("connections", "_used"), 4);
    wait_until("only the live client", 2 * WAIT, || {
        thread::sleep(Duration::from_secs(1));
        let open = node.limit("connections", "_used");
        (open == 1).then_some(()).ok_or(open.to_string())
    });
    live.ping();
}
