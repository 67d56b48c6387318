//! Tests when a write gets its reply and with which status, above all while the disk is slow or
//! full and when the group closes.
//!
//! Without peers no other copy of a message exists, so the reply to a send waits for the flush.

use super::*;
use crate::config::cipher::Cipher;
use crate::log::testing::{apply_next, batch_request, partition};
use crate::node::disk::write_backlog::DiskPace;

/// Returns admission inputs that let any write pass, or refuse all if `accepts` is false.
fn inputs(accepts: bool) -> AdmissionInputs {
    AdmissionInputs {
        refusal: (!accepts).then_some(status::NOT_ACCEPTED),
        // There is no prepare log whose size could limit writes.
        space: None,
        // A store of a consumer offset would become an op.
        decision: WriteDecision::Write,
        // The host knows neither when the request was created, nor that it is a first attempt.
        created_after: None,
        was_never_admitted: false,
    }
}

#[test]
fn without_peers_an_answer_waits_for_the_flush() {
    let ((mut part, mut cx), mut clients) = (partition(1), Clients::default());
    clients.submit((5, batch_request(1)), inputs(true), &mut part, &mut cx);
    let (header, applied) = apply_next(&mut part, &mut cx);
    clients.on_applied(&header, &applied, &part, &mut cx);
    clients.pending_replies.on_flushed(0, &mut cx);
    assert!(clients.pending_replies.awaits_flush() && cx.out.is_empty());
    clients.pending_replies.on_flushed(1, &mut cx);
    assert!(matches!(cx.out[..], [Output::Reply { token: 5, .. }]));
}

#[test]
fn a_reply_and_the_reply_to_its_retry_wait_for_a_slow_disk() {
    for (is_cut_off, expected) in [(false, 0), (true, status::NOT_COMMITTED)] {
        let (mut part, mut cx) = partition(1);
        let mut clients = Clients::default();
        clients.submit((5, batch_request(1)), inputs(true), &mut part, &mut cx);
        let (header, applied) = apply_next(&mut part, &mut cx);
        // The write backlog is over its limit.
        cx.disk.pace = DiskPace::Behind;
        clients.on_applied(&header, &applied, &part, &mut cx);
        clients.pending_replies.on_flushed(1, &mut cx);
        clients.submit((6, batch_request(1)), inputs(true), &mut part, &mut cx);
        clients.release_withheld_replies(&part, &mut cx);
        assert!(cx.out.is_empty());
        if is_cut_off {
            cx.is_cut_off = true
        } else {
            cx.disk.pace = DiskPace::KeepsUp
        }
        clients.release_withheld_replies(&part, &mut cx);
        let answers = cx.out.iter().map(|output| match output {
            Output::Reply { token, status, .. } => Some((*token, *status)),
            _ => None,
        });
        assert_eq!(
            Vec::from_iter(answers),
            [Some((5, expected)), Some((6, expected))]
        );
    }
}

#[test]
fn the_retry_of_a_send_that_found_the_disk_full_waits_for_its_flush() {
    let (mut part, mut cx) = partition(1);
    let mut clients = Clients::default();
    clients.submit((5, batch_request(1)), inputs(true), &mut part, &mut cx);
    let (header, applied) = apply_next(&mut part, &mut cx);
    clients.on_applied(&header, &applied, &part, &mut cx);
    clients.on_flush_without_space(&part, &mut cx);
    clients.submit((6, batch_request(1)), inputs(true), &mut part, &mut cx);
    assert!(matches!(
        cx.out[..],
        [Output::Reply {
            token: 5,
            status: status::NOT_COMMITTED,
            ..
        }]
    ));
    clients.pending_replies.on_flushed(1, &mut cx);
    assert!(matches!(
        cx.out[..],
        [
            _,
            Output::Reply {
                token: 6,
                status: 0,
                ..
            }
        ]
    ));
}

#[test]
fn a_close_confirms_nothing_that_is_not_written() {
    let ((mut part, mut cx), mut clients) = (partition(1), Clients::default());
    clients.submit((5, batch_request(1)), inputs(true), &mut part, &mut cx);
    let (header, applied) = apply_next(&mut part, &mut cx);
    clients.on_applied(&header, &applied, &part, &mut cx);
    clients.close(Vec::new(), &part, &mut cx);
    let unknown = status::NOT_COMMITTED;
    assert!(matches!(cx.out[..], [Output::Reply { status, .. }] if status == unknown));
}

/// A cipher that fails every operation.
struct Broken {
    /// Whether the node's key is known to be the right one.
    is_trusted: bool,
}

impl Cipher for Broken {
    fn encrypt(&self, _: &mut [u8]) -> Option<([u8; 12], [u8; 16])> {
        None
    }

    fn decrypt(&self, _: &[u8; 12], _: &mut [u8], _: &[u8; 16]) -> bool {
        false
    }

    fn is_trusted(&self) -> bool {
        self.is_trusted
    }
}

#[test]
fn nothing_is_prepared_with_an_untrusted_key_or_a_failing_cipher() {
    for (is_trusted, code) in [
        (false, status::NOT_ACCEPTED),
        (true, status::CANNOT_ENCRYPT),
    ] {
        let ((mut part, mut cx), mut clients) = (partition(3), Clients::default());
        let broken = std::sync::Arc::new(Broken { is_trusted });
        cx.options.cipher = Some(cipher::SharedCipher::new(broken));
        clients.submit((5, batch_request(1)), inputs(true), &mut part, &mut cx);
        assert!(matches!(cx.out[..], [Output::Reply { status, .. }] if status == code));
        assert_eq!(part.replica.op_head(), Op::ZERO);
    }
}

#[test]
fn a_close_distinguishes_rejected_requests_from_undecided_ones() {
    let ((mut part, mut cx), mut clients) = (partition(3), Clients::default());
    let submitted = [false, true]
        .map(|accepts| clients.submit((5, batch_request(1)), inputs(accepts), &mut part, &mut cx));
    assert!(matches!(
        submitted[..],
        [Submitted::Answered, Submitted::Proposed]
    ));
    clients.close(Vec::new(), &part, &mut cx);
    let has =
        |at: usize, code| matches!(cx.out[at], Output::Reply { status, .. } if status == code);
    assert!(has(0, status::NOT_ACCEPTED) && has(1, status::NOT_COMMITTED));
}
