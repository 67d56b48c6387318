//! Records each flush of a single node in `segments.end`. If the end of the segment is lost, that
//! file still shows which offsets were used.

use biplane_journal::DiskOp;

use super::requests::Requests;
use crate::format::segment_manifest::EndRecord;
use crate::format::segments::FlushPlan;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// What a flush has to do once its writes have succeeded. For a `persisted` topic on a single node,
/// only a synced `segments.end` distinguishes an acknowledged message from a torn write.
#[derive(Debug, Default)]
pub(super) enum EndStep {
    #[default]
    Nothing,
    /// The segments are synced, and the record follows with a sync of its own.
    Sync,
    /// The segment has the bytes of this write unsynced, which shows that the disk has space for
    /// them. The write and the record follow as a shared commit.
    Share(Box<DiskOp>),
    /// That commit is in flight, and its record has this sequence number.
    Sharing(u64),
}

impl EndStep {
    /// Submits the next requests, if there are any. All earlier ones must have succeeded.
    pub(super) fn advance(
        &mut self,
        plan: &FlushPlan,
        requests: &mut Requests,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        match std::mem::take(self) {
            Self::Nothing => {}
            Self::Share(write) => {
                // The manifest learns of the flush only once the commit is durable. Otherwise a
                // record of a sync round could name these bytes although the commit fails.
                let record = record_after(plan, part.next_end_record(true, cx), part);
                let write_record = record.write(&part.paths, part.spec.created_revision, true);
                requests.push_commit([*write, write_record], part, cx);
                *self = Self::Sharing(record.sequence);
            }
            Self::Sharing(sequence) if sequence == part.manifest.sequence => {
                mark_synced(plan, part);
            }
            // In the second case a sync round has meanwhile written a record without this flush.
            Self::Sync | Self::Sharing(_) => {
                mark_synced(plan, part);
                let write = part.write_end_file(true, cx);
                requests.push(write, part, cx);
            }
        }
    }
}

/// Returns `record` as it is once the flush is synced.
fn record_after(plan: &FlushPlan, mut record: EndRecord, part: &Partition) -> EndRecord {
    let (end, sum) = part.segments.summary_and_sum_after(plan);
    record.written = end.next;
    if !part.manifest.has_uncertain_bytes {
        (record.synced, record.sum) = (end, sum);
    }
    record
}

/// Makes the same change in the manifest, from which all later records are built.
fn mark_synced(plan: &FlushPlan, part: &mut Partition) {
    let (end, sum) = part.segments.summary_and_sum_after(plan);
    let manifest = &mut part.manifest;
    manifest.written_end = end.next;
    if !manifest.has_uncertain_bytes {
        (manifest.synced, manifest.synced_sum) = (end, sum);
    }
}

/// On a single node, adds an unsynced write of the file to the last step of a flush.
pub(super) fn write_end_file(
    end: u64,
    requests: &mut Requests,
    part: &mut Partition,
    cx: &mut Context,
) {
    if !cx.has_peers() && requests.later_steps() == 0 {
        part.manifest.written_end = end;
        let write = part.write_end_file(false, cx);
        requests.push(write, part, cx);
    }
}
