//! A placed batch is damaged on every node. The status names it, and `recover accept-damage` on one
//! node loses that batch alone.

use std::collections::BTreeSet;

use biplane_simulator::disk::CrashMode;
use biplane_simulator::options::MachineKind;
use biplane_simulator::overrides;
use biplane_simulator::play::{Entries, Play};

use super::client::Client;
use super::contents::payload;
use super::scene::{Batches, Ending};

/// Milliseconds in which every repair and election of the tiny timers ends.
const TIMEOUT: u64 = 12_000;
/// The last offset. All messages but the first are placed.
const LAST: u64 = 4;

/// Returns a client of three nodes whose `persisted` topic 0 has one synced message.
pub(super) fn persisted_topic(batches: Batches) -> (Client, (u32, u64, u128)) {
    let mut play = Play::with(1, 3, MachineKind::Planes, |options| {
        (options.clients, options.tiny_limits) = (0, false);
        for setting in ["heldfor=300", "diskslow=0", batches.setting()] {
            overrides::apply(options, setting).expect("a setting");
        }
    });
    play.run(500);
    let mut client = Client::new(play, 3, 0);
    client.create_stream().expect("a creation");
    client.create_topic("t", "persisted").expect("a creation");
    let first = client.send(0).expect("a send");
    client.play.run(3_500);
    (client, first)
}

/// A cluster that has ended, with the topic, offset and id of each message.
struct Ended {
    play: Play,
    sent: Vec<(u32, u64, u128)>,
}

impl Ended {
    /// The nodes end `pause` milliseconds after the last send.
    fn new(ending: Ending, pause: u64) -> Self {
        Self::with(|play| {
            play.run(pause);
            ending.end(play, 3);
        })
    }

    fn with(end: impl FnOnce(&mut Play)) -> Self {
        let (mut client, first) = persisted_topic(Batches::Placed);
        let mut sent = vec![first];
        for offset in 1..=LAST {
            client.store_offset(0, 1, offset - 1).expect("a store");
            sent.push(client.send(0).expect("a send"));
        }
        let mut play = client.play;
        end(&mut play);
        Self { play, sent }
    }

    /// Starts the nodes, each with the messages at these offsets damaged.
    fn start(&self, damaged: [&[u64]; 3]) -> Client {
        let mut folders = [0, 1, 2].map(|node| self.play.folder(node));
        for (folder, offsets) in folders.iter_mut().zip(damaged) {
            for offset in offsets {
                flip(folder, self.sent[*offset as usize].2);
            }
        }
        let mut client = Client::new(self.play.with_folders(&folders), 3, 100_000);
        (0..3).for_each(|node| client.play.start(node));
        client
    }

    /// All nodes get ready, take a send, and serve all but the `lost` offsets, also after a crash.
    fn expect_loss_of(&self, lost: &[u64], client: &mut Client) {
        assert!(client.settle(TIMEOUT), "{}", client.play.describe());
        let kept = self.sent.iter().filter(|it| !lost.contains(&it.1));
        let mut expected = BTreeSet::from_iter(kept.copied());
        for offset in [LAST + 1, LAST + 2] {
            client.forget_logins();
            let sent = client.send(0).expect("a send");
            assert_eq!(sent.1, offset);
            expected.insert(sent);
            for node in 0..3 {
                // A node may find the hole in its segment only at the first poll.
                let mut read = client.read(node);
                for _ in 0..20 {
                    if read.messages != expected {
                        client.play.run(200);
                        read = client.read(node);
                    }
                }
                assert_eq!(read.messages, expected, "n{node}");
                assert_eq!(read.offsets[&(0, 1)], LAST - 1);
            }
            Ending::PowerCut.end(&mut client.play, 3);
            (0..3).for_each(|node| client.play.start(node));
            assert!(client.settle(TIMEOUT), "{}", client.play.describe());
        }
        for node in 0..3 {
            let mut paths = client.play.folder(node).into_keys();
            // A quarantined segment or log would have its own name, and not that of a part of it.
            let is_whole = |path: &str| path.ends_with(".log") || path.ends_with(".wal");
            let quarantined = paths.find(|it| it.contains(".fenced.") && is_whole(it));
            assert_eq!(quarantined, None, "n{node}");
        }
    }
}

