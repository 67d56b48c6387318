//! Which restore a node's data descends from, and the peers whose data descends from another.
//!
//! Old and restored nodes may have the same cluster name, roster and addresses, and their logs have
//! the same ops with other content. So only queries and reports pass between such *strangers*, and
//! a stranger's report counts for nothing else. An empty node takes the origin of its peers.

use biplane_journal::{DiskCompletion, DiskPath, DiskView, QueueId};
use biplane_vsr::{Quorums, Replica, ReplicaSet};
use serde::{Deserialize, Serialize};

use super::peers::{Peer, Peers};
use super::small_file::SmallFile;
use crate::core::level::{Level, Record};
use crate::core::monitor::Notice;
use crate::core::{Output, checked_json};

const QUEUE: QueueId = QueueId(1 << 60 | 9);
/// Builds of a lower level report no origin.
const FIRST_LEVEL: Level = Level(2);

/// What `biplane restore` has made a cluster from. A cluster that began empty has none.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// A hash of all that was restored.
    pub(crate) digest: u64,
    /// For operators, such as "generation 20270131T020000Z-7".
    pub(crate) source: String,
}

impl PartialEq for Origin {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Origin {
    pub(crate) const FILE: &str = "restore.origin";

    /// The content of its file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        checked_json::encode(self).into_bytes()
    }

    fn words(origin: Option<&Self>) -> String {
        match origin {
            Some(Self { digest, source }) => {
                format!("was restored from {source:?} ({digest:016x})")
            }
            None => "was not restored".to_owned(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Descent {
    file: SmallFile<Option<Origin>>,
    wanted: Option<Origin>,
    /// The file cannot be read, so the peers tell it again.
    is_lost: bool,
    /// A restored node waits for all its peers, so any stranger keeps it from serving.
    is_stopped: bool,
}

impl Descent {
    pub(super) fn read(disk: &dyn DiskView) -> Self {
        let path = DiskPath::new(Origin::FILE).expect("letters and a dot");
        let stored: Option<Origin> = checked_json::read(disk, &path);
        Self {
            is_lost: stored.is_none() && disk.len(&path) != Ok(None),
            wanted: stored.clone(),
            file: SmallFile::new(path, QUEUE, stored),
            is_stopped: false,
        }
    }

    #[inline]
    pub(super) fn note_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.is_lost &= self.file.note_completion(done, now).is_none();
    }

    /// Sets the reports of strangers aside. It comes before all else that reads reports.
    pub(super) fn update(
        &mut self,
        peers: &mut Peers,
        record: &Record,
        (metadata, is_empty): (&Replica, bool),
        now: u64,
        out: &mut Vec<Output>,
    ) {
        let quorum = Quorums::new(metadata.config().replica_count).view_change;
        if (is_empty || self.is_lost)
            && let Some(wanted) = prevailing(peers, quorum)
        {
            self.wanted = wanted;
        }
        let encode = |origin: &Option<Origin>| origin.as_ref().map(Origin::encode);
        out.extend(self.file.store(&self.wanted, encode, now).map(Output::Disk));
        let own = self.file.stored();
        peers.set_origin(own);
        // Older builds may have joined since the restore: on an empty folder, or below level 2.
        let has_run = metadata.is_member() || metadata.view().0 > 0 || is_empty;
        let is_held = (peers.settings().level_max).is_some_and(|level| level < FIRST_LEVEL);
        let is_mixed = has_run && record.level < FIRST_LEVEL && (is_held || !record.is_complete());
        let may_be_older = |peer: &Peer| {
            let mut older = record.builds().filter(|(_, build)| *build < FIRST_LEVEL);
            is_mixed || older.any(|(node, _)| node == peer.id)
        };
        peers.set_strangers_aside(|peer| match peer.any_report() {
            Some(report) if !report.condition.has_data => false,
            Some(report) if report.build_level() >= FIRST_LEVEL => report.origin != *own,
            None if !peer.is_older_with_data() => false,
            _ => own.is_some() && !may_be_older(peer),
        });
        let others = peers.those(|peer| !peer.is_stranger()).len();
        self.is_stopped = others + 1 < quorum || !metadata.is_member();
    }

    pub(super) fn is_restored(&self) -> bool {
        self.file.stored().is_some()
    }

    /// The peers with which only queries and reports are exchanged. A restored node suspects each
    /// new link until it has heard from the other end, since an older build there would not.
    pub(super) fn shunned(&self, peers: &Peers) -> ReplicaSet {
        let is_restored = self.is_restored();
        peers.those(|peer| peer.is_stranger() || is_restored && peer.is_unidentified())
    }

    /// The reason of a node that strangers keep from serving.
    pub(super) fn reason(&self, peers: &Peers) -> Option<Notice> {
        self.is_stopped.then(|| self.warning(peers))?
    }

    pub(super) fn warning(&self, peers: &Peers) -> Option<Notice> {
        let strangers = (peers.iter()).filter(|peer| peer.is_stranger() && peer.is_linked());
        let describe = |peer: &Peer| match peer.any_report() {
            Some(report) if report.build_level() >= FIRST_LEVEL => {
                let origin = Origin::words(report.origin.as_ref());
                format!("replica {} {origin}", peer.id)
            }
            _ => format!("replica {} has the data of an older build", peer.id),
        };
        let strangers: Vec<String> = strangers.map(describe).collect();
        (!strangers.is_empty()).then(|| {
            let message = format!(
                "the nodes have different histories, and refuse each other: this one {}, and {}",
                Origin::words(self.file.stored().as_ref()),
                strangers.join(", and ")
            );
            let advice = "stop the nodes of the old cluster, and check each node's --data; a node \
                          of the wrong generation needs `biplane restore --generation` into an \
                          empty folder, or --fresh if a majority has the right one";
            let notice = Notice::new("settings_differ", message, advice);
            Notice {
                is_serious: true,
                ..notice
            }
        })
    }
}

/// The origin of all peers with data, or of a quorum. `None` while they disagree.
fn prevailing(peers: &Peers, quorum: u8) -> Option<Option<Origin>> {
    let reports = peers.iter().filter_map(Peer::any_report);
    let origins = reports
        .filter(|report| report.condition.has_data && report.build_level() >= FIRST_LEVEL)
        .map(|report| &report.origin);
    let needed = origins.clone().count().min(quorum.into());
    let is_shared = |one: &&Option<Origin>| {
        let sharing = origins.clone().filter(|other| other == one);
        sharing.count() >= needed
    };
    match needed {
        0 => Some(None),
        _ => origins.clone().find(is_shared).cloned(),
    }
}
