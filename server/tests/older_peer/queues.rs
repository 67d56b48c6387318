//! What the scheduler of a link keeps whole and in order for such a peer.

use biplane_server::core::network::{Queued, Scheduler};
use biplane_wire::Command::{Prepare, RangeEvicted, RepairDone, RepairPrepare, StartView};
use biplane_wire::{Command, Message, PrepareHeader, RepairRangeReplyHeader, StartViewHeader};

fn frame(command: Command) -> Message {
    match command {
        Prepare => Message::from_parts(PrepareHeader::new(command), &[]),
        RepairPrepare => frame(Prepare).prepare_to_repair(),
        StartView => Message::from_parts(StartViewHeader::new(command), &[]),
        _ => Message::from_parts(RepairRangeReplyHeader::new(command), &[]),
    }
}

fn holding(frames_max: usize, commands: &[Command]) -> Scheduler {
    let mut scheduler = Scheduler::new(frames_max, 1 << 20);
    for command in commands {
        assert_eq!(scheduler.push_partition(frame(*command)), Queued::Waiting);
    }
    scheduler
}

fn written(mut scheduler: Scheduler) -> Vec<Command> {
    let mut batch = Vec::new();
    scheduler.take(&mut batch, 256);
    batch.iter().map(Message::command).collect()
}

/// The peer would skip to the later floor on the strength of the earlier answer's batches.
#[test]
fn an_eviction_stays_behind_the_answer_before_it() {
    let commands = [RepairPrepare, RepairDone, RangeEvicted, RepairDone];
    assert_eq!(written(holding(8, &commands)), commands);
}

#[test]
fn one_answer_behind_an_eviction_passes_the_limits_and_its_repeat_does_not() {
    let commands = [RangeEvicted, RepairPrepare, RepairPrepare, RepairDone];
    let mut scheduler = holding(1, &commands);
    for command in commands {
        assert_eq!(scheduler.push_partition(frame(command)), Queued::Dropped);
    }
    assert_eq!(written(scheduler), commands);
}

#[test]
fn the_start_of_a_view_finds_room_behind_the_prepares_of_the_last() {
    let commands = [Prepare, StartView];
    assert_eq!(written(holding(1, &commands)), commands);
}
