//! The restores that a backup records, so that each jumps further than those before it.
//!
//! Each node's restore adds an empty file, whose name has the numbers of an [`Entry`]. So one
//! listing reads them all, and nodes that restore at the same time need no lock.

use std::sync::Arc;
use std::time::Duration;

use biplane_partition_plane::recovery::NodeIdentity;
use biplane_partition_plane::restore_jump::UNIT;
use biplane_wire::xxh3;

use super::Manifest;
use crate::tools::store::{Access, Location, Store, StoreError};

const FOLDER: &str = "restores";

/// The restore of one node.
#[derive(Clone, Copy)]
struct Entry {
    /// The number of the backup's latest generation at that time.
    latest: u64,
    /// The highest end of a partition in the restored generation, in units of a jump.
    base: u64,
    jumps: u64,
    /// A hash of the generation and the new cluster, which the nodes of one restore share.
    plan: u64,
    replica: u64,
    /// Identifies the data folder until a node starts on it.
    folder: u64,
}

impl Entry {
    fn file(&self) -> String {
        let Self {
            latest,
            base,
            jumps,
            plan,
            replica,
            folder,
        } = self;
        format!("{FOLDER}/{latest}-{base}-{jumps}-{plan}-{replica}-{folder}")
    }

    fn of_file(name: &str) -> Option<Self> {
        let mut numbers = name.split(['/', '-']).skip(1).map(|it| it.parse().ok());
        Some(Self {
            latest: numbers.next()??,
            base: numbers.next()??,
            jumps: numbers.next()??,
            plan: numbers.next()??,
            replica: numbers.next()??,
            folder: numbers.next()??,
        })
    }

    /// The fewest jumps with which this restore gives out none of the offsets of `other`.
    fn jumps_beside(&self, other: &Self) -> u64 {
        // A folder that is finished again has served nothing. And if the old cluster has written
        // this generation after the other restore, then that was a rehearsal.
        if other.folder == self.folder || other.latest < self.latest {
            return 0;
        }
        let is_peer = other.plan == self.plan && other.replica != self.replica;
        let ahead = other.base.saturating_sub(self.base) + u64::from(!is_peer);
        other.jumps.saturating_add(ahead)
    }
}

/// The recorded restores of a backup, as one node's restore sees them.
pub(in crate::tools) struct Restores {
    store: Arc<dyn Store>,
    /// Until it is recorded, its `latest` is the number of the restored generation.
    own: Entry,
    others: Vec<Entry>,
}

impl Restores {
    /// Reads the record, for a restore of `manifest` into the data folder with the id `folder`.
    pub(in crate::tools) fn open(
        (location, manifest): (&Location, &Manifest),
        (node, folder): (NodeIdentity, u64),
        timeout: Duration,
    ) -> Result<Self, StoreError> {
        let store = location.connect(timeout)?.open(Access::List)?;
        let files = store.list(FOLDER)?.into_iter();
        let (generation, cluster) = (manifest.generation(), node.cluster.0);
        let ends = manifest.partitions.values().map(|part| part.end);
        let own = Entry {
            latest: manifest.number,
            base: ends.max().unwrap_or(0) / UNIT,
            jumps: 0,
            plan: xxh3(format!("{generation} {cluster} {}", node.replica_count).as_bytes()),
            replica: node.replica.0.into(),
            folder,
        };
        let others = files.filter_map(|it| Entry::of_file(&it.name)).collect();
        Ok(Self { store, own, others })
    }

    /// Fails unless this process can add to the record.
    pub(in crate::tools) fn probe(&self) -> Result<(), StoreError> {
        let file = format!("{FOLDER}/probe-{}", self.own.replica);
        self.store.write(&file, &[])
    }

    /// The fewest jumps that lead beyond all earlier restores.
    pub(in crate::tools) fn jumps_min(&self) -> u64 {
        let each = self.others.iter().map(|it| self.own.jumps_beside(it));
        each.max().unwrap_or(0)
    }

    /// The highest end of a restored partition, in units of a jump.
    pub(in crate::tools) fn base(&self) -> u64 {
        self.own.base
    }

    /// Records this restore. `later` is the number of the latest generation, if that is another.
    pub(in crate::tools) fn add(&self, jumps: u8, later: Option<u64>) -> Result<(), StoreError> {
        let mut own = self.own;
        (own.jumps, own.latest) = (jumps.into(), later.unwrap_or(own.latest));
        self.store.write(&own.file(), &[])?;
        let of_folder = self.others.iter().filter(|it| it.folder == own.folder);
        let outdated = of_folder.map(Entry::file).filter(|it| *it != own.file());
        // An entry that stays can only make other restores jump further.
        let _ = self.store.remove(&Vec::from_iter(outdated));
        Ok(())
    }
}
