//! Tests that each reply states exactly what was stored, including refusals and the replies to
//! retries.

use biplane_partition_plane::{ConsumerKey, Input, Limits, PollQuery, Strategy, TopicOptions};
use biplane_wire::FrameBuffer;

use crate::support::world::World;
use crate::support::*;

const KEY: ConsumerKey = ConsumerKey::Consumer(1);
const UNKNOWN: u32 = 57;
const REFUSED: u32 = 58;

fn text(text: &str) -> [Vec<u8>; 1] {
    [text.into()]
}

/// A single node with a message and a consumer offset.
fn single() -> Single {
    let mut single = Single::new(Limits::tiny());
    single.open(spec(TopicOptions::default()));
    assert_eq!(single.send(0x77, 1, &text("first")).status(), 0);
    assert_eq!(single.submit(store_request(0x77, 2, KEY, 0)).status(), 0);
    single
}

/// Submits a request and leaves the disk alone.
fn post(single: &mut Single, token: u64, request: FrameBuffer) {
    single.step(Input::Submit {
        token,
        group: group(),
        request,
    });
}

fn statuses(single: &Single) -> Vec<(u64, u32)> {
    let answers = single.answers.iter();
    answers.map(|(token, it)| (*token, it.status())).collect()
}

#[test]
fn a_retry_is_confirmed_only_when_the_first_request_is_written() {
    let requests: [fn() -> FrameBuffer; 3] = [
        || send_request(0x77, 3, &text("second")),
        || store_request(0x77, 3, ConsumerKey::Group(4), 0),
        || delete_request(0x77, 3, KEY),
    ];
    for request in requests {
        let mut single = single();
        post(&mut single, 10, request());
        post(&mut single, 11, request());
        assert_eq!(statuses(&single), []);
        single.settle();
        post(&mut single, 12, request());
        assert_eq!(statuses(&single), [(10, 0), (11, 0), (12, 0)]);
    }
}

#[test]
fn a_request_that_has_left_the_window_is_neither_confirmed_nor_executed() {
    let mut single = single();
    assert_eq!(single.send(0x77, 200, &text("late")).status(), 0);
    assert_eq!(single.send(0x77, 72, &text("never")).status(), UNKNOWN);
    assert_eq!(single.send(0x77, 73, &text("new")).base_offset(), Some(2));
}

#[test]
fn a_refused_poll_leaves_the_consumer_offset_and_a_full_queue_refuses_none() {
    let limits = Limits {
        prepare_queue_depth: 1,
        ..Limits::tiny()
    };
    let mut world = World::new(3, limits, spec(TopicOptions::default()), 1);
    world.send(&text("first"));
    world.send(&text("second"));
    let primary = world.primary().unwrap();
    world.cut = (0..3)
        .flat_map(|it| [(primary, it), (it, primary)])
        .collect();
    for request in 1..=3 {
        world.submit(primary, send_request(0x77, request, &text("queued")));
    }
    let next = PollQuery {
        auto_commit: true,
        ..poll_query(Strategy::Next, 1)
    };
    world.nodes[primary].conditions.lacks_inodes = true;
    world.tick_node(primary);
    assert_eq!(world.poll(primary, next).status, REFUSED);
    world.nodes[primary].conditions.lacks_inodes = false;
    world.tick_node(primary);
    assert_eq!(messages(&world.poll(primary, next)), [(0, b"first".into())]);
    world.cut.clear();
    assert!(world.run_until(200, |world| world.answers.len() == 3));
    assert_eq!(
        messages(&world.poll(primary, next)),
        [(1, b"second".into())]
    );
}
