//! Determines which [`History`] this node's data belongs to, and which peers belong to another one.
//!
//! A cluster that starts again, empty or from the data that `biplane backup` has saved, begins a
//! new history. Nodes of two histories may have the same cluster name, roster and addresses, while
//! their logs have different content under the same op numbers. Replicating between them would
//! corrupt both. So only peer queries and reports pass to and from such a *foreign* peer, and no
//! other part of the agreement reads its reports. An empty node adopts the history of its peers.
//!
//! A history is named by its *origin*, the restore that it began with if any, and by an *id* that
//! the nodes choose in `proposal.rs`. A node's *claim* is what it knows about its own history.
//! `claim.rs` and `relation.rs` compare claims, `stale_folder.rs` detects an old copy within one
//! history, and `partition_folders.rs` informs the shards.
//!
//! To *adopt* a history is to take over its id and origin.

mod claim;
mod partition_folders;
mod proposal;
mod relation;
mod stale_folder;
mod warning;

use std::collections::BTreeMap;

use biplane_journal::{DiskCompletion, DiskOp, DiskPath, DiskView};
use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::{FolderOwner, History, Kinship, REGISTRY_FILE};
use biplane_vsr::{Quorums, Replica};
use tracing::info;

use self::claim::HistoryClaim;
use self::partition_folders::PartitionFolders;
use self::relation::{FolderState, LocalContext, PeerData};
pub(super) use self::stale_folder::{OldCopyAction, OldCopyCheck};
use super::features::Features;
use super::peers::{Peer, Peers, Relation};
use super::report::{Condition, ConfirmedId, HistoryStatus, Origin, Report};
use super::small_file::{FileQueue, SmallFile};
use crate::cluster_identity::ClusterIdentity;
use crate::level::LevelRecord;
use crate::monitor::OperatorWarning;
use crate::network::Moment;
use crate::{Output, checked_json, shard};

/// The file with the confirmed history id.
const FILE: &str = "roster.history";
/// The report intervals for which a node keeps running beside a quorum of foreign peers before it
/// exits, so that those peers warn about it too.
const EXIT_DELAY_INTERVALS: u64 = 3;

/// The history of this node's data folder.
#[derive(Debug)]
pub(super) struct ClusterHistory {
    origin: Option<Origin>,
    origin_file: SmallFile<Option<Origin>>,
    /// Whether the origin's file is damaged, so that the origin must be learned from the peers.
    is_origin_lost: bool,
    confirmed: Option<ConfirmedId>,
    id_file: SmallFile<Option<ConfirmedId>>,
    /// Whether damage has left neither the id nor the level record with the identity readable.
    is_id_lost: bool,
    /// Whether the folder has had partitions, so that it must not take part in a first boot.
    has_run: bool,
    /// The creation time of the oldest stream, which estimates the age of a history without an id.
    oldest_stream_at: Option<u64>,
    /// Whether foreign peers, if there are any, are the reason that this node cannot serve. That is
    /// so if this node and its other peers are no quorum, or if this node is no member yet: a
    /// restored node waits for all its peers.
    is_kept_from_serving: bool,
    join_state: JoinState,
    partition_folders: PartitionFolders,
    old_copy_check: OldCopyCheck,
}

/// Tracks whether this process has started among the nodes of another history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinState {
    /// The metadata replica has not reached status Normal since the start.
    Joining,
    /// Since this tick, foreign peers that share one history have formed a quorum.
    OutnumberedSince(u64),
    /// The node has worked in its cluster, so it keeps running if its peers' folders are swapped.
    Joined,
}

