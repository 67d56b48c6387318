//! Each rule of `support::checker` rejects a forged history, and accepts the nearest legal one.

use std::fmt::Debug;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::support::checker::{Checker, Duplicates, Jumps, Required};
use crate::support::outages::{JUMP, Outages};

fn without_jumps(duplicates: Duplicates) -> Checker {
    Checker::new(duplicates, Jumps::After(Outages::default()))
}

fn after_an_outage() -> Checker {
    let outages = Outages::default();
    outages.note_forgetting();
    outages.note_down(0..2, 3);
    Checker::new(Duplicates::Permitted, Jumps::After(outages))
}

/// Sends a batch to partition 0, which acknowledges it.
fn send(checker: &mut Checker, numbers: Range<u64>, offset: Option<u64>) -> Result<(), String> {
    checker.on_send(Some(0), numbers.clone());
    checker.on_acknowledged(numbers, offset.map(|offset| (0, offset)))
}

fn check_all(checker: &Checker, numbers: &[u64]) -> Result<usize, String> {
    let stored = (0..).zip(numbers.iter().copied()).collect();
    checker.check_stored(0, &stored, Required::All)
}

#[track_caller]
fn assert_rejected<T: Debug>(result: Result<T, String>, reason: &str) {
    let error = result.expect_err(reason);
    assert!(error.contains(reason), "{error}");
}

#[test]
fn a_partition_holds_only_what_was_sent_to_it() {
    let mut checker = without_jumps(Duplicates::Permitted);
    checker.on_send(Some(1), 1..2);
    checker.on_send(None, 2..3);
    for number in [1, 3] {
        assert_rejected(checker.on_read((0, 0), number), "never sent");
        assert_rejected(check_all(&checker, &[number]), "never sent");
    }
    assert_rejected(checker.on_acknowledged(1..2, Some((0, 0))), "never sent");
    checker.on_read((1, 0), 1).unwrap();
    checker.on_read((0, 0), 2).unwrap();
}

#[test]
fn a_refused_message_is_not_stored() {
    let mut checker = without_jumps(Duplicates::Permitted);
    checker.on_send(Some(0), 1..3);
    checker.on_refused(1).unwrap();
    assert_rejected(checker.on_read((0, 0), 1), "refused");
    checker.on_read((0, 0), 2).unwrap();
    assert_rejected(checker.on_refused(2), "refused");
}

#[test]
fn a_purge_frees_the_offsets_and_no_purged_message_returns() {
    let mut checker = without_jumps(Duplicates::Forbidden);
    send(&mut checker, 1..3, Some(0)).unwrap();
    send(&mut checker, 3..4, None).unwrap();
    checker.on_purge();
    checker.check_acknowledged_were_read().unwrap();
    send(&mut checker, 4..5, Some(0)).unwrap();
    assert_eq!(check_all(&checker, &[4]), Ok(0));
    assert_rejected(checker.on_read((0, 1), 2), "purged");
}

#[test]
fn reads_agree_with_acknowledgements_and_with_each_other() {
    let mut checker = without_jumps(Duplicates::Permitted);
    send(&mut checker, 1..3, Some(0)).unwrap();
    checker.on_send(Some(0), 3..5);
    assert_rejected(checker.on_read((0, 1), 3), "had message 2");
    checker.on_read((0, 2), 3).unwrap();
    checker.on_read((0, 2), 3).unwrap();
    assert_rejected(checker.on_read((0, 2), 4), "had message 3");
    assert_rejected(send(&mut checker, 5..6, Some(2)), "had message 3");
    assert_eq!(checker.acknowledged_end(0), 2);
    assert_eq!(checker.observed_end(0), 3);
}

#[test]
fn a_loss_frees_an_offset_only_if_reuse_is_permitted() {
    let mut checker = without_jumps(Duplicates::Permitted);
    send(&mut checker, 1..2, Some(0)).unwrap();
    send(&mut checker, 2..3, Some(1)).unwrap();
    checker.permit_loss_from(0, 1);
    assert_rejected(send(&mut checker, 3..4, Some(1)), "had message 2");
    checker.permit_offset_reuse();
    send(&mut checker, 3..4, Some(1)).unwrap();
    assert_rejected(checker.on_read((0, 0), 3), "had message 1");
}

#[test]
fn a_jump_moves_no_message_and_excuses_no_loss() {
    let mut checker = after_an_outage();
    send(&mut checker, 1..2, Some(0)).unwrap();
    checker.on_send(Some(0), 2..3);
    assert_rejected(checker.on_read((0, JUMP), 1), "had message 1");
    assert_rejected(checker.on_read((0, JUMP), 2), "had message 1");
    checker.permit_loss_from(0, 0);
    send(&mut checker, 3..4, Some(JUMP)).unwrap();
    // A node that has not yet learned of the loss.
    checker.on_read((0, 0), 1).unwrap();
    assert_eq!(check_all(&checker, &[3]), Ok(1));
}

#[test]
fn a_later_send_gets_a_higher_offset() {
    let mut checker = after_an_outage();
    checker.on_send(Some(0), 1..2);
    send(&mut checker, 2..3, Some(JUMP + 5)).unwrap();
    for offset in [JUMP + 4, 6] {
        let later = send(&mut checker, 3..4, Some(offset));
        assert_rejected(later, "acknowledged after");
    }
    // The first two sends were concurrent.
    checker.on_acknowledged(1..2, Some((0, 4))).unwrap();
    send(&mut checker, 3..4, Some(JUMP + 6)).unwrap();
}

