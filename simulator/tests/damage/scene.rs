//! A cluster that has stored data of every kind, and the folders that its end leaves.

use biplane_partition_plane::CommitReplay;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::options::MachineKind;
use biplane_simulator::overrides;
use biplane_simulator::play::{Entries, Play};
use biplane_wire::Operation;

use super::client::Client;
use super::contents::Expected;

/// The topics with messages: a `replicated` and a `persisted` one.
pub(super) const WRITTEN: [u32; 2] = [0, 1];
/// Its predecessor 2 is never written to.
const DELETED: u32 = 3;
/// Milliseconds after which every write is synced, and recorded as such.
const SYNCED: u64 = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Kill,
    PowerCut,
    Stop,
}

impl Ending {
    pub(super) const ALL: [Self; 3] = [Self::Kill, Self::PowerCut, Self::Stop];

    /// Takes all nodes down.
    pub(super) fn end(self, play: &mut Play, nodes: u8) {
        for node in 0..nodes {
            match self {
                Self::Kill => play.crash(node, CrashMode::KeepAll),
                Self::PowerCut => play.crash(node, CrashMode::Torn),
                Self::Stop => play.stop(node),
            }
        }
        let is_down = |play: &Play| (0..nodes).all(|node| !play.is_running(node));
        assert!(play.run_while_not(20_000, is_down), "the nodes stop");
    }
}

/// Where a cluster has the batches of a `persisted` topic until their checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Batches {
    /// In the prepare log, as small ones.
    Logged,
    /// Only in the segment, as large ones.
    Placed,
}

impl Batches {
    pub(super) fn setting(self) -> &'static str {
        match self {
            Self::Logged => "placed=1000000",
            Self::Placed => "placed=0",
        }
    }
}

pub(super) struct Scene {
    /// All its nodes are down.
    pub(super) play: Play,
    pub(super) ending: Ending,
    pub(super) folders: Vec<Entries>,
    pub(super) expected: Expected,
}

struct Writer {
    client: Client,
    expected: Expected,
}

impl Scene {
    /// An odd seed adds purges and a snapshot of the metadata. An even seed ends under load.
    pub(super) fn play(seed: u64, nodes: u8, batches: Batches, ending: Ending) -> Self {
        let mut play = Play::with(seed, nodes, MachineKind::Planes, |options| {
            (options.clients, options.tiny_limits) = (0, true);
            for setting in ["heldfor=12000", batches.setting()] {
                overrides::apply(options, setting).expect("a setting");
            }
        });
        play.run(500);
        let mut writer = Writer {
            client: Client::new(play, nodes, 0),
            expected: Expected::default(),
        };
        let is_odd = seed % 2 == 1;
        writer.create_topics();
        if is_odd {
            writer.purge_and_snapshot();
        }
        writer.write();
        writer.client.play.run(SYNCED);
        if nodes == 1 {
            writer.write_shared_commits();
        }
        let Writer {
            mut client,
            mut expected,
        } = writer;
        if !is_odd {
            let sent = WRITTEN.map(|topic| client.send(topic).expect("a send"));
            expected.recent.extend(sent);
            client.play.run(60);
        }
        let mut play = client.play;
        ending.end(&mut play, nodes);
        let pending = CommitReplay::read(play.disk(0), false).expect("a sound disk");
        assert_eq!(
            pending.is_some_and(|it| !it.folders.is_empty()),
            nodes == 1 && ending != Ending::Stop,
            "a single node crashes with writes that only its redo files have"
        );
        Self {
            folders: (0..nodes).map(|node| play.folder(node)).collect(),
            play,
            ending,
            expected,
        }
    }
}

impl Writer {
    fn create_topics(&mut self) {
        self.client.create_stream().expect("a creation");
        for (topic, durability) in (0..).zip(["replicated", "persisted", "replicated"]) {
            let name = format!("topic-{topic}");
            self.create_topic(&name, durability);
            self.expected.synced.topics.insert(topic, name);
        }
        self.create_and_delete_topic();
    }

    fn create_topic(&mut self, name: &str, durability: &str) {
        let created = self.client.create_topic(name, durability);
        created.expect("a creation");
    }

    fn create_and_delete_topic(&mut self) {
        self.create_topic("deleted", "replicated");
        self.client.send(DELETED).expect("a send");
        let deleted = self.client.change_topic(Operation::DeleteTopic, DELETED);
        deleted.expect("a deletion");
    }

    fn purge_and_snapshot(&mut self) {
        let has_snapshot =
            |files: Vec<(String, u64)>| files.iter().any(|it| it.0.ends_with(".bin"));
        while !has_snapshot(self.client.play.files(0)) {
            self.client.login_again();
        }
        for topic in WRITTEN {
            self.send(topic, 8);
            self.store(topic, 4, 7);
            let purged = self.client.change_topic(Operation::PurgeTopic, topic);
            purged.expect("a purge");
        }
        self.expected.synced.messages.clear();
        self.expected.synced.offsets.clear();
    }

    /// Fills segments and offset files, and then writes what a cluster keeps only in its logs.
    fn write(&mut self) {
        for topic in WRITTEN {
            self.send(topic, 15);
            self.store(topic, 1, 2);
            self.store(topic, 2, 3);
            self.store(topic, 3, 4);
            self.delete_offset(topic, 2);
        }
        self.client.play.run(SYNCED);
        for round in 0..4 {
            for topic in WRITTEN {
                self.send(topic, 1);
                self.store(topic, 1, 10 + round);
            }
            self.client.play.run(300);
        }
    }

    /// A single node has synced these when it answers, but only in its redo files.
    fn write_shared_commits(&mut self) {
        let [_, persisted] = WRITTEN;
        for offset in [15, 16] {
            self.send(persisted, 1);
            self.store(persisted, 1, offset);
        }
    }

    fn send(&mut self, topic: u32, count: u32) {
        for _ in 0..count {
            let sent = self.client.send(topic).expect("a send");
            self.expected.synced.messages.insert(sent);
        }
    }

    fn store(&mut self, topic: u32, consumer: u32, offset: u64) {
        let stored = self.client.store_offset(topic, consumer, offset);
        stored.expect("a store");
        self.expected
            .synced
            .offsets
            .insert((topic, consumer), offset);
    }

    fn delete_offset(&mut self, topic: u32, consumer: u32) {
        let deleted = self.client.delete_offset(topic, consumer);
        deleted.expect("a deletion");
        self.expected.synced.offsets.remove(&(topic, consumer));
    }
}
