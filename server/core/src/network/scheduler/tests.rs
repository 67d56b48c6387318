//! Tests the order in which the link scheduler writes the frames of one connection, and the limits
//! of its queues. Metadata frames go first, then control frames such as heartbeats, and then
//! prepares (called live) and repair frames.

use biplane_wire::{CommitHeader, View};

use super::*;

const LARGE: usize = 200_000;

fn group(partition: u32) -> GroupId {
    GroupId::partition(1, 1, partition).expect("small ids")
}

/// Builds a frame whose view field has a number by which the test recognises it.
macro_rules! frame {
    ($header:ident, $command:ident, $group:expr, $number:expr, $bytes:expr) => {{
        let mut header = $header::new(Command::$command);
        header.set_group($group);
        header.frame.set_view(View($number));
        Message::from_parts(header, &[0].repeat($bytes))
    }};
}

fn prepare(partition: u32, number: u32, bytes: usize) -> Message {
    frame!(PrepareHeader, Prepare, group(partition), number, bytes)
}

fn repaired(partition: u32, number: u32) -> Message {
    prepare(partition, number, LARGE).prepare_to_repair()
}

fn heartbeat(number: u32) -> Message {
    frame!(CommitHeader, Commit, group(0), number, 0)
}

fn barrier(number: u32, revision: u64) -> Message {
    let message = frame!(StateChunkHeader, StateChunk, GroupId::METADATA, number, 0);
    let mut header = *message.header::<StateChunkHeader>();
    header.set_offset(revision);
    Message::from_parts(header, &[])
}

fn scheduler_with(frames: impl IntoIterator<Item = Message>) -> Scheduler {
    let mut scheduler = Scheduler::new(256, usize::MAX);
    for frame in frames {
        assert_eq!(scheduler.push_partition(frame), Queued::Waiting);
    }
    scheduler
}

/// Takes one write, and returns the numbers of its frames.
fn write(scheduler: &mut Scheduler) -> Vec<u32> {
    let mut batch = Vec::new();
    scheduler.take(&mut batch, 256);
    scheduler.written();
    batch
        .iter()
        .map(|frame| frame.generic().frame.view().0)
        .collect()
}

fn drain(scheduler: &mut Scheduler) -> Vec<u32> {
    let writes = std::iter::repeat_with(|| write(scheduler));
    writes
        .take_while(|numbers| !numbers.is_empty())
        .flatten()
        .collect()
}

#[test]
fn metadata_and_control_go_first_and_a_write_takes_one_large_frame() {
    let mut scheduler = scheduler_with([prepare(0, 1, LARGE), prepare(0, 2, LARGE), heartbeat(3)]);
    scheduler.push_metadata(heartbeat(4));
    assert_eq!(write(&mut scheduler), [4, 3, 1]);
    scheduler.push_partition(heartbeat(5));
    assert_eq!(write(&mut scheduler), [5, 2]);
    assert_eq!((scheduler.frames(), scheduler.bytes()), (0, 0));
}

#[test]
fn a_small_prepare_passes_the_large_ones_of_other_groups_and_starves_none() {
    let mut scheduler = scheduler_with((0..32).map(|number| prepare(number % 16, number, LARGE)));
    for number in 0..64 {
        // Their producers keep sending.
        scheduler.push_partition(prepare(number % 16, 32 + number, LARGE));
        scheduler.push_partition(prepare(99, 100 + number, 10));
        assert_eq!(write(&mut scheduler), [100 + number, number]);
    }
}

#[test]
fn repair_gets_half_of_a_full_link_and_its_end_keeps_its_place() {
    let live = (1..=4).map(|number| prepare(0, number, LARGE));
    let done = frame!(RepairRangeReplyHeader, RepairDone, group(1), 13, 0);
    let mut scheduler = scheduler_with(live.chain([repaired(1, 11), repaired(1, 12), done]));
    assert_eq!(drain(&mut scheduler), [1, 11, 2, 12, 3, 13, 4]);
}

#[test]
fn a_start_view_stays_after_the_prepares_of_its_group_only() {
    let start = |partition, number| frame!(StartViewHeader, StartView, group(partition), number, 0);
    let mut scheduler = scheduler_with([prepare(0, 1, LARGE), start(0, 2), start(1, 3)]);
    assert_eq!(drain(&mut scheduler), [3, 1, 2]);
}

#[test]
fn a_frame_of_an_election_replaces_the_one_that_waits_unless_a_deletion_is_between() {
    let start_view_change = |partition, number| {
        frame!(
            StartViewChangeHeader,
            StartViewChange,
            group(partition),
            number,
            0
        )
    };
    let do_view_change = |number| frame!(DoViewChangeHeader, DoViewChange, group(0), number, 256);
    let first = [
        start_view_change(0, 1),
        start_view_change(1, 2),
        do_view_change(3),
        start_view_change(0, 4),
        do_view_change(5),
    ];
    let mut scheduler = scheduler_with(first);
    scheduler.withdraw(&Ended::Any);
    scheduler.push_partition(barrier(6, 7));
    scheduler.push_partition(start_view_change(0, 7));
    assert_eq!(drain(&mut scheduler), [4, 2, 5, 6, 7]);
    assert_eq!((scheduler.frames(), scheduler.bytes()), (0, 0));
}

