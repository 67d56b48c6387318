//! What the tail log holds after a restart, and which of its records continue a partition.
//!
//! No write voids a record. It is void once it does not continue the partition's checkpoint, and a
//! purge, an install and a new incarnation each leave another checkpoint.

use std::collections::BTreeMap;

use biplane_journal::{DiskError, DiskView};
use biplane_vsr::mutated;

use super::scan;
use crate::format::batch::BatchHeader;
use crate::format::checkpoint::Checkpoint;
use crate::format::tail::{self, Content, Name, Record};

/// The files of the log, oldest first.
pub(crate) fn names(view: &dyn DiskView) -> Result<Vec<Name>, DiskError> {
    let entries = view.list(&tail::folder())?;
    let names = entries.iter().filter_map(|entry| Name::parse(&entry.name));
    Ok(names.collect())
}

pub(crate) fn read(view: &dyn DiskView) -> Result<Vec<(Name, Content)>, DiskError> {
    let read_file = |name: Name| {
        let bytes = scan::read(view, &name.path(), 0, u64::MAX)?;
        Ok((name, name.decode(&bytes)))
    };
    names(view)?.into_iter().map(read_file).collect()
}

/// Those of a partition's `records` that continue its checkpoint, in order. The records ascend by
/// their serials.
pub(crate) fn continuing(checkpoint: &Checkpoint, records: &[Record]) -> Vec<Record> {
    let mut newest = BTreeMap::new();
    for record in records {
        newest.insert(record.header().op(), record);
    }
    let mut chain = Vec::new();
    let mut op = checkpoint.op;
    let mut identity = checkpoint.parent_of_records();
    let mut views = checkpoint.views();
    let mut end = checkpoint.next_offset;
    while let Some(&record) = newest.get(&op.next()) {
        let batch = BatchHeader::of_prepare(&record.prepare);
        // The view of a position began at or below its op, so it lacks the later ops of all
        // earlier views.
        let is_void = identity != Some(record.header().parent())
            || record.views.log_view < views.view
            || batch.is_some_and(|batch| batch.base_offset != end);
        if is_void && !mutated!(VoidRecordReplayed) {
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
        assert!(identities(|at| at.voids_records = true, &records).is_empty());
        records.push(record(5, 40, 50, 2));
        assert_eq!(identities(|_| {}, &records), [50]);
        records.push(record(5, 40, 51, 1));
        assert_eq!(identities(|_| {}, &records), [51]);
    }
}
