//! Tests that auto-commits and a client's own stores and deletes of the same offset take effect in
//! the order that the client has seen, however many of them are in flight.

use biplane_journal::Disk;
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, Input, Limits, PollQuery, Strategy, TopicOptions};
use biplane_wire::FrameBuffer;

use crate::support::world::World;
use crate::support::*;

const KEY: ConsumerKey = ConsumerKey::Group(1);

/// Three nodes with ten messages, which commit nothing while their disks are stalled.
struct Scene {
    world: World,
    primary: usize,
}

impl Scene {
    fn new() -> Self {
        let mut world = World::new(3, Limits::default(), spec(TopicOptions::persisted()), 1);
        world.send(&vec![b"message".to_vec(); 10]);
        let primary = world.primary().unwrap();
        Self { world, primary }
    }

    fn hold_commits(&mut self) {
        self.world.stalled.extend(0..3);
    }

    fn release_commits(&mut self) {
        self.world.stalled.clear();
        self.world.tick(20);
    }

    /// Polls one message with auto-commit, and returns its offset.
    fn read(&mut self) -> u64 {
        let query = PollQuery {
            key: KEY,
            auto_commit: true,
            ..poll_query(Strategy::Next, 1)
        };
        messages(&self.world.poll(self.primary, query))[0].0
    }

    fn stored(&self) -> Vec<Option<u64>> {
        let planes = self.world.nodes.iter().flat_map(|node| &node.plane);
        let offsets = planes.map(|plane| plane.stored_offsets(group()));
        let own = offsets.map(|all| all.into_iter().find(|(key, _)| *key == KEY));
        own.map(|found| found.map(|(_, offset)| offset)).collect()
    }
}

#[test]
fn no_auto_commit_undoes_a_rewind() {
    type Request = fn() -> FrameBuffer;
    let rewinds: [(Request, Option<u64>); 3] = [
        (|| delete_request(0x77, 1, KEY), None),
        (|| store_request(0x77, 1, KEY, 0), Some(0)),
        (
            || {
                let start = ConsumerKey::of_group(1, Meaning::NothingRead).unwrap();
                store_request(0x77, 1, start, 0)
            },
            None,
        ),
    ];
    // The reads that have committed, that are in flight before the rewind, and that follow it.
    let reads = [
        (2, 0, 1),
        (2, 1, 0),
        (2, 2, 0),
        (2, 3, 2),
        (0, 2, 0),
        (0, 2, 2),
    ];
    for (rewind, expected) in rewinds {
        for case @ (committed, before, after) in reads {
            let mut scene = Scene::new();
            let mut seen = Vec::from_iter((0..committed).map(|_| scene.read()));
            scene.hold_commits();
            seen.extend((0..before).map(|_| scene.read()));
            let token = scene.world.submit(scene.primary, rewind());
            seen.extend((0..after).map(|_| scene.read()));
            assert_eq!(seen, Vec::from_iter(0..committed + before + after));
            scene.release_commits();
            assert_eq!(scene.world.answers[&token].status(), 0, "{case:?}");
            assert_eq!(scene.stored(), [expected; 3], "{case:?}");
            assert_eq!(scene.read(), expected.map_or(0, |it| it + 1), "{case:?}");
        }
    }
}

#[test]
fn a_store_that_is_no_rewind_repeats_no_message() {
    let mut scene = Scene::new();
    assert_eq!(scene.read(), 0);
    scene.hold_commits();
    let token = scene
        .world
        .submit(scene.primary, store_request(0x77, 1, KEY, 0));
    scene.world.settle();
    assert_eq!([scene.read(), scene.read()], [1, 2]);
    // The disks complete the store, and not the auto-commits behind it.
    while !scene.world.answers.contains_key(&token) {
        for at in 0..3 {
            if let Some(done) = scene.world.nodes[at].disk.poll() {
                scene.world.step(at, Input::Disk(done));
            }
        }
        scene.world.settle();
    }
    assert_eq!(scene.stored()[scene.primary], Some(0));
    assert_eq!(scene.read(), 3);
    scene.release_commits();
    assert_eq!(scene.stored(), [Some(3); 3]);
}
