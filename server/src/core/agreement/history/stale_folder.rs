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
use crate::core::agreement::report::{FolderAge, Report};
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
pub(in crate::core::agreement) enum StaleFolderAction {
    ReportLoss,
    Restart,
}

#[derive(Debug)]
pub(in crate::core::agreement) struct StaleFolderCheck {
    age: FolderAge,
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

impl StaleFolderCheck {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let counters = Counters::read(disk);
        Self {
            age: FolderAge::Unjudged,
            file: SmallFile::new(Counters::path(), FileQueue::Counters, counters.clone()),
            counters,
            has_changed: true,
            due: 0,
            newer: ReplicaSet::EMPTY,
            awaits_until: 0,
        }
    }

    /// An empty node leaves the history from which it has its counters.
    pub(super) fn forget(&mut self) {
        self.counters = Counters::default();
    }

    pub(super) fn age(&self) -> FolderAge {
        self.age
    }

    /// See [`biplane_vsr::Delays::awaited`].
    pub(in crate::core::agreement) fn awaited(&self, now: u64) -> ReplicaSet {
        if now < self.awaits_until {
            self.newer
        } else {
            ReplicaSet::EMPTY
        }
    }

    /// For the peers: the own counter only as far as it is durable.
    pub(super) fn reported(&self) -> Counters {
        Counters {
            own: self.file.stored().own,
            ..self.counters.clone()
        }
    }

    /// Whether votes of the metadata group are held back, since a verdict may be on its way.
    /// Partitions use a link only after its first report anyway.
    pub(in crate::core::agreement) fn withholds_votes(&self, peers: &Peers, now: u64) -> bool {
        let may_know_counter = |peer: &Peer| peer.is_first_report_pending(now) && !peer.is_older();
        match self.age {
            FolderAge::Unjudged => {
                self.counters.own.is_some() && peers.iter().any(may_know_counter)
            }
            FolderAge::Old => true,
            FolderAge::Excused | FolderAge::Cleared => false,
        }
    }

    #[inline]
    pub(super) fn on_request(&mut self, op: &DiskOp) {
        self.has_changed |= matches!(op, DiskOp::Write { .. } | DiskOp::Replace { .. });
    }

    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.on_completion(done, now);
    }

    pub(super) fn update(
        &mut self,
        peers: &Peers,
        levels: &Record,
        metadata: &Replica,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Option<StaleFolderAction> {
        let config = metadata.config();
        if config.replica_count == 1 {
            return None;
        }
        self.merge_counters(peers, levels, config.replica_count);
        let action = self.update_age(peers, metadata, now.tick);
        if now.tick >= self.due && self.file.is_idle(now.tick) {
            // A founder may still join another history, in which its counter would mean nothing.
            let has_history = !levels.is_founding || metadata.commit_max().0 > 0;
            if self.age == FolderAge::Cleared
                && has_history
                && std::mem::take(&mut self.has_changed)
            {
                self.counters.advance(config.replica, now.micros);
            }
            let encode = |counters: &Counters| Some(checked_json::encode(counters).into_bytes());
            if let Some(write) = self.file.store(&self.counters, encode, now.tick) {
                self.due = now.tick + config.timers.beat();
                out.push(Output::Disk(write));
            }
        }
        action
    }

    fn merge_counters(&mut self, peers: &Peers, levels: &Record, nodes: u8) {
        for peer in peers.iter() {
            if let Some(report) = peer.same_history_report() {
                self.counters.merge(peer.id, &report.counters, nodes);
            }
            let build = peer.same_history_report().map(Report::build_level);
            if peer.is_older() || build.is_some_and(|build| build <= Level::FIRST) {
                self.counters.note_lapse(peer.id);
            }
        }
        // A build without counters may be refilled, and its folder then looks older than it is.
        for (node, _) in levels.builds().filter(|(_, build)| *build <= Level::FIRST) {
            self.counters.reached.remove(&node.0);
        }
    }

    fn update_age(
        &mut self,
        peers: &Peers,
        metadata: &Replica,
        now: u64,
    ) -> Option<StaleFolderAction> {
        if self.age == FolderAge::Cleared {
            return None;
        }
        let config = metadata.config();
        if metadata.is_amnesic() {
            self.counters.own = None;
        }
        if self.age == FolderAge::Unjudged
            && self.counters.has_passed(config.replica, &self.counters)
        {
            warn!(
                "the data folder is an old copy; the node takes no part until its peers are here"
            );
            self.age = FolderAge::Old;
            self.due = now;
        }
        let quorum = Quorums::new(config.replica_count).view_change;
        let is_present = |peer: &Peer| peer.current_report().is_some() || peer.is_older();
        let present = peers.matching(is_present).len() + 1;
        if self.age != FolderAge::Old {
            let works = metadata.is_normal() && metadata.is_member() && present >= quorum;
            if works && !self.withholds_votes(peers, now) {
                self.age = FolderAge::Cleared;
                self.due = now;
            }
            return None;
        }
        let up_to_date = peers.matching(|peer| self.is_up_to_date(peer));
        self.counters.must_rejoin |= up_to_date.len() >= quorum;
        if self.counters.must_rejoin {
            return (self.file.stored().must_rejoin).then_some(StaleFolderAction::Restart);
        }
        (present == config.replica_count).then(|| {
            self.newer = up_to_date;
            self.awaits_until = now + AWAIT_TIMEOUTS * u64::from(config.timers.view_change_status);
            self.age = FolderAge::Excused;
            StaleFolderAction::ReportLoss
        })
    }

    /// Whether a peer remembers its promises, by all that is known here.
    fn is_up_to_date(&self, peer: &Peer) -> bool {
        let is_up_to_date = |report: &Report| match report.condition.age {
            _ if !report.condition.is_member => false,
            FolderAge::Unjudged => !self.counters.has_passed(peer.id, &report.counters),
            FolderAge::Old | FolderAge::Excused => false,
            FolderAge::Cleared => true,
        };
        peer.is_older() || peer.current_report().is_some_and(is_up_to_date)
    }

    pub(in crate::core::agreement) fn reason(&self) -> Option<Notice> {
        let message = "the data folder is older than what the other nodes remember of this one";
        let advice = "start the nodes that are down, on empty folders if their disks are lost";
        (self.age == FolderAge::Old).then(|| Notice::new("old_copy", message.to_owned(), advice))
    }
}
