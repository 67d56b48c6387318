//! What lies between a connection and the planes: the handshake, and bytes that arrive in pieces.
//!
//! The network decides whether and when a connection comes up and a frame arrives. Here the
//! handshake and the deframer that ship do their part of it, in no virtual time. Cuts and nonces
//! follow from the trace so far, so a plan has nothing to record of them.

use std::collections::BTreeMap;

use biplane_handshake::{Acceptor, Action, Channel, Dialer, Identity, Keys, Then, cluster_id};
use biplane_wire::{Deframer, FRAME_SIZE_MAX_DEFAULT, Message, ReplicaId, xxh3};

use super::World;
use crate::oracle::Violation;

/// One frame in so many arrives in pieces. The others share their bytes with the sender, which is
/// what keeps runs quick.
const SPLIT_ONE_IN: u64 = 16;
/// Frames of the longest handshake: hello, challenge, finish.
const HANDSHAKE_FRAMES: usize = 3;
const SECRET: &str = "the secret that all simulated nodes share";

/// The reading ends of all connections, by sender and receiver.
#[derive(Default)]
pub(super) struct Transport {
    readers: BTreeMap<(u8, u8), Deframer>,
}

impl Transport {
    /// Reads one frame in pieces that `trace` decides. It must come out with its last byte, and
    /// unaltered.
    fn carry(&mut self, link: (u8, u8), bytes: &[u8], trace: u64) -> Result<Message, String> {
        let new = || Deframer::new(FRAME_SIZE_MAX_DEFAULT);
        let reader = self.readers.entry(link).or_insert_with(new);
        let mut rest = bytes;
        while !rest.is_empty() {
            let left = rest.len() as u64;
            let last = xxh3(&(trace ^ left).to_le_bytes()) % left;
            let taken = reader.push(&rest[..=last as usize]);
            rest = &rest[taken..];
            match reader.next().map_err(|reason| reason.to_string())? {
                Some(message) if rest.is_empty() && message.to_vec() == bytes => {
                    return Ok(message);
                }
                Some(message) => return Err(format!("{message:?} is not what was sent")),
                None if taken == 0 => break,
                None => {}
            }
        }
        Err(format!("a frame of {} bytes did not come out", bytes.len()))
    }

    /// Plays a handshake on a new connection. Both ends must know each other after it.
    fn connect(
        &mut self,
        [(low, low_keys), (high, high_keys)]: [(Identity, Option<Keys>); 2],
        trace: u64,
    ) -> Result<(), String> {
        let (a, b) = (low.replica.0, high.replica.0);
        self.readers.remove(&(a, b));
        self.readers.remove(&(b, a));
        let nonce = |node: u8| std::array::from_fn(|at| trace.to_le_bytes()[at % 8] ^ node);
        let dialer = Dialer::new(low, high.replica, low_keys, Channel::Plaintext, nonce(a));
        let acceptor = Acceptor::new(high, high_keys, Channel::Plaintext, nonce(b));
        let mut speaker = (a, dialer.map_err(|error| error.to_string())?.start());
        let mut listener = (b, acceptor.map_err(|error| error.to_string())?.start());
        for _ in 0..HANDSHAKE_FRAMES {
            let Some(frame) = speaker.1.send.take() else {
                break;
            };
            let message = self.carry((speaker.0, listener.0), &frame, trace)?;
            if let Then::Read(machine) = listener.1.then {
                listener.1 = machine.step(message.header_bytes());
            }
            std::mem::swap(&mut speaker, &mut listener);
        }
        knows(&speaker.1, listener.0).and(knows(&listener.1, speaker.0))
    }
}

fn knows(end: &Action, peer: u8) -> Result<(), String> {
    match &end.then {
        Then::Established(link) if link.peer() == ReplicaId(peer) => Ok(()),
        other => Err(format!("the handshake with n{peer} ends in {other:?}")),
    }
}

fn end(node: u8, replica_count: u8, secret: Option<&str>) -> (Identity, Option<Keys>) {
    let identity = Identity {
        cluster: cluster_id("simulated"),
        replica: ReplicaId(node),
        replica_count,
    };
    let keys = |secret| Keys::from_secrets(secret, None).expect("a secret that is long enough");
    (identity, secret.map(keys))
}

impl World {
    /// A connection came up. The nodes of every second seed share a secret.
    pub(super) fn shake_hands(&mut self, a: u8, b: u8) {
        let secret = self.options.seed.is_multiple_of(2).then_some(SECRET);
        let ends = [a.min(b), a.max(b)].map(|node| end(node, self.options.replicas, secret));
        self.counters.add("handshakes", 1);
        if let Err(text) = self.transport.connect(ends, self.trace) {
            self.blame_transport((a, b), &text);
        }
    }

    /// A frame as its receiver has read it.
    pub(super) fn received(&mut self, link: (u8, u8), message: Message) -> Message {
        if self.options.network.datagram || !self.trace.is_multiple_of(SPLIT_ONE_IN) {
            return message;
        }
        self.counters.add("frames read in pieces", 1);
        let read = self.transport.carry(link, &message.to_vec(), self.trace);
        read.unwrap_or_else(|text| {
            self.blame_transport(link, &text);
            message
        })
    }

    pub(super) fn blame_transport(&mut self, (from, to): (u8, u8), text: &str) {
        self.judge(Err(Violation {
            oracle: "B1 transport",
            group: None,
            text: format!("n{from} to n{to}: {text}"),
        }));
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, StateChunkHeader};

    use super::*;

    fn frame(len: usize) -> Vec<u8> {
        Message::sealed(StateChunkHeader::new(Command::StateChunk), &vec![7; len]).to_vec()
    }

    #[test]
    fn frames_of_all_sizes_come_out_of_their_pieces() {
        let mut transport = Transport::default();
        for (trace, len) in (0..).zip([0, 1, 300, 16_128, 16_129, 100_000].repeat(20)) {
            let read = transport.carry((0, 1), &frame(len), trace);
            assert_eq!(read.map(|message| message.body().len()), Ok(len));
        }
    }

    #[test]
    fn bytes_that_are_not_one_frame_are_objected_to() {
        let whole = frame(10);
        for bytes in [&whole[..260], &whole.repeat(2), &[0xff; 256]] {
            let read = Transport::default().carry((0, 1), bytes, 1);
            assert!(read.is_err(), "{} bytes", bytes.len());
        }
    }

    #[test]
    fn ends_connect_when_they_agree_on_the_secret() {
        let connects = |low, high| {
            let ends = [end(0, 3, low), end(2, 3, high)];
            Transport::default().connect(ends, 1).is_ok()
        };
        assert!(connects(None, None));
        assert!(connects(Some(SECRET), Some(SECRET)));
        assert!(!connects(None, Some(SECRET)));
        assert!(!connects(
            Some("another secret, and long enough as well"),
            Some(SECRET)
        ));
    }
}
