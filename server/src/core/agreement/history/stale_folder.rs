//! Whether this node has started from an old copy of its folder.
//!
//! A working node raises a counter once a beat, and syncs it before it reports it. So no crash
//! takes it below what a peer remembers, and only a copy does.
//!
//! ```text
//!   Unjudged ──────────── works with a majority ─────────────► Cleared
//!       └─► Old ─► all are here, too few are sound ─► Excused ─┘
//!            └───► a quorum is sound ─► the node starts again, amnesic
//! ```

use biplane_journal::{DiskCompletion, DiskOp, DiskView};
use biplane_vsr::{Quorums, Replica, ReplicaSet};
use tracing::warn;

use crate::core::Output;
use crate::core::agreement::peers::{Peer, Peers};
use crate::core::agreement::report::{Age, Report};
use crate::core::agreement::small_file::{FileQueue, SmallFile};
use crate::core::checked_json;
use crate::core::counters::Counters;
use crate::core::level::{Level, Record};
use crate::core::monitor::Notice;
use crate::core::network::Moment;

/// View change timeouts for which an old copy awaits newer ones, as an election does absent nodes.
const AWAIT_TIMEOUTS: u64 = 12;

/// What the rest of the node has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core::agreement) enum Consequence {
    ReportLoss,
    StartAgain,
}

#[derive(Debug)]
pub(in crate::core::agreement) struct Copies {
    age: Age,
    counters: Counters,
    file: SmallFile<Counters>,
    /// The folder has changed since the own counter last rose.
    has_changed: bool,
    /// The tick from which the file may be written again.
    due: u64,
    /// The peers that were sound when this node was excused, and until when its groups await them.
    newer: ReplicaSet,
    awaits_until: u64,
}

impl Copies {
    pub(in crate::core::agreement) fn read(disk: &dyn DiskView) -> Self {
        let counters = Counters::read(disk);
        Self {
            age: Age::Unjudged,
            file: SmallFile::new(Counters::path(), FileQueue::Counters, counters.clone()),
            counters,
            has_changed: true,
            due: 0,
            newer: ReplicaSet::EMPTY,
            awaits_until: 0,
        }
    }

    /// An empty node leaves the history from which it has its counters.
    pub(in crate::core::agreement) fn forget(&mut self) {
        self.counters = Counters::default();
    }

    pub(in crate::core::agreement) fn age(&self) -> Age {
        self.age
    }

    /// See [`biplane_vsr::Delays::awaited`].
    pub(in crate::core::agreement) fn awaited(&self, now: u64) -> ReplicaSet {
        match now < self.awaits_until {
            true => self.newer,
            false => ReplicaSet::EMPTY,
        }
    }

    /// For the peers: the own counter only as far as it is durable.
    pub(in crate::core::agreement) fn reported(&self) -> Counters {
        Counters {
            own: self.file.stored().own,
            ..self.counters.clone()
        }
    }

    /// Whether votes of the metadata group are held back, since a verdict may be on its way.
    /// Partitions use a link only after its first report anyway.
    pub(in crate::core::agreement) fn withholds_votes(&self, peers: &Peers, now: u64) -> bool {
        let may_judge = |peer: &Peer| peer.owes_first_report(now) && !peer.is_older();
        match self.age {
            Age::Unjudged => self.counters.own.is_some() && peers.iter().any(may_judge),
            Age::Old => true,
            Age::Excused | Age::Cleared => false,
        }
    }

    #[inline]
    pub(in crate::core::agreement) fn note_request(&mut self, op: &DiskOp) {
        self.has_changed |= matches!(op, DiskOp::Write { .. } | DiskOp::Replace { .. });
    }

    #[inline]
    pub(in crate::core::agreement) fn note_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.note_completion(done, now);
    }

    pub(in crate::core::agreement) fn update(
        &mut self,
        peers: &Peers,
        levels: &Record,
        metadata: &Replica,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Option<Consequence> {
        let config = metadata.config();
        if config.replica_count == 1 {
            return None;
        }
        self.learn(peers, levels, config.replica_count);
        let consequence = self.judge(peers, metadata, now.tick);
        if now.tick >= self.due && self.file.is_idle(now.tick) {
            // A founder may still join another history, in which its counter would mean nothing.
            let has_past = !levels.is_founding || metadata.commit_max().0 > 0;
            if self.age == Age::Cleared && has_past && std::mem::take(&mut self.has_changed) {
                self.counters.advance(config.replica, now.micros);
            }
            let encode = |counters: &Counters| Some(checked_json::encode(counters).into_bytes());
            if let Some(write) = self.file.store(&self.counters, encode, now.tick) {
                self.due = now.tick + config.timers.beat();
                out.push(Output::Disk(write));
            }
        }
        consequence
    }

    fn learn(&mut self, peers: &Peers, levels: &Record, nodes: u8) {
        for peer in peers.iter() {
            if let Some(report) = peer.kin_report() {
                self.counters.merge(peer.id, &report.counters, nodes);
            }
            let build = peer.kin_report().map(Report::build_level);
            if peer.is_older() || build.is_some_and(|build| build <= Level::FIRST) {
                self.counters.note_lapse(peer.id);
            }
        }
        // A build without counters may be refilled, and its folder then looks older than it is.
        for (node, _) in levels.builds().filter(|(_, build)| *build <= Level::FIRST) {
            self.counters.reached.remove(&node.0);
        }
    }

    fn judge(&mut self, peers: &Peers, metadata: &Replica, now: u64) -> Option<Consequence> {
        if self.age == Age::Cleared {
            return None;
        }
        let config = metadata.config();
        if metadata.is_amnesic() {
            self.counters.own = None;
        }
        if self.age == Age::Unjudged && self.counters.has_passed(config.replica, &self.counters) {
            warn!(
                "the data folder is an old copy; the node takes no part until its peers are here"
            );
            self.age = Age::Old;
            self.due = now;
        }
        let quorum = Quorums::new(config.replica_count).view_change;
        let is_present = |peer: &Peer| peer.current_report().is_some() || peer.is_older();
        let present = peers.those(is_present).len() + 1;
        if self.age != Age::Old {
            let works = metadata.is_normal() && metadata.is_member() && present >= quorum;
            if works && !self.withholds_votes(peers, now) {
                self.age = Age::Cleared;
                self.due = now;
            }
            return None;
        }
        let sound = peers.those(|peer| self.is_sound(peer));
        self.counters.must_rejoin |= sound.len() >= quorum;
        if self.counters.must_rejoin {
            return (self.file.stored().must_rejoin).then_some(Consequence::StartAgain);
        }
        (present == config.replica_count).then(|| {
            self.newer = sound;
            self.awaits_until = now + AWAIT_TIMEOUTS * u64::from(config.timers.view_change_status);
            self.age = Age::Excused;
            Consequence::ReportLoss
        })
    }

    /// Whether a peer remembers its promises, by all that is known here.
    fn is_sound(&self, peer: &Peer) -> bool {
        let is_sound = |report: &Report| match report.condition.age {
            _ if !report.condition.is_member => false,
            Age::Unjudged => !self.counters.has_passed(peer.id, &report.counters),
            Age::Old | Age::Excused => false,
            Age::Cleared => true,
        };
        peer.is_older() || peer.current_report().is_some_and(is_sound)
    }

    pub(in crate::core::agreement) fn reason(&self) -> Option<Notice> {
        let message = "the data folder is older than what the other nodes remember of this one";
        let advice = "start the nodes that are down, on empty folders if their disks are lost";
        (self.age == Age::Old).then(|| Notice::new("old_copy", message.to_owned(), advice))
    }
}
