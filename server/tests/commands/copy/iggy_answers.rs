//! Copies through a relay that answers as Apache Iggy does when a read fails or is too large.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use biplane_wire::{ClientCode, HEADER_SIZE, Message, RequestHeader};

use super::scene::{REPLICATED, assert_copied, position, send, site_with, skip_offsets};
use super::sources::{QUICK_RETENTION, expire};
use crate::commands::site::{Site, assert_fails, printed};
use crate::support::relay::listen;

/// What the relay makes of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    True,
    Empty,
    /// An empty poll that does not tell the partition's end.
    Unavailable,
}

/// The relay closes the connection in place of a larger reply.
const REPLY_BYTES_MAX: usize = 8 << 20;

fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_SIZE];
    stream.read_exact(&mut frame)?;
    let size = u32::from_le_bytes(frame[48..52].try_into().unwrap());
    frame.resize(size as usize, 0);
    stream.read_exact(&mut frame[HEADER_SIZE..])?;
    Ok(frame)
}

/// `choose` gets the number of earlier requests with this code.
fn relay(node: SocketAddr, code: ClientCode, choose: fn(usize) -> Answer) -> SocketAddr {
    let count = Arc::new(AtomicUsize::new(0));
    let serve = move |mut client: TcpStream, count: &AtomicUsize| -> io::Result<()> {
        let mut server = TcpStream::connect(node)?;
        loop {
            let mut request = read_frame(&mut client)?;
            let message = Message::from_bytes(&request).unwrap();
            let is_chosen = message.header::<RequestHeader>().code() == code.as_u32();
            let answer = if is_chosen {
                choose(count.fetch_add(1, Relaxed))
            } else {
                Answer::True
            };
            let end = request.len();
            match (answer, code) {
                (Answer::True, _) => {}
                // A poll ends with its count and the flag for auto-commit.
                (_, ClientCode::PollMessages) => request[end - 5..].fill(0),
                // A consumer outside a group has no offset.
                _ => request[HEADER_SIZE] = 1,
            }
            server.write_all(&request)?;
            let mut reply = read_frame(&mut server)?;
            if answer == Answer::Unavailable {
                reply[HEADER_SIZE + 4..].fill(0);
            }
            if reply.len() > REPLY_BYTES_MAX {
                return Ok(());
            }
            client.write_all(&reply)?;
        }
    };
    listen(move |client| {
        let count = Arc::clone(&count);
        thread::spawn(move || serve(client, &count));
    })
}

fn copy(site: &Site, target: &str, code: ClientCode, choose: fn(usize) -> Answer) -> Output {
    let source = relay(site.cluster.address(0), code, choose);
    let mut command = site.command(&format!("topic copy s t s {target} --from-iggy {source}"));
    command.env("BIPLANE_FROM_TOKEN", site.token());
    command.output().unwrap()
}

fn site_with_messages() -> Site {
    let site = Site::start(1);
    site.run("topic create s t");
    send(&site, "t", 0, 0..1000, 1);
    site
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_empty_poll_is_repeated_while_the_counts_contradict_it() {
    let site = site_with_messages();
    let patterns: [fn(usize) -> Answer; 4] = [
        |index| [Answer::Empty, Answer::True][index.min(1)],
        |index| [Answer::Unavailable, Answer::True][index.min(1)],
        |index| [Answer::True, Answer::Empty][index % 2],
        |index| [Answer::True, Answer::Unavailable, Answer::Empty][index % 3],
    ];
    for (index, choose) in patterns.into_iter().enumerate() {
        printed(copy(
            &site,
            &format!("u{index}"),
            ClientCode::PollMessages,
            choose,
        ));
        assert_copied((&site, "s/t"), (&site, &format!("s/u{index}")));
    }
    let fails_for_good = |index: usize| [Answer::True, Answer::Empty][usize::from(index > 3)];
    let output = copy(&site, "v", ClientCode::PollMessages, fails_for_good);
    assert_fails(output, 1, "does not return its messages");
    printed(copy(&site, "v", ClientCode::PollMessages, |_| Answer::True));
    assert_copied((&site, "s/t"), (&site, "s/v"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_absent_offset_is_read_again() {
    let site = site_with_messages();
    site.run("consume s t --group g --count 7");
    let choose = |index: usize| [Answer::Empty, Answer::Empty, Answer::True][index % 3];
    printed(copy(&site, "u", ClientCode::GetConsumerOffset, choose));
    assert_eq!(position(&site, "s/u", "g", 0), 7);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn large_messages_after_small_ones_are_polled_in_smaller_numbers() {
    let site = Site::start(1);
    site.run("topic create s t");
    send(&site, "t", 0, 0..50_000, 1);
    site.produce("s t", format!("{}\n", "x".repeat(100_000)).repeat(200));
    printed(copy(&site, "u", ClientCode::PollMessages, |_| Answer::True));
    assert_copied((&site, "s/t"), (&site, "s/u"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn gaps_and_deleted_messages_are_not_taken_for_failed_reads() {
    let mut site = site_with(&format!("{REPLICATED}{QUICK_RETENTION}"));
    site.run("topic create s t");
    send(&site, "t", 0, 0..10, 1);
    expire(&site, "t", "");
    for first in [10, 20] {
        send(&site, "t", 0, first..first + 10, 1);
        skip_offsets(&mut site);
    }
    for first in [30, 40] {
        send(&site, "t", 0, first..first + 10, 1);
        printed(copy(&site, "u", ClientCode::PollMessages, |_| Answer::True));
        assert_copied((&site, "s/t"), (&site, "s/u"));
    }
}