fn flip(folder: &mut Entries, id: u128) {
    let payload = payload(id);
    let mut segments = folder.iter_mut().filter(|(path, _)| path.ends_with(".log"));
    let byte = segments.find_map(|(_, bytes)| {
        let bytes = bytes.as_mut()?;
        let at = bytes.windows(payload.len()).position(|it| it == payload)?;
        bytes.get_mut(at)
    });
    *byte.expect("a segment has the message") ^= 1;
}

/// Waits until the status of `node` names the offset and the command.
fn expect_advice(client: &mut Client, node: u8, offset: u64) {
    let range = format!(r#""first_offset":{offset}"#);
    let mut status = String::new();
    let is_named = (0..TIMEOUT / 200).any(|_| {
        client.play.run(200);
        status = client.play.status(node).unwrap_or_default();
        status.contains("biplane recover accept-damage 0/0/0") && status.contains(&range)
    });
    assert!(is_named, "{status}");
}

fn accept_damage(client: &mut Client, node: u8) {
    client.play.crash(node, CrashMode::KeepAll);
    client.play.order_accept_damage(node);
    client.play.start(node);
}

fn lose(ended: &Ended, lost: &[u64], node: u8) {
    let mut client = ended.start([lost; 3]);
    expect_advice(&mut client, node, lost[0]);
    accept_damage(&mut client, node);
    ended.expect_loss_of(lost, &mut client);
    assert!(client.play.counted("losses reported") > 0);
    let mut paths = client.play.folder(node).into_keys();
    assert!(paths.any(|it| it.contains(".fenced.") && it.contains(".log.")));
}

#[test]
fn a_batch_that_is_damaged_on_all_nodes_is_lost_alone() {
    lose(&Ended::new(Ending::Kill, 50), &[2], 1);
}

/// The batches may be unflushed, flushed or synced, and the last one may be at the checkpoint.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn accepted_damage_costs_only_its_batches_wherever_they_are() {
    for (ending, pause) in [
        (Ending::PowerCut, 50),
        (Ending::PowerCut, 800),
        (Ending::Kill, 800),
        (Ending::Kill, 3_500),
        (Ending::Stop, 50),
    ] {
        let ended = Ended::new(ending, pause);
        for (node, lost) in [(0, &[1][..]), (1, &[LAST]), (2, &[2, 3])] {
            println!("{ending:?} after {pause} ms, {lost:?}");
            lose(&ended, lost, node);
        }
    }
}

/// The stop takes a checkpoint, so only the two killed nodes have the batches in their logs.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_batch_below_the_checkpoint_of_one_node_is_lost_alone() {
    let ended = Ended::with(|play| {
        Ending::Stop.end(play, 1);
        Ending::Kill.end(play, 3);
    });
    lose(&ended, &[2], 0);
    lose(&ended, &[LAST], 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn accepted_damage_spares_a_batch_that_a_peer_has() {
    let ended = Ended::new(Ending::Kill, 50);
    let mut client = ended.start([&[1, LAST], &[LAST], &[1, 2, LAST]]);
    expect_advice(&mut client, 0, LAST);
    accept_damage(&mut client, 0);
    ended.expect_loss_of(&[LAST], &mut client);

    // The only good copy is on a node that is down.
    let mut client = ended.start([&[2], &[2], &[]]);
    client.play.crash(2, CrashMode::KeepAll);
    accept_damage(&mut client, 0);
    assert!(!client.settle(TIMEOUT / 2));
    client.play.start(2);
    ended.expect_loss_of(&[], &mut client);
}