#[test]
fn a_barrier_passes_the_backlog_and_no_frame_of_a_deleted_partition_follows_it() {
    let cases = [
        (Ended::Groups([group(0)].into()), &[4, 5, 6, 3][..]),
        (Ended::Any, &[4, 5, 6]),
    ];
    for (deleted, written) in cases {
        let mut scheduler = scheduler_with([
            prepare(0, 1, LARGE),
            repaired(0, 2),
            prepare(1, 3, LARGE),
            heartbeat(4),
        ]);
        scheduler.withdraw(&deleted);
        scheduler.push_partition(barrier(5, 7));
        scheduler.push_partition(heartbeat(6));
        assert_eq!(drain(&mut scheduler), written);
        assert_eq!((scheduler.frames(), scheduler.bytes()), (0, 0));
    }
}

#[test]
fn a_large_frame_that_waits_is_not_queued_again() {
    let twice = [prepare(0, 1, LARGE), repaired(0, 2)];
    let mut scheduler = scheduler_with(twice.clone().into_iter().chain(twice));
    assert_eq!(drain(&mut scheduler), [1, 2]);
}

#[test]
fn prepares_that_fill_the_queue_leave_capacity_for_control_metadata_and_repair() {
    let mut scheduler = Scheduler::new(2, 2 * LARGE);
    let queued = [1, 2, 3].map(|number| scheduler.push_partition(prepare(0, number, 10)));
    assert_eq!(queued, [Queued::Waiting, Queued::Waiting, Queued::Dropped]);
    let queued = [4, 5, 6].map(|number| scheduler.push_partition(prepare(number, number, LARGE)));
    assert_eq!(queued, [Queued::Waiting, Queued::Waiting, Queued::Dropped]);
    let queued = [7, 8].map(|number| scheduler.push_partition(repaired(0, number)));
    assert_eq!(queued, [Queued::Waiting, Queued::Dropped]);
    for view in (10..).take(FRAMES_MAX) {
        assert_eq!(scheduler.push_partition(heartbeat(view)), Queued::Waiting);
    }
    assert_eq!(scheduler.push_partition(heartbeat(9)), Queued::Dropped);
    let queued = [(); 3].map(|()| scheduler.push_metadata(heartbeat(10)));
    assert_eq!(queued, [Queued::Waiting, Queued::Waiting, Queued::Dropped]);
}

#[test]
fn a_frame_waits_only_while_its_link_moves() {
    let mut scheduler = scheduler_with([prepare(0, 1, LARGE)]);
    let mut wait = |sent_bytes| scheduler.tick(sent_bytes, Moved::default()).waits.live;
    assert_eq!((1..=40).map(&mut wait).last(), Some(40));
    assert_eq!((0..1_000).map(|_| wait(40)).max(), Some(0));
    assert_eq!(wait(41), 40 + STALL_TICKS);
}

#[test]
fn a_heartbeat_takes_the_place_of_the_last_one_of_its_view() {
    let mut scheduler = scheduler_with([heartbeat(1), heartbeat(2), heartbeat(1), heartbeat(2)]);
    assert_eq!(drain(&mut scheduler), [1, 2]);
    assert_eq!(scheduler.bytes(), 0);
}

#[test]
fn heartbeats_that_fill_a_link_starve_no_prepare_and_none_passes_an_earlier_barrier() {
    let mut scheduler = scheduler_with([prepare(0, 1, 10)]);
    let mut numbers = Vec::new();
    let mut control_wait_ticks = 0;
    for tick in 1..=4 * BURST_TICKS {
        for partition in 0..20 {
            scheduler.push_partition(frame!(CommitHeader, Commit, group(partition), 0, 0));
        }
        if tick == 2 * BURST_TICKS {
            scheduler.push_partition(barrier(2, 7));
            scheduler.push_partition(prepare(0, 3, 10));
        }
        let mut batch = Vec::new();
        scheduler.take(&mut batch, 1);
        control_wait_ticks = scheduler
            .tick(tick.into(), Moved::default())
            .control_wait_ticks;
        scheduler.written();
        numbers.push(batch[0].generic().frame.view().0);
    }
    numbers.retain(|number| *number != 0);
    assert_eq!((numbers, control_wait_ticks), (vec![1, 2, 3], 20));
}

#[test]
fn a_heartbeat_after_a_long_prepare_does_not_count_as_control_congestion() {
    let mut scheduler = scheduler_with([heartbeat(1), prepare(0, 2, LARGE)]);
    scheduler.take(&mut Vec::new(), 256);
    scheduler.push_partition(heartbeat(3));
    for bytes in 1..500 {
        assert_eq!(
            scheduler.tick(bytes, Moved::default()).control_wait_ticks,
            0
        );
    }
}