impl ClusterHistory {
    pub(super) fn read(disk: &dyn DiskView, metadata: &MetadataPlane) -> Self {
        let path = |name| DiskPath::new(name).expect("letters and a dot");
        let exists = |path: &DiskPath| disk.len(path) != Ok(None);
        let origin: Option<Origin> = checked_json::read(disk, &path(Origin::FILE));
        let stored: Option<ConfirmedId> = checked_json::read(disk, &path(FILE));
        let has_run = exists(&path(REGISTRY_FILE));
        let has_no_id = stored.is_none() && LevelRecord::read(disk).is_none();
        // A node normally learns a lost id from its peers. A single node recovers it from its
        // partition folders, because under a new id it would treat them as foreign.
        let is_alone = metadata.replica().config().replica_count == 1;
        let confirmed = if has_no_id && has_run && is_alone {
            id_from_partition_folders(metadata, disk)
        } else {
            stored
        };
        Self {
            is_origin_lost: origin.is_none() && exists(&path(Origin::FILE)),
            origin_file: SmallFile::new(path(Origin::FILE), FileQueue::Origin, origin.clone()),
            origin,
            confirmed,
            id_file: SmallFile::new(path(FILE), FileQueue::HistoryId, stored),
            is_id_lost: has_no_id && (exists(&path(FILE)) || exists(&LevelRecord::path())),
            has_run,
            oldest_stream_at: None,
            is_kept_from_serving: false,
            join_state: JoinState::Joining,
            partition_folders: PartitionFolders::default(),
            old_copy_check: OldCopyCheck::read(disk),
        }
    }

    #[inline]
    pub(super) fn on_disk_request(&mut self, op: &DiskOp) {
        self.old_copy_check.on_request(op);
    }

