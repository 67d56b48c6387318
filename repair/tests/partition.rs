//! Tests of a partition whose peer no longer has the start of the range, which as a rule leads to a
//! state transfer.

use biplane_repair::TransferState;
use biplane_wire::{Command, Op, RequestPreparesHeader};

use crate::support::{Backup, SERVER, Server, partition_group};

const RETRY: u32 = 10;

/// A partition that has applied nothing.
fn restarted(commit_max: u64) -> (Backup, RequestPreparesHeader) {
    let mut backup = Backup::new(partition_group(), 0, commit_max, 5);
    backup.tick();
    let (peer, request) = backup.sent_one();
    assert_eq!(peer, SERVER);
    (backup, request)
}

fn server(retained_from: u64, head: u64) -> Server {
    Server::new(partition_group(), retained_from, head, head)
}

/// Serves until nothing is asked any more; returns how many requests that took.
fn serve_all(backup: &mut Backup, server: &Server, first: &RequestPreparesHeader) -> usize {
    let mut requests = vec![*first];
    let mut served = 0;
    while let Some(request) = requests.pop() {
        served += 1;
        assert!(served < 1_000, "repair does not come to an end");
        backup.receive_all(&server.answer(&request));
        requests.extend(backup.sent().into_iter().map(|(_, request)| request));
    }
    served
}

#[test]
fn evicted_start_leads_to_a_transfer_at_once_and_no_op_is_skipped() {
    for (retained_from, head) in [(2, 198), (151, 198), (1_000, 6_000)] {
        let (mut backup, request) = restarted(head);
        let served = serve_all(&mut backup, &server(retained_from, head), &request);
        assert_eq!((served, backup.view.commit_min), (1, Op(0)));
        assert_eq!(backup.transfers, [SERVER]);
    }
}

#[test]
fn wiped_partition_far_behind_heals_by_repair_while_the_ring_reaches_back() {
    let (mut backup, request) = restarted(6_008);
    let served = serve_all(&mut backup, &server(1, 6_008), &request);
    assert_eq!(backup.view.commit_min, Op(6_008));
    assert_eq!(
        served,
        6_008_usize.div_ceil(128),
        "chunk by chunk, none twice"
    );
}

#[test]
fn refused_transfer_is_not_chased_by_repair() {
    let (mut backup, request) = restarted(198);
    backup.receive_all(&server(151, 198).answer(&request));
    backup.ticks(RETRY - 1);
    assert!(backup.sent().is_empty());
}

#[test]
fn closing_frame_without_the_notice_asks_again() {
    let (mut backup, request) = restarted(198);
    backup.receive_all(&server(151, 198).answer(&request)[1..]);
    assert!(backup.transfers.is_empty());
    let (_, again) = backup.sent_one();
    assert_eq!(again.from_op(), Op(1));
    backup.receive_all(&server(151, 198).answer(&again));
    assert_eq!(backup.transfers, [SERVER]);
}

#[test]
fn scheduled_transfer_is_not_armed_twice() {
    let (mut backup, request) = restarted(198);
    backup.view.transfer = TransferState::Scheduled;
    backup.receive_all(&server(151, 198).answer(&request));
    assert!(backup.transfers.is_empty());
    assert!(!backup.requester.has_session());
    backup.ticks(RETRY - 1);
    assert!(
        backup.sent().is_empty(),
        "and repair does not spin meanwhile"
    );
}

#[test]
fn deferred_purge_defers_the_transfer() {
    let (mut backup, request) = restarted(198);
    backup.view.purge_deferred = true;
    backup.receive_all(&server(151, 198).answer(&request));
    assert!(backup.transfers.is_empty());
    backup.view.purge_deferred = false;
    backup.ticks(RETRY);
    let (_, again) = backup.sent_one();
    backup.receive_all(&server(151, 198).answer(&again));
    assert_eq!(backup.transfers, [SERVER]);
}

#[test]
fn a_partition_ignores_range_evicted_up_to_its_next_op() {
    for (retained_from, is_ignored) in [(100, true), (151, true), (152, false)] {
        // The request starts at op 1, and ops up to 150 are applied before the answer arrives.
        let (mut backup, request) = restarted(198);
        backup.view.commit_min = Op(150);
        let answer = server(retained_from, 198).answer(&request);
        assert_eq!(answer[0].command(), Command::RangeEvicted);
        backup.receive(&answer[0]);

        if is_ignored {
            assert!(backup.requester.has_session());
            assert!(backup.transfers.is_empty());
            assert!(backup.out.is_empty(), "no other peer is asked");
        } else {
            assert_eq!(backup.transfers, [SERVER]);
        }
    }
}
