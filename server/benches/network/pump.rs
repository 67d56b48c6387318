//! Carries one direction of a connection over its link, on one thread that sleeps in between.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::link::{Direction, PACKET_BYTES};

/// Bytes travel in pieces that take the link at most this long.
const PIECE_TIME: Duration = Duration::from_millis(1);
const PIECE_BYTES_MAX: usize = 256 << 10;
/// The buffer in front of the link. It also keeps the link busy while this thread waits for a core.
const QUEUE: Duration = Duration::from_millis(6);
/// Each delivery tops the buffer up, so that it needs a wake-up of its own only at this level.
const QUEUE_LOW: Duration = Duration::from_millis(4);
/// The longest sleep, after which a thread notices that the relay is closed.
pub(crate) const SLEEP_MAX: Duration = Duration::from_millis(200);

struct Piece {
    arrival: Instant,
    bytes: Vec<u8>,
    written: usize,
}

#[derive(PartialEq, Eq)]
enum Source {
    /// It has nothing to read.
    Empty,
    /// It is not read, since the buffer in front of the link is full.
    AwaitsLink,
    /// It is not read, since the link is full of bytes that are stalled or that nobody takes.
    AwaitsDelivery,
    Ended,
}

#[derive(PartialEq, Eq)]
enum Sink {
    Ready,
    Full,
}

struct Pump<'a> {
    source: &'a TcpStream,
    sink: &'a TcpStream,
    direction: &'a Direction,
    pieces: VecDeque<Piece>,
    bytes_held: usize,
    /// The departure time of this connection's last piece. Using the link's would let one
    /// connection starve others.
    departure: Instant,
    buffer: Vec<u8>,
}

/// Runs until the connection ends or `closed` is set. Both sockets must be non-blocking.
pub(crate) fn run(
    source: &TcpStream,
    sink: &TcpStream,
    direction: &Direction,
    closed: &AtomicBool,
) {
    let mut pump = Pump {
        source,
        sink,
        direction,
        pieces: VecDeque::new(),
        bytes_held: 0,
        departure: Instant::now(),
        buffer: vec![0; PIECE_BYTES_MAX],
    };
    if pump.carry(closed).is_err() {
        let _ = source.shutdown(Shutdown::Both);
    }
    let _ = sink.shutdown(Shutdown::Write);
}

impl Pump<'_> {
    fn carry(&mut self, closed: &AtomicBool) -> io::Result<()> {
        let mut source = Source::Empty;
        while !closed.load(Ordering::Relaxed) {
            let sink = self.deliver()?;
            if source != Source::Ended {
                source = self.admit();
            }
            if source == Source::Ended && self.pieces.is_empty() {
                break;
            }
            self.sleep(&source, &sink)?;
        }
        Ok(())
    }

    /// Writes what has arrived. The order is kept, so a stalled piece holds up those behind it.
    fn deliver(&mut self) -> io::Result<Sink> {
        let now = Instant::now();
        while let Some(piece) = self.pieces.front_mut().filter(|piece| piece.arrival <= now) {
            let count = match self.sink.write(&piece.bytes[piece.written..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Sink::Full),
                written => written?,
            };
            self.direction.note_delivered(count);
            self.bytes_held -= count;
            piece.written += count;
            if piece.written == piece.bytes.len() {
                self.pieces.pop_front();
            }
        }
        Ok(Sink::Ready)
    }

    /// Reads as much as the link has capacity for.
    fn admit(&mut self) -> Source {
        let shape = self.direction.shape();
        let piece_bytes = shape.bytes_in(PIECE_TIME);
        let piece_bytes = piece_bytes.clamp(PACKET_BYTES, PIECE_BYTES_MAX);
        let bytes_held_max = shape.bytes_in(shape.round_trip / 2 + QUEUE) + piece_bytes;
        let horizon = Instant::now() + QUEUE;
        loop {
            if self.departure > horizon {
                return Source::AwaitsLink;
            }
            if self.bytes_held >= bytes_held_max {
                return Source::AwaitsDelivery;
            }
            let count = match self.source.read(&mut self.buffer[..piece_bytes]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Source::Empty,
                Ok(0) | Err(_) => return Source::Ended,
                Ok(count) => count,
            };
            let passage = self.direction.enter(count);
            self.departure = passage.departure;
            self.bytes_held += count;
            self.pieces.push_back(Piece {
                arrival: passage.arrival,
                bytes: self.buffer[..count].to_vec(),
                written: 0,
            });
        }
    }

    fn sleep(&self, source: &Source, sink: &Sink) -> io::Result<()> {
        let mut wake = Instant::now() + SLEEP_MAX;
        let mut sockets = Vec::with_capacity(2);
        match source {
            Source::Empty => sockets.push(PollFd::new(self.source, PollFlags::IN)),
            Source::AwaitsLink => wake = wake.min(self.departure - QUEUE_LOW),
            Source::AwaitsDelivery | Source::Ended => {}
        }
        if *sink == Sink::Full {
            sockets.push(PollFd::new(self.sink, PollFlags::OUT));
        } else if let Some(piece) = self.pieces.front() {
            wake = wake.min(piece.arrival);
        }
        let timeout = wake.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(timeout).expect("a short time");
        match poll(&mut sockets, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