    /// Returns whether `done` has stored the origin or the id.
    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) -> bool {
        self.old_copy_check.on_completion(done, now);
        self.origin_file.on_completion(done, now).is_some()
            || self.id_file.on_completion(done, now).is_some()
    }

    pub(super) fn history(&self) -> History {
        let mut history = History::with_id(self.confirmed.map(|confirmed| confirmed.id));
        history.origin = self.origin.as_ref().map(|origin| origin.digest);
        history
    }

    pub(super) fn old_copy_check(&self) -> &OldCopyCheck {
        &self.old_copy_check
    }

    /// Returns the input that gives the shards the history, if its id has changed.
    pub(super) fn take_history_change(&mut self) -> Option<shard::Input> {
        self.partition_folders.announce(self.history())
    }

    /// Returns the input that makes the shards clean up unknown partition folders, once per
    /// process.
    pub(super) fn take_folder_cleanup(&mut self, metadata: &MetadataPlane) -> Option<shard::Input> {
        self.partition_folders.sweep(metadata)
    }

    /// Whether the folder has a stored origin, and so descends from `biplane restore`.
    pub(super) fn is_restored(&self) -> bool {
        self.origin_file.stored().is_some()
    }

    /// Whether an empty node has durably chosen the history from which it will be refilled.
    pub(super) fn is_decided(&self, peers: &Peers) -> bool {
        *self.origin_file.stored() == self.origin
            && *self.id_file.stored() == self.confirmed
            && peers
                .iter()
                .all(|peer| peer.relation() != Relation::Joinable)
    }

    /// Adopts the peers' history if this node may, and sets each peer's [`Relation`]. This call
    /// hides the reports of foreign peers, so it must run before anything else reads reports.
    pub(super) fn classify_peers(
        &mut self,
        peers: &mut Peers,
        features: &mut Features,
        metadata: &MetadataPlane,
    ) {
        let replica = metadata.replica();
        let record = features.record();
        let quorum = Quorums::new(replica.config().replica_count).view_change;
        let before = self.history().id;
        if metadata.is_empty() {
            self.adopt_from_peers(peers, quorum);
        } else {
            self.fill_in_from_peers(peers, record);
        }
        let own = LocalContext {
            folder: self.folder(peers, metadata),
            claim: self.claim(record),
            record,
        };
        peers.set_relations(|peer| own.relation(PeerData::of(peer)));
        let others = peers.matching(|peer| !peer.is_foreign()).len();
        self.is_kept_from_serving = others + 1 < quorum || !replica.is_member();
        // An empty node has left a history, so what it learned there no longer applies.
        if before.is_some() && before != self.history().id {
            features.forget(peers.settings().nodes);
            self.old_copy_check.forget();
        }
    }

    /// Classifies this node's folder.
    fn folder(&self, peers: &Peers, metadata: &MetadataPlane) -> FolderState {
        let replica = metadata.replica();
        let is_contested = |report| claim::incompatible_peers(report, peers) > 0;
        if !metadata.is_empty() {
            if replica.is_member() || replica.view().0 > 0 {
                FolderState::Used
            } else {
                FolderState::Unused
            }
        } else if self.confirmed.is_some() || self.origin.is_some() {
            FolderState::EmptyWithHistory
        } else if reports_with_data(peers).any(is_contested) {
            FolderState::EmptyAmidConflict
        } else {
            FolderState::EmptyWithoutHistory
        }
    }

    /// Returns this node's claim. A node that has lost its id accepts any id that its peers report.
    fn claim(&self, record: &LevelRecord) -> HistoryClaim {
        let mut claim = HistoryClaim::new(self.history(), record);
        claim.accepts_any_id |= self.is_id_lost;
        claim
    }

    /// Lets an empty node adopt the history of a quorum, or that of all peers with data once it has
    /// heard every peer. Fewer peers could not refill it anyway.
    fn adopt_from_peers(&mut self, peers: &Peers, quorum: u8) {
        let with_data = peers.matching(Peer::has_data).len();
        let is_heard = |peer: &Peer| peer.any_report().is_some() || peer.sends_no_reports();
        let heard = peers.matching(is_heard).len();
        let prevails = |report: &&Report| {
            let incompatible_peers = claim::incompatible_peers(report, peers);
            with_data - incompatible_peers >= quorum
                || incompatible_peers == 0 && peers.iter().all(is_heard)
        };
        let prevailing = reports_with_data(peers).filter(prevails);
        if let Some(report) = prevailing.max_by_key(|report| report.history().id) {
            self.origin.clone_from(&report.origin);
            if self.history().compare(report.history()) != Kinship::Same {
                self.confirmed = report.confirmed();
            }
        } else if reports_with_data(peers).next().is_none() && heard + 1 >= quorum && !self.has_run
        {
            // A quorum is here and no peer reports a history, so this may be a first boot.
            self.origin = None;
            self.confirmed = None;
        }
    }

    /// Lets a node with data learn a missing id or origin from *compatible* peers: those for which
    /// nothing shows another history. Such a node never changes its history.
    fn fill_in_from_peers(&mut self, peers: &Peers, record: &LevelRecord) {
        for report in reports_with_data(peers) {
            let mut own = self.claim(record);
            let lacks_origin = self.is_origin_lost && self.origin.is_none();
            if lacks_origin {
                own.history.origin = report.history().origin;
            }
            if HistoryClaim::of_report(report).is_some_and(|theirs| own.is_compatible(theirs)) {
                self.confirmed = self.confirmed.or(report.confirmed());
                if lacks_origin {
                    self.origin.clone_from(&report.origin);
                }
            }
        }
    }

    /// Proposes or confirms the id, and then stores and reports the history. `features` must
    /// already have merged the peers' records, which carry the proposals.
    pub(super) fn advance(
        &mut self,
        peers: &mut Peers,
        features: &mut Features,
        metadata: &MetadataPlane,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        let replica = metadata.replica();
        let streams = metadata.state().streams().by_id();
        let mut status = HistoryStatus {
            streams: streams.len(),
            ..HistoryStatus::default()
        };
        if self.confirmed.is_none() {
            let oldest = || streams.values().map(|stream| stream.created_at).min();
            self.oldest_stream_at = self.oldest_stream_at.or_else(oldest);
            status.oldest_stream_at = self.oldest_stream_at;
            status.ballot = proposal::own_ballot(replica, features);
            if let Some(id) = proposal::advance(peers, features, replica) {
                info!("the cluster's history has the id {id:016x}");
                let began_at = self.oldest_stream_at.unwrap_or(now.micros);
                self.confirmed = Some(ConfirmedId { id, began_at });
            }
        }
        status.confirmed = self.confirmed;
        let record = features.record_mut();
        if let Some(ConfirmedId { id, .. }) = self.confirmed {
            record.identity = Some(ClusterIdentity::of_confirmed(id, record.identity));
        }
        let is_empty = metadata.is_empty();
        // The identity may yield to another one only until an id is stored, or a peer shows that
        // the cluster is older than this folder.
        record.is_founding = record.is_founding
            && self.confirmed.and(*self.id_file.stored()).is_none()
            && !peers
                .iter()
                .any(|peer| claim::shows_cluster_of_older_build(peer, is_empty));
        let encode = |origin: &Option<Origin>| origin.as_ref().map(Origin::encode);
        let origin_write = self.origin_file.store(&self.origin, encode, now.tick);
        let encode = |id: &Option<ConfirmedId>| id.map(|id| checked_json::encode(&id).into_bytes());
        let id_write = self.id_file.store(&self.confirmed, encode, now.tick);
        out.extend(origin_write.into_iter().chain(id_write).map(Output::Disk));
        peers.set_history(&self.origin, status);
    }

    /// Checks whether the folder is an old copy, reports the result as the folder's `age`, and
    /// returns what the core must do.
    pub(super) fn check_folder_age(
        &mut self,
        peers: &mut Peers,
        own: &mut Condition,
        features: &Features,
        replica: &Replica,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Option<OldCopyAction> {
        let action = self
            .old_copy_check
            .update(peers, features.record(), replica, now, out);
        peers.set_counters(self.old_copy_check.reported());
        own.age = self.old_copy_check.age();
        action
    }

    /// Returns the message with which the node must exit, if it has started beside a quorum of
    /// another history with the same origin: a cluster that had a new first boot without it. Beside
    /// nodes with another origin it keeps running, and gives a [reason](Self::reason).
    pub(super) fn conflict(
        &mut self,
        peers: &Peers,
        replica: &Replica,
        now: u64,
    ) -> Option<String> {
        if replica.is_normal() || self.join_state == JoinState::Joined {
            self.join_state = JoinState::Joined;
            return None;
        }
        let config = replica.config();
        let members = peers
            .iter()
            .filter(|peer| peer.is_foreign() && !peer.is_history_unknown())
            .filter_map(Peer::any_report)
            .filter(|report| report.condition.is_member && report.origin == self.origin)
            .filter(|report| report.settings.nodes == config.replica_count)
            .map(Report::history);
        let has_quorum = |one: History| {
            let same = members
                .clone()
                .filter(|other| one.compare(*other) == Kinship::Same);
            same.count() >= Quorums::new(config.replica_count).view_change.into()
        };
        let since = match self.join_state {
            _ if !members.clone().any(has_quorum) => None,
            JoinState::OutnumberedSince(since) => Some(since),
            _ => Some(now),
        };
        self.join_state = since.map_or(JoinState::Joining, JoinState::OutnumberedSince);
        let is_due = now - since? >= EXIT_DELAY_INTERVALS * config.timers.beat();
        is_due.then(|| Some(warning::foreign_peers(peers)?.message))?
    }

    /// Returns why this node fails its readiness check, if foreign peers keep it from serving.
    pub(super) fn reason(&self, peers: &Peers) -> Option<OperatorWarning> {
        self.is_kept_from_serving
            .then(|| warning::foreign_peers(peers))?
    }

    pub(super) fn check_invariants(&self, record: &LevelRecord, metadata: &MetadataPlane) {
        let id = self.history().id;
        assert!(
            id.is_none() || id == record.identity.map(ClusterIdentity::number),
            "a confirmed id is the cluster's identity"
        );
        if let Some(stored) = self.id_file.stored()
            && !metadata.is_empty()
        {
            assert_eq!(id, Some(stored.id), "a node with data keeps its history");
        }
    }
}

