//! What idle nodes keep of sends that are long done.

use super::archive::{Archive, LARGE, NODES, Topic};
use super::{MB, MIB};

const BUDGET: u64 = 8 * MIB;

/// Within their budget, 20 s after so many bytes.
fn idle_after(topic: Topic, bytes: u64) -> Archive {
    let mut archive = Archive::new(topic, &[&format!("budget={}", BUDGET >> 10)]);
    archive.chill(1_000 * MB);
    for partition in 0..topic.partitions {
        archive.site.produce(partition, LARGE as usize);
        archive.site.write(bytes / u64::from(topic.partitions));
        archive.site.dismiss_producers();
    }
    let cost = archive.measure(|archive| archive.site.play.run(20_000));
    println!("{} bytes in memory", cost.memory);
    assert!(cost.memory <= BUDGET / 2);
    archive
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_last_batches_of_many_partitions_fit_the_budget() {
    let topic = Topic {
        partitions: 40,
        ..Topic::PLAIN
    };
    idle_after(topic, 40 * LARGE).finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_idle_prepare_log_gives_back_its_memory_and_its_file() {
    let topic = Topic {
        durability: "persisted",
        ..Topic::PLAIN
    };
    let mut archive = idle_after(topic, 10 * MB);
    for node in NODES {
        let files = archive.site.play.files(node);
        let log = files
            .iter()
            .find(|(path, _)| path.ends_with("prepares.wal"));
        assert!(log.is_some_and(|(_, len)| *len <= 2 * MIB), "{log:?}");
    }
    archive.finish();
}
