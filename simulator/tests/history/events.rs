//! Each event with one and ten times the history: no cost grows by more than half.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::PollFrom;
use biplane_wire::{Operation, TlvKind};

use super::archive::{Archive, Cost, LARGE, NODES, Topic, segments};
use super::{KB, MB, MIB};
use crate::requests;

const HISTORY: u64 = 3 * MB;
const MISSED: u64 = 2 * MB;
const DISK: u64 = 5 * MB;
/// Smaller costs count as these. They depend on where a timer or a segment happens to end.
const FLOOR: Cost = Cost {
    read: 2 * LARGE,
    written: 2 * LARGE,
    memory: MIB,
    milliseconds: 1_500,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Stop,
    Start,
    Search,
    Healing,
    Kill,
    PowerCut,
    Failover,
    CatchUp,
    /// The primary dies as a backup returns.
    FailoverInCatchUp,
    Refill,
    Retention,
}

impl Event {
    const ALL: [Self; 11] = [
        Self::Search,
        Self::Healing,
        Self::Stop,
        Self::Start,
        Self::Kill,
        Self::PowerCut,
        Self::Failover,
        Self::CatchUp,
        Self::FailoverInCatchUp,
        Self::Refill,
        Self::Retention,
    ];

    /// A catch-up moves the missed bytes. How many are in memory or written when it ends depends on
    /// the timing of flushes.
    fn floor(self) -> Cost {
        match self {
            Self::CatchUp | Self::FailoverInCatchUp => Cost {
                read: MISSED,
                written: MISSED,
                memory: MISSED,
                ..FLOOR
            },
            _ => FLOOR,
        }
    }

    fn run(self, archive: &mut Archive) -> Cost {
        archive.restart();
        let cost = match self {
            Self::Stop => {
                send_once(archive);
                on_cold_disks(archive, |archive| archive.stop(&[0]))
            }
            Self::Start => {
                archive.stop(&NODES);
                on_cold_disks(archive, |archive| archive.start(&NODES))
            }
            Self::Search => search(archive),
            Self::Healing => healing(archive),
            Self::Kill => crash_of_backup(archive, CrashMode::KeepAll),
            Self::PowerCut => crash_of_backup(archive, CrashMode::LoseAll),
            Self::Failover => on_cold_disks(archive, failover),
            Self::CatchUp => {
                leave_behind(archive);
                on_cold_disks(archive, |archive| archive.start(&[1]))
            }
            Self::FailoverInCatchUp => {
                leave_behind(archive);
                on_cold_disks(archive, |archive| {
                    archive.site.play.start(1);
                    archive.site.play.run(300);
                    failover(archive);
                })
            }
            Self::Refill => refill(archive),
            Self::Retention => retention(archive),
        };
        println!("{self:?}: {cost:?}");
        archive.start(&NODES);
        cost
    }
}

fn on_cold_disks(archive: &mut Archive, event: impl FnOnce(&mut Archive)) -> Cost {
    archive.chill(DISK);
    archive.measure(|archive| {
        event(archive);
        // The bytes of what it has set off count too.
        archive.site.play.run(1_000);
    })
}

fn held_bytes(archive: &mut Archive) -> u64 {
    let files = archive.site.play.files(0).into_iter();
    files
        .filter_map(|(path, len)| path.ends_with(".log").then_some(len))
        .sum()
}

fn search(archive: &mut Archive) -> Cost {
    let middle = held_bytes(archive) / LARGE / 2;
    let time = archive.poll_one(PollFrom::Offset(middle));
    archive.restart();
    on_cold_disks(archive, |archive| {
        assert_eq!(archive.poll_one(PollFrom::Timestamp(time)), time);
    })
}

fn healing(archive: &mut Archive) -> Cost {
    let oldest = segments(&mut archive.site.play, 0).remove(0);
    assert!(archive.site.play.damage_segment(0, &oldest, KB));
    on_cold_disks(archive, |archive| {
        archive.poll_one(PollFrom::First);
        archive.settle();
    })
}