/// Reads the history id from the folder of a stopped node.
pub fn stored_history_id(disk: &dyn DiskView) -> Option<u64> {
    let stored: ConfirmedId = checked_json::read(disk, &DiskPath::new(FILE).ok()?)?;
    Some(stored.id)
}

/// Returns the history id that most of the node's partition folders name as their owner.
fn id_from_partition_folders(metadata: &MetadataPlane, disk: &dyn DiskView) -> Option<ConfirmedId> {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for spec in metadata.state().topology() {
        if let Some(owner) = FolderOwner::read(spec.group, disk)
            && owner.created_at == spec.created_at
            && let Some(id) = owner.history_id
        {
            *counts.entry(id).or_default() += 1;
        }
    }
    let (id, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let streams = metadata.state().streams().by_id().values();
    let began_at = streams.map(|stream| stream.created_at).min()?;
    info!("the partitions' folders give the history its id {id:016x} again");
    Some(ConfirmedId { id, began_at })
}

/// Returns the warning about foreign peers, if there are any.
pub(super) fn warning(peers: &Peers) -> Option<OperatorWarning> {
    warning::foreign_peers(peers)
}

/// Returns the last reports of the peers that have data.
fn reports_with_data(peers: &Peers) -> impl Iterator<Item = &Report> {
    let reports = peers.iter().filter_map(Peer::any_report);
    reports.filter(|report| report.condition.has_data)
}
