//! Each rule of O35 objects to a history that breaks it, and accepts the nearest one that does not.

use biplane_wire::ErrorCode;

use super::*;
use crate::sdks::Identity;

const SEND: Task = Task::Send(GroupId(1));
const VIEW: View = View(3);
const NOW: Nanos = 60 * SECOND;
const HEALTHY: Option<Nanos> = Some(0);

fn request(number: u64, task: Task) -> Request {
    let connection = 7;
    let session = 1;
    Request {
        id: RequestId { connection, number },
        identity: Identity {
            connection,
            session,
        },
        task,
    }
}

fn answer(status: u32, healthy_since: Option<Nanos>) -> Answer<'static> {
    Answer {
        status,
        payload: &[0; 4],
        now: NOW,
        healthy_since,
        has_stream: false,
    }
}

/// The first rule that these answers to a request and its repeats break.
fn broken(request: Request, answers: &[Answer<'_>]) -> Option<&'static str> {
    let mut oracle = RequestOrder::default();
    answers.iter().find_map(|answer| {
        oracle.arrived(request, Some(VIEW), NOW);
        Some(oracle.answered(request.id, answer).err()?.oracle)
    })
}

#[test]
fn a_refusal_needs_a_fault_or_a_long_wait() {
    let send = request(1, SEND);
    assert_eq!(broken(send, &[answer(NOT_ACCEPTED, HEALTHY)]), Some(LOAD));
    assert_eq!(broken(send, &[answer(NOT_ACCEPTED, None)]), None);
    let late = |status| Answer {
        now: NOW + WAIT_MAX,
        ..answer(status, HEALTHY)
    };
    assert_eq!(broken(send, &[late(NOT_ACCEPTED)]), None);
    assert_eq!(broken(request(1, Task::Ping), &[late(0)]), Some(LOAD));
}

#[test]
fn a_send_is_overtaken_only_across_views() {
    for (view, rule) in [
        (Some(VIEW), Some(ORDER)),
        (Some(View(0)), None),
        (None, None),
    ] {
        let mut oracle = RequestOrder::default();
        let [first, second] = [1, 2].map(|number| request(number, SEND));
        oracle.arrived(first, view, NOW);
        oracle.arrived(second, Some(VIEW), NOW);
        assert_eq!(oracle.stored(second.id, VIEW, 0), Ok(()));
        let found = oracle.stored(first.id, VIEW, 1).err();
        assert_eq!(found.map(|violation| violation.oracle), rule);
    }
}

#[test]
fn a_request_that_was_never_admitted_must_be_executed() {
    let applied = ErrorCode::RequestAlreadyApplied.as_u32();
    for task in [SEND, Task::CreateStream] {
        for status in [0, NOT_COMMITTED, NOT_ACCEPTED, applied] {
            let answers = [answer(NOT_ACCEPTED, None), answer(status, HEALTHY)];
            assert_eq!(broken(request(1, task), &answers), Some(REPEAT));
        }
        let uncertain = [answer(NOT_COMMITTED, None), answer(NOT_COMMITTED, HEALTHY)];
        assert_eq!(broken(request(1, task), &uncertain), None);
    }
}

#[test]
fn an_empty_confirmation_and_an_accepted_stale_header_are_found() {
    let send = request(1, SEND);
    for (payload, is_true) in [(&[0; 4][..], true), (&[][..], false)] {
        let mut oracle = RequestOrder::default();
        oracle.arrived(send, Some(VIEW), NOW);
        assert_eq!(oracle.stored(send.id, VIEW, 0), Ok(()));
        let answer = Answer {
            payload,
            ..answer(0, HEALTHY)
        };
        assert_eq!(oracle.answered(send.id, &answer).is_ok(), is_true);
    }
    let mut stale = request(1, Task::StoreOffset(GroupId(1)));
    stale.identity.connection -= 1;
    assert_eq!(broken(stale, &[answer(0, HEALTHY)]), Some(ANSWER));
    assert_eq!(broken(stale, &[answer(UNAUTHENTICATED, HEALTHY)]), None);
}
