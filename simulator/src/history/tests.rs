//! Histories with and without an order, written and read back.

use biplane_wire::{BatchBuilder, Partitioning, SendMetadata};

use super::*;

fn create(process: usize, times: (u64, u64), name: &str, told: &Told) -> String {
    let asked = Asked::CreateStream {
        name: name.to_owned(),
    };
    exchange(process, times, &asked, told)
}

fn exchange(process: usize, times: (u64, u64), asked: &Asked, told: &Told) -> String {
    let line = |kind, time, told: Option<&Told>| Line {
        process,
        kind,
        time,
        asked: asked.clone(),
        told: told.cloned(),
    };
    let lines = [
        line(Kind::Invoke, times.0, None),
        line(Kind::Ok, times.1, Some(told)),
    ];
    let write = |line: &Line| serde_json::to_string(line).expect("a line");
    lines.iter().map(write).collect::<Vec<_>>().join("\n")
}

fn check(parts: &[String]) -> Result<u64, Violation> {
    let mut history = History::parse(&parts.join("\n")).expect("it parses");
    history.check().map(|()| history.checked())
}

#[test]
fn histories_with_an_order_pass_and_come_back_as_they_were_written() {
    let parts = [
        create(0, (0, 10), "a", &Told::Created(1)),
        create(1, (5, 8), "b", &Told::Created(0)),
        create(1, (11, 12), "a", &Told::Refused(STREAM_EXISTS)),
    ];
    assert_eq!(check(&parts), Ok(3));
    let history = History::parse(&parts.join("\n")).expect("it parses");
    let again = History::parse(&history.lines().join("\n")).expect("it parses");
    assert_eq!(history.lines(), again.lines());
}

#[test]
fn a_name_given_twice_and_an_id_given_twice_are_found() {
    let name = [
        create(0, (0, 1), "a", &Told::Created(0)),
        create(1, (2, 3), "a", &Told::Created(1)),
    ];
    assert!(check(&name).is_err());
    let id = [
        create(0, (0, 1), "a", &Told::Created(0)),
        create(1, (2, 3), "b", &Told::Created(0)),
    ];
    assert_eq!(check(&id).expect_err("twice").oracle, "O8 linearizability");
}

#[test]
fn appends_follow_each_other_in_real_time() {
    let append = |count| Asked::Append { group: 7, count };
    let good = [
        exchange(0, (0, 9), &append(2), &Told::At(3)),
        exchange(1, (1, 8), &append(3), &Told::At(0)),
    ];
    assert_eq!(check(&good), Ok(2));
    let lost = [
        exchange(0, (0, 1), &append(2), &Told::At(0)),
        exchange(1, (2, 3), &append(3), &Told::At(0)),
    ];
    assert!(check(&lost).is_err());
    let backwards = [
        exchange(0, (0, 1), &append(2), &Told::At(3)),
        exchange(1, (2, 3), &append(3), &Told::At(0)),
    ];
    assert!(check(&backwards).is_err());
}

/// Sends two messages to a partition, as request `request` of client 7.
fn send(group: GroupId, request: u64) -> Call {
    let mut batch = BatchBuilder::new();
    for id in [1, 2] {
        batch.push(id, 1, &[0; 16], &[]).expect("a small batch");
    }
    let metadata = SendMetadata {
        stream: Identifier::Numeric(1),
        topic: Identifier::Numeric(1),
        partitioning: Partitioning::PartitionId(0),
        messages_count: 2,
    };
    Call::Request {
        group,
        client: ClientId(7),
        user_id: 0,
        session: 1,
        request,
        operation: WireOperation::SendMessages,
        body: SendMessages::encode(&metadata, &batch.finish().expect("a small batch")),
    }
}

/// The answer to the only client that waits: its messages begin at `offset`.
fn answered(history: &mut History, now: u64, offset: u64) {
    let (open, _) = history.open.remove(&0).expect("it waits");
    history.operations[open].1.returned = Some((now, Told::At(offset)));
}

#[test]
fn an_append_that_a_restarted_replica_repeats_has_a_place_for_each_effect() {
    let group = GroupId::partition(1, 1, 0).expect("small ids");
    let told = |repetitions: u32| {
        let mut history = History::default();
        // The first answer is lost; another client is told what follows; the repetition is
        // carried out once more and answered.
        history.invoked(0, 0, &send(group, 1));
        history.invoked(0, 5, &send(group, 1));
        for _ in 0..repetitions {
            history.repeated(group, ClientId(7), RequestNumber(1));
        }
        history.invoked(1, 2, &send(group, 9));
        let (between, _) = history.open.remove(&1).expect("it waits");
        history.operations[between].1.returned = Some((3, Told::At(2)));
        answered(&mut history, 8, 4);
        history
    };
    assert!(
        told(0).check().is_err(),
        "no effect explains offsets 0 and 1"
    );
    assert_eq!(told(1).check(), Ok(()));
    let again = History::parse(&told(1).lines().join("\n")).expect("it parses");
    assert_eq!(again.lines(), told(1).lines());
    // A repetition is one more effect and not any number of them.
    let mut third = told(1);
    third.invoked(0, 9, &send(group, 2));
    answered(&mut third, 10, 8);
    assert!(third.check().is_err());
}

#[test]
fn lines_that_do_not_fit_are_refused() {
    let invoke = create(0, (0, 1), "a", &Told::Done);
    let invoke = invoke.lines().next().expect("a line");
    assert!(History::parse(&format!("{invoke}\n{invoke}")).is_err());
    assert!(History::parse("{}").is_err());
    let done = create(0, (0, 1), "a", &Told::Done);
    let done = done.lines().last().expect("a line");
    assert!(History::parse(done).is_err());
}