/// Leaves a batch that every node has written, and that no background sync has reached.
fn send_once(archive: &mut Archive) {
    archive.fill(LARGE, LARGE);
    archive.site.play.run(1_000);
}

fn crash_of_backup(archive: &mut Archive, mode: CrashMode) -> Cost {
    send_once(archive);
    archive.site.play.crash(1, mode);
    on_cold_disks(archive, |archive| archive.start(&[1]))
}

fn failover(archive: &mut Archive) {
    let primary = archive.site.play.primary(crate::site::group(0));
    archive.site.play.crash(primary, CrashMode::KeepAll);
    archive.settle();
}

/// Node 1 is down, and lacks what its peers have only on their disks.
fn leave_behind(archive: &mut Archive) {
    archive.stop(&[1]);
    archive.fill(MISSED, LARGE);
    archive.stop(&[0, 2]);
    archive.start(&[0, 2]);
}

/// For as many bytes as the small history has.
fn refill(archive: &mut Archive) -> Cost {
    archive.wait(|play| play.wipe(1));
    let cost = on_cold_disks(archive, |archive| archive.start(&[1]));
    let held = held_bytes(archive);
    Cost {
        read: cost.read * HISTORY / held,
        written: cost.written * HISTORY / held,
        milliseconds: cost.milliseconds * HISTORY / held,
        ..cost
    }
}

fn retention(archive: &mut Archive) -> Cost {
    let limit = held_bytes(archive) - 3 * MIB;
    let update = requests::update_topic("max_topic_size", TlvKind::U64, &limit.to_le_bytes());
    let admin = archive.site.log_in();
    on_cold_disks(archive, |archive| {
        archive
            .site
            .change(&admin, Operation::UpdateTopic, update.clone());
        // One interval of the cleaner.
        archive.site.play.run(62_000);
        assert!(held_bytes(archive) < limit + 2 * MIB);
    })
}

fn compare(topic: Topic) {
    // Retention takes whole segments.
    let applies = |event: &Event| *event != Event::Retention || topic.segment_bytes < HISTORY;
    let events: Vec<_> = Event::ALL.into_iter().filter(applies).collect();
    let [small, large] = [HISTORY, 10 * HISTORY].map(|history| {
        println!("{history} bytes in {topic:?}");
        let mut archive = Archive::new(topic, &[]);
        archive.fill(history, LARGE);
        // Until it is synced and has left the prepare log.
        archive.site.play.run(20_000);
        archive.write_back();
        let costs: Vec<_> = events.iter().map(|event| event.run(&mut archive)).collect();
        archive.finish();
        costs
    });
    let mut costly = Vec::new();
    for ((event, small), large) in events.into_iter().zip(small).zip(large) {
        let floor = event.floor();
        let grows = |part: fn(Cost) -> u64| 2 * part(large) > 3 * part(small).max(part(floor));
        let has_grown = grows(|cost| cost.read)
            || grows(|cost| cost.written)
            || grows(|cost| cost.memory)
            || grows(|cost| cost.milliseconds);
        if has_grown || (event == Event::CatchUp && 2 * large.read > 5 * MISSED) {
            costly.push(event);
        }
    }
    assert_eq!(costly, [], "{topic:?}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_event_pays_for_the_history_in_one_segment() {
    compare(Topic::PLAIN);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn no_event_pays_for_the_history_in_many_segments() {
    compare(Topic {
        segment_bytes: MIB,
        ..Topic::PLAIN
    });
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn no_event_pays_for_the_history_of_a_persisted_topic() {
    compare(Topic {
        durability: "persisted",
        segment_bytes: MIB,
        ..Topic::PLAIN
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_repair_ends_although_its_write_covers_only_a_part_of_an_unreadable_sector() {
    let mut archive = Archive::new(Topic::PLAIN, &[]);
    archive.fill(5 * KB, KB);
    archive.restart();
    let last_byte = held_bytes(&mut archive) - 1;
    let play = &mut archive.site.play;
    let segment = segments(play, 0).remove(0);
    assert!(play.break_sector(0, &segment, last_byte));
    archive.poll_one(PollFrom::Offset(4));
    archive.settle();
    archive.finish();
}
