//! Tests the order in which the disk scheduler starts requests, each identified by its token.
//! Metadata goes first, then unsynced writes, then the syncs that acknowledgements wait for, and
//! then other syncs. Many waiting syncs share one sync of the file system. Uncached reads and state
//! transfers are throttled while another request is late.

use biplane_journal::DiskPath;

use super::*;

// The kinds of a partition's disk queues: for its prepare log, its segments, reads, and background
// work.
const PREPARE_LOG: u64 = 1;
const FILES: u64 = 2;
const READS: u64 = 4;
const BACKGROUND: u64 = 7;
const COMPRESSION: u64 = 13;
const METADATA: QueueId = QueueId(1 << 61);

fn queue(group: u64, kind: u64) -> QueueId {
    // Bit 62 marks the queues of partitions, and each partition has a range of numbers.
    QueueId(1 << 62 | (group * QueueClass::PERIOD + kind))
}

fn sync(queue: QueueId, token: u64) -> DiskRequest {
    let path = DiskPath::new("0.log").expect("a name");
    let op = DiskOp::Sync { path };
    DiskRequest { queue, token, op }
}

fn write(queue: QueueId, token: u64, sync: bool) -> DiskRequest {
    let op = DiskOp::Write {
        path: DiskPath::new("0.log").expect("a name"),
        offset: 0,
        data: vec![Chunk::from(vec![1])],
        sync,
    };
    DiskRequest { queue, token, op }
}

fn read(queue: QueueId, token: u64) -> DiskRequest {
    let op = DiskOp::Read {
        path: DiskPath::new("0.log").expect("a name"),
        offset: 0,
        len: 1 << 20,
    };
    DiskRequest { queue, token, op }
}

/// Starts every job that can start, and returns the tokens of each.
fn start_all(scheduler: &mut Scheduler) -> Vec<Vec<u64>> {
    let tokens = |job| match job {
        Job::One(request) => vec![request.token],
        Job::Shared(requests) => requests.iter().map(|request| request.token).collect(),
    };
    std::iter::from_fn(|| scheduler.next_job())
        .map(tokens)
        .collect()
}

#[test]
fn writes_and_metadata_overtake_the_syncs_of_other_groups() {
    let mut scheduler = Scheduler::new(2);
    scheduler.stop_sharing();
    (1..=100).for_each(|group| scheduler.submit(sync(queue(group, BACKGROUND), group)));
    assert_eq!(start_all(&mut scheduler), [[1], [2]]);
    scheduler.submit(write(queue(1, PREPARE_LOG), 103, true));
    scheduler.submit(write(queue(1, FILES), 102, false));
    scheduler.submit(write(METADATA, 101, true));
    assert_eq!(start_all(&mut scheduler), [[101], [102], [103]]);
    scheduler.finish(queue(2, BACKGROUND));
    assert_eq!(start_all(&mut scheduler), [[3]]);
}

#[test]
fn a_flush_promotes_the_sync_ahead_of_it() {
    let mut scheduler = Scheduler::new(1);
    scheduler.stop_sharing();
    (1..=3).for_each(|group| scheduler.submit(sync(queue(group, FILES), group)));
    assert_eq!(start_all(&mut scheduler), [[1]]);
    scheduler.submit(write(queue(3, FILES), 4, false));
    assert_eq!(start_all(&mut scheduler), [[3]]);
    scheduler.finish(queue(3, FILES));
    assert_eq!(start_all(&mut scheduler), [[4]]);
    scheduler.finish(queue(3, FILES));
    assert!(scheduler.is_idle(queue(3, FILES)) && !scheduler.is_idle(queue(2, FILES)));
}

#[test]
fn many_syncs_are_shared_and_the_writes_of_a_queue_stay_in_order() {
    let mut scheduler = Scheduler::new(2);
    scheduler.submit(sync(queue(1, BACKGROUND), 1));
    scheduler.submit(sync(queue(1, BACKGROUND), 2));
    scheduler.submit(write(queue(2, FILES), 3, true));
    scheduler.submit(write(queue(2, FILES), 4, true));
    assert_eq!(start_all(&mut scheduler), [[1, 2, 3]]);
    (3..=6).for_each(|group| scheduler.submit(sync(queue(group, BACKGROUND), group + 2)));
    assert!(!scheduler.has_job(), "the next crowd gathers meanwhile");
    for finished in [queue(1, BACKGROUND), queue(1, BACKGROUND), queue(2, FILES)] {
        scheduler.finish(finished);
    }
    assert_eq!(start_all(&mut scheduler), [[5, 6, 7, 8, 4]]);
}

#[test]
fn uncached_reads_and_transfers_run_one_at_a_time_while_a_sync_is_late() {
    let mut scheduler = Scheduler::new(2);
    scheduler.submit(sync(queue(1, BACKGROUND), 100));
    assert_eq!(start_all(&mut scheduler), [[100]]);
    scheduler.tick(LATE_TICKS);
    (1..=9).for_each(|group| scheduler.submit(read(queue(group, READS), group)));
    (2..=3).for_each(|group| scheduler.submit(write(queue(group, BACKGROUND), 20 + group, false)));
    assert_eq!(start_all(&mut scheduler), [[1], [22]]);

    // Neither a cached read nor the read that follows a failed sync is throttled.
    scheduler.submit_cached(read(queue(10, READS), 10));
    scheduler.submit(read(queue(11, FILES), 11));
    assert_eq!(start_all(&mut scheduler), [[10], [11]]);
    scheduler.finish(queue(1, READS));
    assert_eq!(start_all(&mut scheduler), [[2]]);

    for finished in [queue(1, BACKGROUND), queue(10, READS), queue(11, FILES)] {
        scheduler.finish(finished);
    }
    scheduler.tick(400);
    assert_eq!(start_all(&mut scheduler), [[3], [23]]);
    scheduler.tick(1_000);
    assert_eq!(start_all(&mut scheduler).len(), 6);
}

#[test]
fn syncs_are_not_shared_while_another_program_has_many_dirty_pages() {
    let mut scheduler = Scheduler::new(1);
    (1..=4).for_each(|group| scheduler.submit(sync(queue(group, BACKGROUND), group)));
    scheduler.update_shared_sync_cost(|| 1 << 30);
    assert_eq!(start_all(&mut scheduler), [[1]]);
    scheduler.update_shared_sync_cost(|| 4_096);
    assert_eq!(start_all(&mut scheduler), [[2, 3, 4]]);
}

#[test]
fn compressions_have_two_threads_and_never_count_as_late() {
    let mut scheduler = Scheduler::new(2);
    for group in 1..=3 {
        scheduler.submit_cached(read(queue(group, COMPRESSION), group));
    }
    scheduler.submit(write(queue(1, BACKGROUND), 4, false));
    assert_eq!(start_all(&mut scheduler), [[4], [1], [2]]);
    scheduler.finish(queue(1, BACKGROUND));
    scheduler.tick(10 * LATE_TICKS);
    assert!(!scheduler.throttles_reads());
    scheduler.finish(queue(1, COMPRESSION));
    assert_eq!(start_all(&mut scheduler), [[3]]);
}
