//! Payloads through a real socket, against frames that the library writes.

use std::io::{Read as _, Write as _};

use async_tungstenite::tungstenite::protocol::frame::Frame;

use super::*;
use crate::driver::net::stream;
use crate::driver::os::runtime::{self, TcpListener};

const BINARY: OpCode = OpCode::Data(Data::Binary);
const MORE: OpCode = OpCode::Data(Data::Continue);

fn request(size: u32, length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
    bytes[SIZE_AT].copy_from_slice(&size.to_le_bytes());
    bytes
}

fn masked(opcode: OpCode, is_final: bool, payload: &[u8]) -> Vec<u8> {
    let header = FrameHeader {
        is_final,
        opcode,
        mask: Some([1, 22, 133, 244]),
        ..FrameHeader::default()
    };
    let mut bytes = Vec::new();
    Frame::from_payload(header, payload.to_vec().into())
        .format(&mut bytes)
        .unwrap();
    bytes
}

/// What is read of `frames` in pieces of `piece` bytes, and what the node answers.
fn receive(frames: &[Vec<u8>], piece: usize) -> (Vec<u8>, Vec<u8>) {
    let listener = TcpListener::new(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
    let mut far = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (reader, writer) = stream::plain(runtime::block_on(listener.accept()).unwrap().0);
    let limits = Limits {
        read_buffer: CONTROL_SIZE_MAX,
        write_buffer: 0,
        backlog: 0,
        message: 6_000,
        frame: 5_000,
        accepts_unmasked: false,
    };
    let (mut incoming, outgoing) = limits.halves(reader, writer);
    far.write_all(&frames.concat()).unwrap();
    far.shutdown(std::net::Shutdown::Write).unwrap();
    let (mut read, mut out) = (Vec::new(), vec![0; piece]);
    while let Some(count) = runtime::block_on(incoming.read(&mut out, &Counts::default())) {
        read.extend_from_slice(&out[..count]);
        // As the reader of requests does once it has a header.
        let size = read
            .get(SIZE_AT)
            .map(|size| u32::from_le_bytes(size.try_into().unwrap()));
        if size.is_some_and(|size| size as usize > incoming.size_max()) {
            read.clear();
            break;
        }
    }
    drop((incoming, outgoing));
    let mut answers = Vec::new();
    let _ = far.read_to_end(&mut answers);
    (read, answers)
}

#[test]
fn fragments_pings_and_pieces_of_any_size_give_the_same_bytes() {
    let (small, large) = (request(256, 256), request(5_003, 5_003));
    let frames = [
        masked(BINARY, true, &small),
        masked(BINARY, false, &large[..49]),
        masked(OpCode::Control(Control::Ping), true, b"abc"),
        masked(MORE, false, &large[49..]),
        masked(MORE, true, &[]),
        masked(BINARY, true, &small),
    ];
    for piece in [1, 3, 50, 127, 9_000] {
        let (read, answers) = receive(&frames, piece);
        assert!(read == [&small[..], &large, &small].concat(), "{piece}");
        assert_eq!(answers, b"\x8a\x03abc");
    }
}

#[test]
fn a_message_that_is_not_one_whole_frame_never_completes_one() {
    let whole = request(300, 300);
    let unmasked = [head(BINARY, true, 300), whole.clone()].concat();
    let large = request(6_001, 6_001);
    let cases = [
        vec![
            masked(BINARY, true, &whole[..299]),
            masked(BINARY, true, &whole),
        ],
        vec![masked(BINARY, true, &request(300, 301))],
        vec![masked(BINARY, false, &whole), masked(MORE, true, &[0])],
        vec![masked(BINARY, true, &request(255, 255))],
        vec![masked(BINARY, true, &[]), masked(BINARY, true, &whole)],
        vec![masked(MORE, true, &whole)],
        vec![masked(OpCode::Data(Data::Text), true, &whole)],
        vec![masked(BINARY, true, &request(5_001, 5_001))],
        vec![
            masked(BINARY, false, &large[..299]),
            masked(MORE, true, &large[299..]),
        ],
        vec![unmasked],
    ];
    for (case, frames) in cases.iter().enumerate() {
        for piece in [1, 300, 9_000] {
            assert!(receive(frames, piece).0.len() < 300, "case {case}, {piece}");
        }
    }
}

#[test]
fn large_replies_are_cut_at_the_limit() {
    let cut = |parts: &[&[u8]], limit| {
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let mut out = Vec::new();
        fragments(&slices, limit, &mut out);
        let bytes = |it: &Fragment<'_>| [it.head.clone(), it.payload.concat()].concat();
        out.iter().map(bytes).collect::<Vec<_>>().concat()
    };
    assert_eq!(cut(&[b"ab", b"c"], 3), b"\x82\x03abc");
    assert_eq!(cut(&[b"ab", b"cd"], 3), b"\x02\x03abc\x80\x01d");
    assert_eq!(cut(&[b"a", b"bcdef"], 2), b"\x02\x02ab\x00\x02cd\x80\x02ef");
}
