//! Reads the tail log at startup, and selects the records that each partition replays.
//!
//! Nothing is written to invalidate a record. It is obsolete once it does not continue the
//! partition's checkpoint, and a purge, an install and a new incarnation each produce a different
//! checkpoint.

use std::collections::BTreeMap;

use biplane_journal::{DiskError, DiskPath, DiskView};
use biplane_vsr::mutated;

use super::{Recovered, RecoveryOutcome, scan};
use crate::config::spec::GroupSpec;
use crate::format::batch::BatchHeader;
use crate::format::checkpoint::Checkpoint;
use crate::format::tail_log::manifest::{self, Lengths};
use crate::format::tail_log::{self, Content, Damage, Name, Record};

/// The tail log as startup finds it.
pub(crate) struct Found {
    /// The content of each file, including files that the manifest lists and that are missing.
    pub(crate) files: BTreeMap<Name, Content>,
    /// The synced lengths in the manifest, or `None` without a manifest.
    pub(crate) listed: Option<Lengths>,
    /// The files that were quarantined earlier, and are not read.
    pub(crate) quarantined: Vec<DiskPath>,
}

/// Returns the paths of the files that [`read`] reads. The manifest is among them even if it does
/// not exist.
pub(crate) fn paths(view: &dyn DiskView) -> Result<Vec<DiskPath>, DiskError> {
    let entries = view.list(&tail_log::folder())?;
    let names = entries.iter().filter_map(|entry| Name::parse(&entry.name));
    Ok(names.map(Name::path).chain([manifest::path()]).collect())
}

/// Reads all files of the tail log, and checks them against its manifest.
pub(crate) fn read(view: &dyn DiskView) -> Result<Found, DiskError> {
    let listed = manifest::decode(&scan::read(view, &manifest::path(), 0, u64::MAX)?);
    let mut files = BTreeMap::new();
    let mut quarantined = Vec::new();
    for entry in view.list(&tail_log::folder())? {
        if let Some(name) = Name::parse(&entry.name) {
            let bytes = scan::read(view, &name.path(), 0, u64::MAX)?;
            let listed_len = listed.get(&name).copied().unwrap_or(0);
            files.insert(name, name.decode(&bytes, listed_len));
        } else if entry.name.ends_with(tail_log::QUARANTINE_SUFFIX) {
            quarantined.extend(tail_log::folder().join(&entry.name));
        }
    }
    for (name, len) in &listed {
        files.entry(*name).or_insert(Content {
            records: Vec::new(),
            synced_len: *len,
            damage: Some(Damage::Missing),
        });
    }
    Ok(Found {
        files,
        listed: view.len(&manifest::path())?.map(|_| listed),
        quarantined,
    })
}

pub(crate) fn log_quarantined(path: &DiskPath) {
    tracing::warn!(
        %path,
        "a quarantined file of the tail log stays until an operator deletes it; no purge, deletion \
         or retention removes its messages"
    );
}

/// Returns a partition's *stranded* records: those that only damage keeps from being replayed.
/// Either the partition has lost its checkpoint, or a damaged log lacks an earlier op. `chain` has
/// the records that are replayed.
pub(crate) fn stranded(
    spec: &GroupSpec,
    found: &Recovered,
    (records, chain): (&[Record], &[Record]),
    is_log_damaged: bool,
) -> Vec<Record> {
    // A folder that is quarantined as a whole was not read, so it has no checkpoint either.
    let is_unread = matches!(found.outcome, RecoveryOutcome::Quarantine { .. });
    let has_lost_checkpoint = is_unread || found.checkpoint.is_none();
    // A purge or an install makes all records obsolete, even before it is finished.
    let is_purged = spec.purge_generation > found.purge_generation && !is_unread;
    let checkpoint = found.checkpoint.clone().unwrap_or_default();
    let is_replaced = is_purged || found.is_install_unfinished || checkpoint.invalidates_tail_log;
    if is_replaced || !(has_lost_checkpoint || is_log_damaged) {
        return Vec::new();
    }
    let (op, views) = match chain.last() {
        Some(last) => (last.header().op(), last.views),
        None => (checkpoint.op, checkpoint.views()),
    };
    // A record of the next op can be missing from the chain only because it is obsolete. Then so
    // are its successors.
    let next = records.iter().rfind(|it| it.header().op() == op.next());
    let obsolete_view = next.map(|record| record.views.log_view);
    let purged = found.purge_floor.map(|floor| floor.op);
    let is_stranded = |record: &&Record| {
        let is_in_segments = BatchHeader::of_prepare(&record.prepare)
            .is_some_and(|batch| batch.base_offset < found.manifest.synced.next);
        Some(record.header().op()) > purged.max(Some(op))
            && record.views.log_view >= views.view
            && Some(record.views.log_view) > obsolete_view
            && !is_in_segments
    };
    records.iter().filter(is_stranded).cloned().collect()
}

