//! Eight workers on 16 partitions, through kills, a seek and a rolling restart.

use std::time::Duration;

use rustix::process::{Signal, kill_process};

use super::Shop;
use crate::support::background::Background;
use crate::support::deployment::Setup;
use crate::support::sample::extent;
use crate::support::wait_until;

const PARTITIONS: usize = 16;
const WORKERS: usize = 8;
/// It includes the lease of a killed worker.
const LIMIT: Duration = Duration::from_secs(90);

/// The messages that each partition gets before each fault.
fn round() -> usize {
    extent(2, 5)
}

impl Shop {
    fn start_worker(&self) -> Background {
        let command = r#"echo "$MESSAGE_PARTITION $MESSAGE_OFFSET" >>log; sleep 0.02"#;
        let words = [
            "consume", "shop", "orders", "--group", "billing", "--follow", "--exec", command,
        ];
        Background::start(&mut self.command(&words))
    }

    fn send_round(&self) {
        for partition in 0..PARTITIONS {
            self.send(partition as u32, &vec![&b"m"[..]; round()]);
        }
    }

    /// The partition and offset of each run of the command, in order.
    fn handled(&self) -> Vec<(usize, u64)> {
        let parse = |line: &str| {
            let (partition, offset) = line.strip_suffix('\n')?.split_once(' ')?;
            Some((partition.parse().unwrap(), offset.parse().unwrap()))
        };
        Vec::from_iter(self.written("log").split_inclusive('\n').filter_map(parse))
    }

    /// Waits until the group has no lag, and returns the end of each partition.
    fn drained(&self) -> Vec<u64> {
        wait_until("a lag of 0", LIMIT, || {
            let group = self.describe();
            let partitions = group["partitions"].as_array().filter(|_| group["lag"] == 0);
            let ends = partitions.ok_or(group.to_string())?.iter();
            Ok(Vec::from_iter(
                ends.map(|it| it["end_offset"].as_u64().unwrap()),
            ))
        })
    }
}

/// Returns how far each partition was handled from offset 0 on without a gap, and whether any
/// message came before its predecessor.
fn progress(handled: &[(usize, u64)]) -> (Vec<u64>, bool) {
    let (mut next, mut has_jumped) = (vec![0; PARTITIONS], false);
    for &(partition, offset) in handled {
        has_jumped |= offset > next[partition];
        next[partition] += u64::from(offset == next[partition]);
    }
    (next, has_jumped)
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn eight_workers_handle_every_message_in_order_through_faults() {
    let mut shop = Shop::new(Setup::new(3), PARTITIONS as u32);
    let mut workers = Vec::from_iter((0..WORKERS).map(|_| shop.start_worker()));
    shop.send_round();
    shop.send_round();
    let ends = shop.drained();
    assert_eq!(progress(&shop.handled()), (ends, false));
    assert_eq!(
        shop.handled().len(),
        2 * round() * PARTITIONS,
        "a repeat without a fault"
    );

    for worker in &mut workers[..3] {
        shop.send_round();
        kill_process(worker.pid(), Signal::KILL).unwrap();
        *worker = shop.start_worker();
    }
    shop.send_round();
    let primary = shop.cluster.primary();
    shop.cluster.kill(&[primary]);
    shop.send_round();
    shop.cluster.start(primary);
    shop.cluster.wait_all_ready();

    shop.send_round();
    let before_seek = shop.handled().len();
    let words = [
        "group", "seek", "shop", "orders", "billing", "--to", "start", "--yes",
    ];
    let sought = shop.command(&words).output().unwrap();
    assert!(sought.status.success(), "{sought:?}");
    for node in shop.cluster.all() {
        shop.send_round();
        shop.cluster.stop(&[node]);
        shop.cluster.start(node);
        shop.cluster.wait_all_ready();
    }

    let ends = shop.drained();
    assert!(
        ends.iter().all(|end| *end >= 11 * round() as u64),
        "{ends:?}"
    );
    let handled = shop.handled();
    assert_eq!(
        progress(&handled[before_seek..]).0,
        ends,
        "all comes again after the seek"
    );
    assert_eq!(progress(&handled), (ends, false));
    for worker in &mut workers {
        assert!(worker.terminate().success(), "{}", worker.told());
    }
}
