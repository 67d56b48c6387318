//! A node serves small sends while it works on a large request.
//!
//! Each test waits for an order of events that is impossible if the request keeps the loop. A
//! starved client may miss that order, and then repeats the request.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use biplane_wire::HEADER_SIZE;

use super::link::{Door, Link};
use super::nodes::{Node, Nodes, STREAM, Start, WAIT};
use crate::support::polled::RawPolled;
use crate::support::raw_client::RawClient;
use crate::support::{ensure, wait_until, web};

const MESSAGE_BYTES: usize = 600_000;
/// More sends than the turns that the loop needs to pass a request and its reply on.
const PASSING: usize = 4;

/// A node with `count` messages in the topic `large`, and a producer for the topic `small`.
fn filled(sections: &str, count: usize) -> (Nodes, Link) {
    let start = Start {
        sections,
        ..Start::default()
    };
    let nodes = start.ready();
    nodes.all[0].create_topic("large", 1, 0);
    nodes.all[0].create_topic("small", 1, 0);
    let mut producer = Door::tcp(&nodes.all[0]).login();
    (0..count).for_each(|_| producer.send("large", MESSAGE_BYTES));
    producer.send("small", 100);
    (nodes, producer)
}

/// Whether [`PASSING`] sends, one after the other, end before the first byte arrives on `socket`.
fn sends_pass(producer: &mut Link, socket: &TcpStream) -> Result<(), String> {
    (0..PASSING).for_each(|_| producer.send("small", 100));
    socket.set_nonblocking(true).unwrap();
    let is_unanswered = socket.peek(&mut [0]).is_err();
    socket.set_nonblocking(false).unwrap();
    ensure(is_unanswered, "the large reply came first")
}

fn begin_http_poll(node: &Node, count: usize) -> TcpStream {
    let mut socket = TcpStream::connect(node.http).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let request = format!(
        "GET /streams/{STREAM}/topics/large/messages?count={count}&auto_commit=true HTTP/1.1\r\n\
         host: x\r\nconnection: close\r\nauthorization: Bearer {}\r\n\r\n",
        node.token
    );
    socket.write_all(request.as_bytes()).unwrap();
    socket
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_pass_while_the_reply_to_an_http_poll_is_encoded() {
    let mut count = 16;
    let (nodes, mut producer) = filled("", count);
    let node = &nodes.all[0];
    let mut watcher = RawClient::login(node.tcp).unwrap();
    watcher.set_patience(WAIT);
    wait_until("sends that pass the encoding", WAIT, || {
        // Each attempt stores a new offset, which shows that the node has all its messages.
        producer.send("large", 1);
        count += 1;
        let mut socket = begin_http_poll(node, count);
        let began = std::time::Instant::now();
        while watcher.consumer_offset(STREAM, "large", 0).unwrap() != Some(count as u64 - 1) {
            assert!(began.elapsed() < WAIT, "the poll stores no offset");
        }
        let passed = sends_pass(&mut producer, &socket);
        let mut bytes = Vec::new();
        socket.read_to_end(&mut bytes).unwrap();
        let polled = web::parse(&bytes).expect("an answer").json();
        assert_eq!(polled["messages"].as_array().unwrap().len(), count);
        assert!(polled["messages"][15]["payload"] == "BwcH".repeat(MESSAGE_BYTES / 3));
        passed
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_pass_while_a_poll_is_decrypted() {
    const COUNT: usize = 60;
    let sections = "[encryption]\nenabled = true\n\
                    key = \"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\"\n";
    let (nodes, mut producer) = filled(sections, COUNT);
    wait_until("sends that pass the decryption", WAIT, || {
        let consumer = RawClient::login(nodes.all[0].tcp).unwrap();
        consumer.set_patience(WAIT);
        let (mut socket, poll) = consumer.into_poll(STREAM, "large", COUNT as u32);
        socket.write_all(&poll).unwrap();
        let passed = sends_pass(&mut producer, &socket);
        let mut header = [0; HEADER_SIZE];
        socket.read_exact(&mut header).unwrap();
        let size = u32::from_le_bytes(header[48..52].try_into().unwrap()) as usize;
        let mut body = vec![0; size - HEADER_SIZE];
        socket.read_exact(&mut body).unwrap();
        let messages = RawPolled::decode(&body)?.messages;
        let payload = vec![7; MESSAGE_BYTES];
        assert!(!messages.is_empty());
        for (offset, message) in (0..).zip(&messages) {
            assert!(message.offset == offset && message.payload == payload);
        }
        passed
    });
}