#[test]
fn a_message_is_stored_twice_only_with_permission() {
    for second in [(0, 1), (1, 0)] {
        let store_twice = |duplicates| {
            let mut checker = without_jumps(duplicates);
            checker.on_send(None, 1..2);
            checker.on_acknowledged(1..2, Some((0, 0))).unwrap();
            checker.on_read(second, 1)
        };
        assert_rejected(store_twice(Duplicates::Forbidden), "is stored at");
        store_twice(Duplicates::Permitted).unwrap();
    }
}

#[test]
fn a_jump_needs_the_loss_of_a_majority() {
    let outages = Outages::default();
    let mut checker = Checker::new(Duplicates::Forbidden, Jumps::After(outages.clone()));
    outages.note_forgetting();
    outages.note_down(0..1, 3);
    assert_rejected(send(&mut checker, 1..2, Some(JUMP)), "has jumped");
    assert_rejected(checker.on_read((0, JUMP), 1), "has jumped");
    outages.note_down(1..2, 3);
    send(&mut checker, 1..2, Some(JUMP)).unwrap();

    let mut checker = Checker::new(Duplicates::Forbidden, Jumps::Permitted);
    send(&mut checker, 1..2, Some(JUMP)).unwrap();
}

#[test]
fn a_node_holds_all_that_was_acknowledged_or_read() {
    let mut checker = without_jumps(Duplicates::Permitted);
    send(&mut checker, 1..3, Some(0)).unwrap();
    send(&mut checker, 3..4, Some(3)).unwrap();
    // Message 4 gets no answer, so it may be stored once, twice or not at all.
    checker.on_send(Some(0), 4..5);
    for legal in [&[1, 2, 4, 3][..], &[1, 2, 4, 3, 4], &[1, 2, 2, 3]] {
        assert_eq!(check_all(&checker, legal), Ok(0));
    }
    for forged in [&[1, 2, 4][..], &[1, 4, 2, 3], &[2, 1, 4, 3], &[1, 2, 3, 4]] {
        assert_rejected(check_all(&checker, forged), "held message");
    }
    checker.on_read((0, 4), 4).unwrap();
    assert_rejected(check_all(&checker, &[1, 2, 2, 3]), "held message 4");
}

#[test]
fn an_acknowledged_retry_is_stored_somewhere() {
    let mut checker = without_jumps(Duplicates::Forbidden);
    send(&mut checker, 1..2, None).unwrap();
    assert_rejected(check_all(&checker, &[]), "retry 1 is lost");
    assert_rejected(checker.check_acknowledged_were_read(), "message 1");
    checker.on_read((0, 0), 1).unwrap();
    checker.check_acknowledged_were_read().unwrap();
    assert_eq!(check_all(&checker, &[1]), Ok(0));
}

#[test]
fn a_permitted_loss_covers_no_earlier_position_and_no_later_send() {
    let mut checker = after_an_outage();
    send(&mut checker, 1..2, None).unwrap();
    send(&mut checker, 2..4, Some(1)).unwrap();
    send(&mut checker, 4..5, Some(3)).unwrap();
    send(&mut checker, 5..6, None).unwrap();
    checker.permit_loss_from(0, 2);
    assert_eq!(check_all(&checker, &[1, 2, 3, 4, 5]), Ok(0));
    assert_eq!(check_all(&checker, &[1, 2, 3]), Ok(1));
    assert_rejected(check_all(&checker, &[1, 2]), "held message 3");
    assert_rejected(check_all(&checker, &[2, 2, 3]), "retry 1 is lost");
    send(&mut checker, 6..7, Some(JUMP + 3)).unwrap();
    assert_rejected(check_all(&checker, &[1, 2, 3, 4]), "held message 6");
}

#[test]
fn retention_removes_only_the_oldest_messages() {
    let mut checker = without_jumps(Duplicates::Forbidden);
    let before = Instant::now() - Duration::from_millis(1);
    send(&mut checker, 0..3, Some(0)).unwrap();
    let check = |positions: &[u64], sent_by| {
        let stored = positions.iter().map(|it| (*it, *it)).collect();
        checker.check_stored(0, &stored, Required::RetainedAndSentBy(sent_by))
    };
    assert_eq!(check(&[1, 2], Instant::now()), Ok(0));
    for forged in [&[0, 2][..], &[1], &[]] {
        assert_rejected(check(forged, Instant::now()), "held message");
        assert_eq!(check(forged, before), Ok(0));
    }
}

#[test]
fn each_group_receives_each_acknowledged_message_once() {
    let mut checker = without_jumps(Duplicates::Forbidden);
    let before = Instant::now() - Duration::from_millis(1);
    send(&mut checker, 1..2, Some(0)).unwrap();
    checker.on_send(Some(0), 2..3);
    assert!(checker.on_delivered("a", 1));
    checker.check_delivered("a", Instant::now()).unwrap();
    checker.check_delivered("b", before).unwrap();
    let late = checker.check_delivered("b", Instant::now());
    assert_rejected(late, "b lacks message 1");
    assert!(checker.on_delivered("b", 1));
    checker.check_no_redelivery().unwrap();
    assert!(!checker.on_delivered("a", 1));
    assert_rejected(checker.check_no_redelivery(), "2 times");
}
