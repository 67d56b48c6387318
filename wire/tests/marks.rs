//! The bits of marked nonces, as released builds send and expect them.

use biplane_wire::marks::{Mark, QueryNonce, RangeRequest};
use biplane_wire::{ClusterId, Command, HEADER_SIZE, Message, ReplicaId, Summary};

const RANDOM: u64 = 0x0123_4567_89ab_cdef;

fn header(command: Command, nonce: u128) -> [u8; HEADER_SIZE] {
    let mut bytes = [0; HEADER_SIZE];
    bytes[60] = command as u8;
    bytes[128..144].copy_from_slice(&nonce.to_le_bytes());
    bytes
}

fn assert_named(command: Command, nonce: u128, mark: Mark) {
    let header = header(command, nonce);
    assert_eq!(Mark::of(&header), Some(mark));
    let line = format!("{:?}", Summary::new(&header, &[]));
    assert!(line.contains(&format!(" mark {mark:?}")), "{line}");
}

#[test]
fn frames_between_nodes_keep_their_bytes() {
    for (mark, text) in [
        (Mark::Report, b"!enalpib"),
        (Mark::Barrier, b"#enalpib"),
        (Mark::Padding, b"?enalpib"),
        (Mark::Receipt, b"=enalpib"),
    ] {
        let mut expected = [0; 128];
        expected[..8].copy_from_slice(text);
        expected[16] = 9;
        expected[31] = 0x80;
        let built = mark.header(ClusterId(7), ReplicaId(2), 9);
        assert_eq!(built.frame.cluster(), ClusterId(7));
        assert_eq!(built.frame.replica(), ReplicaId(2));
        assert_eq!(Message::sealed(built, &[]).header_bytes()[128..], expected);
        assert_named(built.frame.command(), built.nonce(), mark);
        assert!(!mark.is_in(built.nonce() | 1 << 127));
    }
}

#[test]
fn queries_keep_their_bytes() {
    for (purpose, bytes) in [
        (Mark::Query, b"\x01\x23\x45\x67\x89\xab\xcd\0biplane?"),
        (Mark::Positions, b"\x01\x23\x45pos?\0biplane?"),
        (Mark::Handover, b"\x01\x23\x45lead\0biplane?"),
        (Mark::Read, b"\x01\x23\x45read\0biplane?"),
    ] {
        let nonce = QueryNonce::new(purpose, RANDOM).encode();
        assert_eq!(&nonce.to_be_bytes(), bytes);
        assert_named(Command::RequestStateTransfer, nonce, purpose);
        assert!(Mark::Query.is_in(nonce) && !Mark::Query.is_in(nonce | 1 << 64));
    }
}

#[test]
fn a_plain_query_gets_no_second_mark_by_chance() {
    for (random, bytes) in [
        (b"abcpos?x", b"abcpos>\0biplane?"),
        (b"abcleadx", b"abcleae\0biplane?"),
        (b"abcreadx", b"abcreae\0biplane?"),
    ] {
        let query = QueryNonce::new(Mark::Query, u64::from_be_bytes(*random));
        assert_eq!(&query.encode().to_be_bytes(), bytes);
    }
}

#[test]
fn an_answer_keeps_its_bytes() {
    let mut answer = QueryNonce::new(Mark::Positions, RANDOM);
    answer.detail = 5;
    answer.flags = 0xe1;
    answer.extent = 1 << 63 | 9;
    assert_eq!(answer.encode(), 0x0123_4500_0000_05e1_8000_0000_0000_0009);
    assert_eq!(QueryNonce::decode(answer.encode()), answer);
}

#[test]
fn transfers_keep_their_bytes() {
    let mut range = RangeRequest::default();
    range.segment = u64::from_be_bytes(*b"anoffset");
    range.lineage = 0x1234;
    assert_eq!(
        &range.encode(u64::MAX).to_be_bytes(),
        b"anoffsetheal\x12\x34\x7f\xff"
    );
    range.insists = true;
    let heal = range.encode(1);
    assert_eq!(&heal.to_be_bytes(), b"anoffsetheal\x12\x34\x80\x01");
    assert_eq!(RangeRequest::decode(heal), Some(range));
    let sums = Mark::Sums.put(u128::from_be_bytes(*b"0123456789abcdef"));
    assert_eq!(&sums.to_be_bytes(), b"01234567sums-v1.");
    assert_eq!(RangeRequest::decode(sums), None);
    for command in [
        Command::RequestStateTransfer,
        Command::StateTransferTarget,
        Command::RequestStateChunk,
        Command::StateChunk,
    ] {
        assert_named(command, heal, Mark::Heal);
        assert_named(command, sums, Mark::Sums);
        assert_eq!(Mark::of(&header(command, RANDOM.into())), None);
    }
}

#[test]
fn the_command_decides_what_a_text_means() {
    let nonce = Mark::Padding.put(0);
    assert_named(Command::StateChunk, nonce, Mark::Padding);
    assert_named(Command::RequestStateTransfer, nonce, Mark::Query);
    assert_named(Command::RequestPrepares, nonce, Mark::Query);
    assert_eq!(Mark::of(&header(Command::RequestStateChunk, nonce)), None);
    assert_eq!(Mark::of(&header(Command::Prepare, nonce)), None);
}
