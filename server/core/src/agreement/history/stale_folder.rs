//! Detects that this node has started from an old copy of its data folder, such as a disk snapshot.
//!
//! Such a node has forgotten ops that it acknowledged, and could help to elect a primary that lacks
//! them. To detect that, a working node raises a counter at most once per report interval, and
//! syncs it before it reports it. No crash can take the counter below the value that a peer
//! remembers, so a lower value proves an old copy. The diagram shows the states of [`FolderAge`].
//!
//! ```text
//!   Unjudged ───────────────── works with a majority ──────────────────► Cleared
//!       └─► Old ─► all nodes are here, too few are up to date ─► Excused ─┘
//!            └───► a quorum is up to date ─► the node restarts, amnesic
//! ```
//!
//! A node *works* while it is a member in status Normal, and hears a majority.

use biplane_journal::{DiskCompletion, DiskOp, DiskView};
use biplane_vsr::{Quorums, Replica, ReplicaSet};
use tracing::warn;

use crate::Output;
use crate::agreement::peers::{Peer, Peers};
use crate::agreement::report::{FolderAge, Report};
use crate::agreement::small_file::{FileQueue, SmallFile};
use crate::checked_json;
use crate::level::{Level, LevelRecord};
use crate::monitor::OperatorWarning;
use crate::network::Moment;
use crate::progress_counters::ProgressCounters;

/// The view change timeouts for which an old copy waits for peers with newer folders. An election
/// waits as long for absent nodes.
const AWAIT_TIMEOUTS: u64 = 12;

/// What the core must do about an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agreement) enum OldCopyAction {
    /// The cluster goes on with this folder, so the operator must learn that data may be lost.
    ReportLoss,
    /// The node must restart, and be refilled by its peers.
    Restart,
}

#[derive(Debug)]
pub(in crate::agreement) struct OldCopyCheck {
    age: FolderAge,
    /// This folder's counter, and the highest one that each node is known to have reached.
    counters: ProgressCounters,
    file: SmallFile<ProgressCounters>,
    /// Whether the folder has been written since this node's counter last rose.
    has_changed: bool,
    /// The first tick at which the file may be written again.
    due: u64,
    /// The peers that were up to date when this node became `Excused`.
    newer: ReplicaSet,
    /// The tick until which this node's groups wait for the `newer` peers.
    awaits_until: u64,
}

