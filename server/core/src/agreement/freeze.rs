//! Advances a [freeze](crate::freeze) through its phases, based on the nodes' reports.
//!
//! A freeze makes the cluster refuse writes and polls, so that a last run of `biplane backup`
//! copies every *confirmed* write: each one whose client got a success reply. In `Closing`, nodes
//! answer the requests that they have admitted. In `Sealed`, they confirm no more writes and sync
//! their files. The freeze is `Complete` when a majority has synced the same ops. Any node may find
//! that a phase is over, and the others take over (*adopt*) its record. So a freeze continues
//! without the command-line tool, and without the primary that began it.
//!
//! A *thaw* undoes a freeze: `Thawing` lasts until a majority has stored it, and then the cluster
//! is `Open`. The *record* has the last freeze or thaw command (the operator's *order*) and its
//! phase.

mod progress;

use biplane_journal::{DiskCompletion, DiskView};
use biplane_vsr::{Config, Quorums, ReplicaSet};
use biplane_wire::{Command, Message, ReplicaId, View};
use tracing::{info, warn};

use super::peers::{Peers, Support};
use super::report::{FreezeProgress, FreezeStatus, Report};
use super::small_file::{FileQueue, SmallFile};
use crate::clients::{Admission, Pending};
use crate::freeze::{FreezeRecord, FreezeReport, Phase};
use crate::monitor::Planes;
use crate::{Output, checked_json};

/// The heartbeat timeouts after which `Closing` ends although a node has unanswered requests.
const CLOSING_TIMEOUTS: u64 = 2;
/// Measuring the progress visits every partition, so this many of them delay the next measurement
/// by a tick.
const PARTITIONS_PER_TICK: u64 = 500;

/// This node's part in a freeze.
#[derive(Debug)]
pub(crate) struct Freezing {
    /// The latest freeze record that this node knows.
    record: FreezeRecord,
    /// The record on disk, or `None` while the file is damaged.
    file: SmallFile<Option<FreezeRecord>>,
    /// The tick at which the record last changed.
    changed_at: u64,
    /// How far the planes have come since the record last changed.
    progress: FreezeProgress,
    /// The tick of the next measurement of the progress.
    due: u64,
    /// Whether the node has heard enough peers since its start to know of any complete freeze.
    is_informed: bool,
    /// Which client requests the node accepts. Until it is informed, it serves no messages or
    /// offsets (`MayHaveMissedFreeze`). While it is `Closed` it refuses new requests.
    admission: Admission,
    /// While this node is sealed: the peers that have not reported the same, and may confirm
    /// writes.
    unsealed: ReplicaSet,
}

fn majority(config: &Config) -> usize {
    Quorums::new(config.replica_count).view_change.into()
}

/// Returns the freeze status of each peer whose roster has the same size, and whose report is
/// current.
fn peer_statuses(peers: &Peers) -> impl Iterator<Item = (ReplicaId, FreezeStatus)> {
    peers.iter().filter_map(|peer| {
        let report = peer.current_report()?;
        let is_same_roster = report.settings.nodes == peers.settings().nodes;
        is_same_roster.then(|| (peer.id, report.freeze.unwrap_or_default()))
    })
}