/// Returns those of a partition's `records` that continue its checkpoint, in order. The records
/// must be in the order in which they were appended, so that the newest record of each op wins.
pub(crate) fn continuing(checkpoint: &Checkpoint, records: &[Record]) -> Vec<Record> {
    let mut newest = BTreeMap::new();
    for record in records {
        newest.insert(record.header().op(), record);
    }
    let mut chain = Vec::new();
    let mut op = checkpoint.op;
    // This is the parent that the first record must name, or `None` if no record may follow.
    let mut identity = checkpoint.tail_log_parent();
    let mut views = checkpoint.views();
    let mut end = checkpoint.next_offset;
    while let Some(&record) = newest.get(&op.next()) {
        let batch = BatchHeader::of_prepare(&record.prepare);
        // A record must chain to the previous op, and its batch must start at the end offset. It
        // must not come from before `views.view` either: that view began at or below the current
        // op, so it contains no later op of an earlier view.
        let is_obsolete = identity != Some(record.header().parent())
            || record.views.log_view < views.view
            || batch.is_some_and(|batch| batch.base_offset != end);
        // `StaleTailRecordReplayed` is the deliberate bug of replaying an obsolete record.
        if is_obsolete && !mutated!(StaleTailRecordReplayed) {
            break;
        }
        op = op.next();
        identity = Some(record.header().frame.checksum());
        views = views.at_least(record.views);
        end = batch.map_or(end, |batch| batch.meta().next_offset());
        chain.push(Record {
            views,
            ..record.clone()
        });
    }
    chain
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Checksum, Command, Message, Op, PrepareHeader, View};

    use super::*;
    use crate::format::checkpoint::OpViews;

    fn record(op: u64, parent: u128, identity: u128, view: u32) -> Record {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(op));
        header.set_parent(Checksum(parent));
        header.frame.set_checksum(Checksum(identity));
        Record {
            revision: 1,
            serial: 0,
            views: OpViews {
                view: View(view),
                log_view: View(view),
            },
            prepare: Message::from_parts(header, &[]),
        }
    }

    fn identities(adjust: fn(&mut Checkpoint), records: &[Record]) -> Vec<u128> {
        let mut checkpoint = Checkpoint::default();
        checkpoint.set_prepare(record(4, 30, 40, 1).header());
        adjust(&mut checkpoint);
        let chain = continuing(&checkpoint, records);
        Vec::from_iter(chain.iter().map(|link| link.header().frame.checksum().0))
    }

    #[test]
    fn records_count_from_the_checkpoint_to_the_first_hole() {
        let records = [4, 5, 6, 8].map(|op| record(op as u64, op * 10 - 10, op * 10, 1));
        assert_eq!(identities(|_| {}, &records), [50, 60]);
        assert_eq!(identities(|at| at.log_view = View(2), &records), [50, 60]);
    }

    #[test]
    fn ops_that_the_group_has_lost_do_not_return() {
        let mut records = vec![record(5, 40, 50, 1), record(6, 50, 60, 1)];
        assert!(identities(|at| at.identity = Checksum(41), &records).is_empty());
        assert!(identities(|at| at.view = View(2), &records).is_empty());
        assert!(identities(|at| at.invalidates_tail_log = true, &records).is_empty());
        records.push(record(5, 40, 50, 2));
        assert_eq!(identities(|_| {}, &records), [50]);
        records.push(record(5, 40, 51, 1));
        assert_eq!(identities(|_| {}, &records), [51]);
    }
}