impl OldCopyCheck {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let counters = ProgressCounters::read(disk);
        Self {
            age: FolderAge::Unjudged,
            file: SmallFile::new(
                ProgressCounters::path(),
                FileQueue::OldCopyCounters,
                counters.clone(),
            ),
            counters,
            has_changed: true,
            due: 0,
            newer: ReplicaSet::EMPTY,
            awaits_until: 0,
        }
    }

    /// Resets the counters, when an empty node leaves the history from which it learned them.
    pub(super) fn forget(&mut self) {
        self.counters = ProgressCounters::default();
    }

    pub(super) fn age(&self) -> FolderAge {
        self.age
    }

    /// Returns the peers with newer folders, for which the first elections of this node's groups
    /// wait.
    pub(in crate::agreement) fn peers_with_newer_folders(&self, now: u64) -> ReplicaSet {
        if now < self.awaits_until {
            self.newer
        } else {
            ReplicaSet::EMPTY
        }
    }

    /// Returns the counters for the node report, with only the durable value of this node's own.
    pub(super) fn reported(&self) -> ProgressCounters {
        ProgressCounters {
            own: self.file.stored().own,
            ..self.counters.clone()
        }
    }

    /// Whether the metadata group must neither send nor accept `DoViewChange` messages: the folder
    /// is an old copy, or a peer's first report may be about to show that. Partitions need no such
    /// rule, because they use a link only after its first report.
    pub(in crate::agreement) fn withholds_votes(&self, peers: &Peers, now: u64) -> bool {
        let may_know_counter = |peer: &Peer| peer.is_first_report_pending(now) && !peer.is_older();
        match self.age {
            FolderAge::Unjudged => {
                self.counters.own.is_some() && peers.iter().any(may_know_counter)
            }
            FolderAge::Old => true,
            FolderAge::Excused | FolderAge::Cleared => false,
        }
    }

    /// Records that the planes write to the folder. The counter of an idle folder does not rise.
    #[inline]
    pub(super) fn on_request(&mut self, op: &DiskOp) {
        self.has_changed |= matches!(op, DiskOp::Write { .. } | DiskOp::Replace { .. });
    }

    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.on_completion(done, now);
    }

    /// Merges the peers' counters, updates the folder's age, and raises and stores this node's
    /// counter.
    pub(super) fn update(
        &mut self,
        peers: &Peers,
        levels: &LevelRecord,
        metadata: &Replica,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Option<OldCopyAction> {
        let config = metadata.config();
        if config.replica_count == 1 {
            return None;
        }
        self.merge_counters(peers, levels, config.replica_count);
        let action = self.update_age(peers, metadata, now.tick);
        if now.tick >= self.due && self.file.is_idle(now.tick) {
            // During a first boot (`is_founding`) the node may still join another history, in which
            // its counter would mean nothing.
            let has_history = !levels.is_founding || metadata.commit_max().0 > 0;
            if self.age == FolderAge::Cleared
                && has_history
                && std::mem::take(&mut self.has_changed)
            {
                self.counters.advance(config.replica, now.micros);
            }
            let encode =
                |counters: &ProgressCounters| Some(checked_json::encode(counters).into_bytes());
            if let Some(write) = self.file.store(&self.counters, encode, now.tick) {
                self.due = now.tick + config.timers.beat();
                out.push(Output::Disk(write));
            }
        }
        action
    }

    fn merge_counters(&mut self, peers: &Peers, levels: &LevelRecord, nodes: u8) {
        for peer in peers.iter() {
            if let Some(report) = peer.same_history_report() {
                self.counters.merge(peer.id, &report.counters, nodes);
            }
            if peer.is_older() {
                // The peer runs a build without counters, so its last counter stops being current.
                self.counters.record_build_without_counters(peer.id);
            }
        }
        // A node may be refilled under a build without counters. Its folder would then look older
        // than it is, so its last counter is dropped.
        for (node, _) in levels.builds().filter(|(_, build)| *build <= Level::FIRST) {
            self.counters.reached.remove(&node.0);
        }
    }

    /// Makes the transitions in the diagram at the top of this file.
    fn update_age(&mut self, peers: &Peers, metadata: &Replica, now: u64) -> Option<OldCopyAction> {
        if self.age == FolderAge::Cleared {
            return None;
        }
        let config = metadata.config();
        if metadata.is_amnesic() {
            // An amnesic replica already admits that it has lost data, and needs no such check.
            self.counters.own = None;
        }
        // The folder is an old copy if this node is known to have reached a higher counter.
        if self.age == FolderAge::Unjudged
            && self
                .counters
                .proves_old_copy(config.replica, &self.counters)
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
            // `must_rejoin` makes the node amnesic at its next start, so the restart waits until it
            // is durable.
            return self
                .file
                .stored()
                .must_rejoin
                .then_some(OldCopyAction::Restart);
        }
        (present == config.replica_count).then(|| {
            self.newer = up_to_date;
            self.awaits_until = now + AWAIT_TIMEOUTS * u64::from(config.timers.view_change_status);
            self.age = FolderAge::Excused;
            OldCopyAction::ReportLoss
        })
    }

    /// Whether `peer` is a member whose folder is no old copy, as far as this node knows.
    fn is_up_to_date(&self, peer: &Peer) -> bool {
        let is_up_to_date = |report: &Report| match report.condition.age {
            _ if !report.condition.is_member => false,
            FolderAge::Unjudged => !self.counters.proves_old_copy(peer.id, &report.counters),
            FolderAge::Old | FolderAge::Excused => false,
            FolderAge::Cleared => true,
        };
        peer.is_older() || peer.current_report().is_some_and(is_up_to_date)
    }

    /// Returns why this node fails its readiness check, if its folder is an old copy.
    pub(in crate::agreement) fn reason(&self) -> Option<OperatorWarning> {
        let message = "the data folder is older than what the other nodes remember of this one";
        let advice = "start the nodes that are down, on empty folders if their disks are lost";
        (self.age == FolderAge::Old)
            .then(|| OperatorWarning::new("old_copy", message.to_owned(), advice))
    }
}
