//! A client like the official one for Java: it has many requests in flight on one connection, and
//! repeats a refused frame 50 ms later while newer ones go on.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use biplane_wire::{
    ClientCode, ClientId, Command, Message, Operation, ReplyHeader, RequestHeader, RequestNumber,
    ResultSection,
};

use crate::support::deployment::LIMIT;
use crate::support::raw_client::{RawClient, send_body};

const REPEAT_PAUSE: Duration = Duration::from_millis(50);
pub(super) const NOT_COMMITTED: u32 = 57;
pub(super) const NOT_ACCEPTED: u32 = 58;

pub(super) struct Pipeline {
    socket: TcpStream,
    reader: RawClient,
    header: RequestHeader,
    /// The id of a message is its request number above this.
    base_id: u128,
    /// The frames without a final answer.
    open: BTreeMap<u64, Vec<u8>>,
    repeats: VecDeque<(Instant, u64)>,
    pub(super) refusals: usize,
}

impl Pipeline {
    pub(super) fn new(login: RawClient, base_id: u128) -> Self {
        let mut header = RequestHeader::new(Command::Request);
        header.set_client(ClientId(login.request_id().0));
        header.set_session(login.session());
        let (socket, _) = login.into_poll("s", "t", 0);
        Self {
            reader: RawClient::over(socket.try_clone().unwrap()),
            socket,
            header,
            base_id,
            open: BTreeMap::new(),
            repeats: VecDeque::new(),
            refusals: 0,
        }
    }

    pub(super) fn post(&mut self, number: u64, operation: Operation, body: &[u8]) {
        let frame = self.frame(number, operation, body);
        self.socket.write_all(&frame).unwrap();
    }

    fn frame(&mut self, number: u64, operation: Operation, body: &[u8]) -> Vec<u8> {
        let mut header = self.header;
        header.set_request(RequestNumber(number));
        header.set_operation(operation);
        if operation == Operation::NonReplicated {
            header.set_code(ClientCode::Ping.as_u32());
        }
        let frame = Message::from_parts(header, body).to_vec();
        self.open.insert(number, frame.clone());
        frame
    }

    /// Sends one message to partition 0 of `s/t` under each number, all in one write.
    pub(super) fn send(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let mut bytes = Vec::new();
        for number in numbers {
            let body = send_body("s", "t", 0, self.base_id + u128::from(number), b"payload");
            bytes.extend(self.frame(number, Operation::SendMessages, &body));
        }
        self.socket.write_all(&bytes).unwrap();
    }

    /// Shows that the node has read all requests, and has answered none of those in flight.
    #[track_caller]
    pub(super) fn assert_only_a_ping_is_answered(&mut self) {
        let number = 1 << 40;
        self.post(number, Operation::NonReplicated, &[]);
        assert_eq!(self.answer(), (number, 0));
    }

    /// The number and the code of the next answer. The request is not repeated.
    pub(super) fn answer(&mut self) -> (u64, u32) {
        let (number, code) = self.read();
        self.open.remove(&number);
        (number, code)
    }

    fn read(&mut self) -> (u64, u32) {
        self.reader.set_patience(LIMIT);
        let reply = self.reader.answer().unwrap();
        let header = reply.header::<ReplyHeader>();
        let is_framed = header.operation().is_result_framed(reply.body().len());
        let code = match ResultSection::decode(reply.body()) {
            Ok(ResultSection::Rejection(code)) if is_framed => code,
            _ => header.status(),
        };
        (header.request().0, code)
    }

    /// Reads and repeats until all but so many requests have succeeded.
    pub(super) fn complete_all_but(&mut self, left: usize) {
        let began = Instant::now();
        while self.open.len() > left {
            assert!(
                began.elapsed() < LIMIT,
                "no success for {:?}",
                self.open.keys()
            );
            if let Some(&(due, number)) = self.repeats.front()
                && !self.is_readable_before(due)
            {
                self.repeats.pop_front();
                self.socket.write_all(&self.open[&number]).unwrap();
                continue;
            }
            match self.read() {
                (number, 0) => _ = self.open.remove(&number),
                (number, NOT_COMMITTED | NOT_ACCEPTED) => {
                    self.refusals += 1;
                    self.repeats
                        .push_back((Instant::now() + REPEAT_PAUSE, number));
                }
                (number, code) => panic!("request {number} failed with {code}"),
            }
        }
    }

    fn is_readable_before(&self, end: Instant) -> bool {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return false;
        }
        self.reader.set_patience(left);
        self.socket.peek(&mut [0]).is_ok()
    }
}
