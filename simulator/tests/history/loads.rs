//! Consumers of old messages, and producers, on disks that cannot serve all that they ask.

use biplane_simulator::machine::PollFrom;

use super::archive::{Archive, LARGE, Topic};
use super::{KB, MB};

const PARTITIONS: u32 = 8;
const WIDE: Topic = Topic {
    partitions: PARTITIONS,
    ..Topic::PLAIN
};

fn longest_send(archive: &Archive) -> u64 {
    let waits = (0..PARTITIONS as usize).flat_map(|producer| archive.site.waits(producer));
    *waits.max().expect("a send")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_poll_reads_little_more_than_its_message() {
    const MESSAGE: u64 = 10 * KB;
    let mut archive = Archive::new(Topic::PLAIN, &[]);
    archive.fill(400 * MESSAGE, MESSAGE);
    archive.site.play.run(1_000);
    archive.write_back();
    archive.restart();
    let mut read_by_poll = |offset| {
        let cost = archive.measure(|archive| _ = archive.poll_one(PollFrom::Offset(offset)));
        cost.read
    };
    let apart = [170, 3, 91, 48].map(&mut read_by_poll);
    let in_sequence = (200..300).map(read_by_poll).sum::<u64>() / 100;
    println!("{apart:?} bytes apart, {in_sequence} in sequence");
    assert!(apart.iter().all(|bytes| *bytes <= 128 * KB));
    assert!(2 * in_sequence <= 3 * MESSAGE);
    archive.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_index_that_a_power_cut_has_torn_is_rebuilt_once() {
    const MESSAGE: u64 = 10 * KB;
    const HISTORY: u64 = 400 * MESSAGE;
    let mut archive = Archive::new(Topic::PLAIN, &[]);
    archive.fill(HISTORY, MESSAGE);
    // The power fails behind each simulated stop.
    archive.restart();
    // The first poll reads from the last entry before its message, and starts the rebuild.
    let first = archive.measure(|archive| {
        archive.poll_one(PollFrom::Offset(170));
        archive.site.play.run(1_000);
    });
    let later = [3, 91, 48].map(|offset| {
        let cost = archive.measure(|archive| _ = archive.poll_one(PollFrom::Offset(offset)));
        cost.read
    });
    assert!(first.read <= HISTORY + 180 * MESSAGE, "{first:?}");
    assert!(later.iter().all(|bytes| *bytes <= 128 * KB), "{later:?}");
    archive.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_poll_that_outlasts_its_deadline_is_no_empty_success() {
    let refused = refusals_of_twelve_cold_polls(|archive| {
        archive.site.play.run(1_000);
        archive.write_back();
    });
    assert!((1..12).contains(&refused), "{refused} refusals");
    // The power cut behind the stop may tear the index, whose rebuild can delay every poll.
    assert!(refusals_of_twelve_cold_polls(|_| ()) > 0);
}

fn refusals_of_twelve_cold_polls(before_restart: impl FnOnce(&mut Archive)) -> usize {
    let mut archive = Archive::new(Topic::PLAIN, &[]);
    archive.fill(24 * LARGE, LARGE);
    before_restart(&mut archive);
    archive.restart();
    archive.chill(100 * KB);
    let begin = |reader: u64| archive.begin_poll(0, PollFrom::Offset(2 * reader), 1);
    let tokens: Vec<_> = (0..12).map(begin).collect();
    archive.wait(|play| tokens.iter().all(|token| play.answer(*token).is_some()));
    let answers = tokens.iter().filter_map(|token| archive.polled(*token));
    let refused = answers.filter(Vec::is_empty).count();
    archive.chill(100 * MB);
    archive.finish();
    refused
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_sustained_load_of_persisted_batches_is_written_little_more_than_twice() {
    const BATCH: u64 = 50 * KB;
    let topic = Topic {
        durability: "persisted",
        ..Topic::PLAIN
    };
    let mut archive = Archive::new(topic, &[]);
    // This uses up the allowance of the redo files.
    archive.fill(12 * MB, BATCH);
    archive.chill(25 * MB);
    archive.add_producers(BATCH);
    let start = archive.site.mark();
    let cost = archive.measure(|archive| archive.site.write(5 * MB));
    let times = cost.written as f64 / archive.site.acknowledged(&start) as f64;
    println!("{times:.2} x bytes");
    assert!(times <= 2.5);
    archive.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn consumers_that_replay_get_what_producers_leave_of_the_disk() {
    const DISK: u64 = 2_500 * KB;
    const SECONDS: u64 = 15;
    /// The number of batches in each partition. The disk cannot read them all in that time.
    const BATCHES: u64 = 20;
    const OFFERED: u64 = 800 * KB;
    let mut archive = Archive::new(WIDE, &[]);
    archive.fill(u64::from(PARTITIONS) * BATCHES * LARGE, LARGE);
    archive.restart();
    archive.add_producers(OFFERED / 2 / u64::from(PARTITIONS));
    archive.site.pace(500);
    archive.chill(DISK);
    let start = archive.site.mark();
    let mut offsets = [0; PARTITIONS as usize];
    let mut polls = [None; PARTITIONS as usize];
    for _ in 0..SECONDS * 1_000 {
        for (partition, (offset, poll)) in (0..).zip(offsets.iter_mut().zip(&mut polls)) {
            if *offset >= BATCHES {
                continue;
            }
            // A tenth of a second of this disk, which has a tenth of the benchmark's rate.
            let begin = || archive.begin_poll(partition, PollFrom::Offset(*offset), 1);
            let token = *poll.get_or_insert_with(begin);
            if let Some(batches) = archive.polled(token) {
                *offset += batches.len() as u64;
                *poll = None;
            }
        }
        archive.site.send();
        archive.site.advance();
    }
    let written = archive.site.acknowledged(&start) / SECONDS;
    let read = offsets
        .iter()
        .map(|offset| BATCHES.min(*offset))
        .sum::<u64>()
        * LARGE
        / SECONDS;
    println!(
        "{written} bytes a second written, {read} read; a send of {} ms",
        longest_send(&archive)
    );
    assert!(8 * written >= 7 * OFFERED);
    assert!(
        2 * read >= DISK - OFFERED && !offsets.contains(&0),
        "{offsets:?}"
    );
    archive.site.finish(&start);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn producers_at_twice_the_rate_of_the_disk_are_slowed_evenly() {
    const DISK: u64 = 4 * MB;
    const SECONDS: u64 = 12;
    let mut archive = Archive::new(WIDE, &[]);
    archive.site.make_files(PARTITIONS);
    archive.add_producers(LARGE);
    archive
        .site
        .pace(1_000 * u64::from(PARTITIONS) * LARGE / (2 * DISK));
    archive.chill(DISK);
    let start = archive.site.mark();
    // At first the page cache takes more than the disk does.
    archive.site.run_for(8_000);
    let steady = archive.site.mark();
    for _ in 0..SECONDS * 1_000 {
        archive.site.send();
        archive.site.advance();
    }
    let rate = archive.site.acknowledged(&steady) / SECONDS;
    archive.site.run_for(0);
    let longest = longest_send(&archive);
    println!("{rate} bytes a second; a send of {longest} ms");
    assert!(longest <= 2_000 && 100 * rate >= 85 * DISK);
    archive.site.finish(&start);
}