impl Freezing {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let stored = FreezeRecord::read(disk);
        let mut freezing = Self {
            record: FreezeRecord::default(),
            file: SmallFile::new(FreezeRecord::path(), FileQueue::Freeze, stored),
            changed_at: 0,
            progress: FreezeProgress::default(),
            due: 0,
            is_informed: false,
            admission: Admission::Open,
            unsealed: ReplicaSet::EMPTY,
        };
        // A damaged record counts as frozen, because another cluster may have taken over by now.
        freezing.adopt(FreezeRecord::or_frozen(stored), 0);
        freezing
    }

    #[inline]
    pub(crate) fn admission(&self) -> Admission {
        self.admission
    }

    /// Whether an outgoing frame must be dropped, because it is a `PrepareOk` that would help a
    /// peer to confirm a write after this node was sealed.
    #[inline]
    pub(crate) fn withholds_ack(&self, to: ReplicaId, frame: &Message) -> bool {
        self.unsealed.contains(to) && frame.command() == Command::PrepareOk
    }

    /// Returns the peers whose frames this sealed node drops until they are sealed too.
    #[inline]
    pub(super) fn unsealed(&self) -> ReplicaSet {
        self.unsealed
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.record.is_frozen()
    }

    /// Returns the id of the freeze, once it is complete.
    pub(crate) fn completed_id(&self) -> Option<String> {
        let is_complete = self.record.phase == Phase::Complete;
        self.record.id().filter(|_| is_complete)
    }

    /// Begins a freeze on the metadata primary of `view`.
    pub(super) fn freeze(&mut self, view: View, now_micros: u64, now: u64) {
        self.adopt(self.record.freeze(view, now_micros), now);
    }

    /// Begins to undo a freeze on the metadata primary of `view`.
    pub(super) fn thaw(&mut self, view: View, now: u64) {
        self.adopt(self.record.thaw(view), now);
    }

    /// Replaces the record, and logs a change of the phase.
    fn adopt(&mut self, record: FreezeRecord, now: u64) {
        let before = std::mem::replace(&mut self.record, record);
        if before == record {
            return;
        }
        self.changed_at = now;
        // Peers read the progress as belonging to the record beside it, so it is measured anew.
        self.progress = FreezeProgress::default();
        self.admission = self.current_admission();
        let freeze = record.id();
        match record.phase {
            phase if phase == before.phase => {}
            Phase::Complete => warn!(freeze, "the cluster is frozen, and refuses applications"),
            Phase::Open => warn!(freeze, "the freeze is undone"),
            phase => info!(freeze, ?phase, "the freeze proceeds"),
        }
    }

    fn current_admission(&self) -> Admission {
        match self.record.phase {
            Phase::Open if self.is_informed => Admission::Open,
            Phase::Open => Admission::MayHaveMissedFreeze,
            Phase::Closing => Admission::Closed,
            Phase::Sealed | Phase::Complete | Phase::Thawing => Admission::Sealed,
        }
    }

    /// Returns this node's freeze status.
    fn status(&self) -> FreezeStatus {
        FreezeStatus {
            record: self.record,
            is_stored: *self.file.stored() == Some(self.record),
            rest: self.progress,
        }
    }

    /// Returns the status for the node report, which omits it if there never was a freeze command.
    fn reported(&self) -> Option<FreezeStatus> {
        (self.record != FreezeRecord::default()).then(|| self.status())
    }

    /// Returns whether `done` has stored the record.
    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) -> bool {
        self.file.on_completion(done, now).is_some()
    }

    /// Merges the peers' records, moves to the next phase if this one is over, and stores and
    /// reports the result. `has_feature` says whether the feature level allows freezes.
    pub(super) fn update(
        &mut self,
        peers: &mut Peers,
        has_feature: bool,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) {
        // Until the feature level allows freezes, none can have begun, so there is nothing to
        // learn.
        self.is_informed = self.is_informed || !has_feature || peers.hears_majority(config);
        let reported = peer_statuses(peers).map(|(_, status)| status.record);
        self.adopt(reported.fold(self.record, FreezeRecord::merge), now);
        if let Some(phase) = self.next_phase(peers, config, now) {
            let mut record = self.record;
            record.phase = phase;
            self.adopt(record, now);
        }
        self.admission = self.current_admission();
        let is_sealed = |report: &Report| {
            report
                .freeze
                .is_some_and(|status| status.record.is_sealed())
        };
        self.unsealed = peers.matching(|peer| {
            self.record.is_sealed() && peer.support(is_sealed) != Support::Present
        });
        let encode =
            |record: &Option<FreezeRecord>| Some(checked_json::encode(record).into_bytes());
        let write = self.file.store(&Some(self.record), encode, now);
        out.extend(write.map(Output::Disk));
        peers.set_freeze(self.reported());
    }

    /// Returns the freeze status of this node and of the peers with a current report.
    fn all_statuses(&self, peers: &Peers, config: &Config) -> Vec<(ReplicaId, FreezeStatus)> {
        let own = (config.replica, self.status());
        peer_statuses(peers).chain([own]).collect()
    }

    /// Returns the next phase if the current one is over. Only a command ends `Complete` or `Open`.
    fn next_phase(&self, peers: &Peers, config: &Config, now: u64) -> Option<Phase> {
        if matches!(self.record.phase, Phase::Complete | Phase::Open) {
            return None;
        }
        let all = self.all_statuses(peers, config);
        let following = all.iter().map(|(_, status)| status);
        let following = following.filter(|status| status.record == self.record);
        let stored = following.clone().filter(|status| status.is_stored);
        match self.record.phase {
            Phase::Closing => {
                let timeout = CLOSING_TIMEOUTS * u64::from(config.timers.heartbeat);
                let answered = following
                    .clone()
                    .filter(|status| status.rest != FreezeProgress::Answering);
                let is_over = answered.count() == all.len() || now >= self.changed_at + timeout;
                (is_over && following.count() >= majority(config)).then_some(Phase::Sealed)
            }
            // Every confirmed write is in the log of at least one node of any majority. So if a
            // majority has synced the same ops, those include all confirmed writes.
            Phase::Sealed => {
                let synced =
                    stored.filter(|status| matches!(status.rest, FreezeProgress::Synced(_)));
                let equals =
                    |one: &FreezeStatus| synced.clone().filter(|other| **other == *one).count();
                (synced.clone().map(equals).max() >= Some(majority(config)))
                    .then_some(Phase::Complete)
            }
            _ => (stored.count() >= majority(config)).then_some(Phase::Open),
        }
    }

    /// Whether a freeze is under way, and it is time to measure its progress again.
    #[inline]
    pub(super) fn is_measurement_due(&self, now: u64) -> bool {
        self.record.phase <= Phase::Sealed && now >= self.due
    }

    /// Measures how far the planes have come. Returns whether the planes have new ops to sync.
    pub(super) fn measure_progress(
        &mut self,
        planes: Planes<'_>,
        pending: &Pending,
        now: u64,
    ) -> bool {
        self.due = now + 1 + planes.partitions.groups().count() as u64 / PARTITIONS_PER_TICK;
        let before = self.progress;
        self.progress = if pending.has_unanswered_request() {
            FreezeProgress::Answering
        } else {
            progress::measure(before, planes)
        };
        matches!(self.progress, FreezeProgress::Syncing(_)) && self.progress != before
    }

    /// Returns the state of the freeze, for `biplane status` and `biplane freeze`.
    pub(super) fn report(&self, peers: &Peers, config: &Config) -> FreezeReport {
        FreezeReport {
            state: self.record.phase.into(),
            id: self.record.id(),
            since: self.record.since,
            waits_for: self.waits_for(peers, config),
        }
    }

    /// Describes what the last command still waits for, or returns `None` if it has taken effect.
    fn waits_for(&self, peers: &Peers, config: &Config) -> Option<String> {
        let mut all = self.all_statuses(peers, config);
        all.sort_by_key(|(node, _)| *node);
        let has_stored = |status: &FreezeStatus| status.record == self.record && status.is_stored;
        let stored = all.iter().filter(|(_, status)| has_stored(status)).count();
        if self.record == FreezeRecord::default() {
            return None;
        } else if stored < majority(config) || self.record.phase == Phase::Thawing {
            return Some("a majority of the nodes to store the order".to_owned());
        } else if self.record.phase > Phase::Sealed {
            return None;
        }
        let task = |(node, status): &(ReplicaId, FreezeStatus)| {
            let task = match status.rest {
                FreezeProgress::Answering => "answer what it has admitted",
                _ if self.record.phase == Phase::Closing => return None,
                FreezeProgress::Applying => "be ready and have all ops",
                FreezeProgress::Syncing(_) => "sync its files",
                FreezeProgress::Synced(_) => return None,
            };
            Some(format!("replica {node} to {task}"))
        };
        let tasks: Vec<String> = all.iter().filter_map(task).collect();
        Some(if tasks.is_empty() {
            "a majority of the nodes to have the same ops".to_owned()
        } else {
            tasks.join(", ")
        })
    }

    pub(super) fn check_invariants(&self) {
        match self.record.phase {
            Phase::Open => assert!(!self.admission.is_frozen(), "only a freeze closes a node"),
            _ => assert_eq!(
                self.admission,
                self.current_admission(),
                "admission follows the phase of a freeze"
            ),
        }
    }
}
