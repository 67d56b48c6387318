//! The offline check behind `biplane verify`. Unlike recovery, it reads every byte of a stopped
//! partition, and lists what is damaged.

use biplane_journal::{DiskError, DiskOp, DiskView, Overlay};

use super::file_state::Damage;
use super::{NodeIdentity, Recovered, RecoveryOutcome, recover, scan};
use crate::config::limits::Limits;
use crate::config::log::Log;
use crate::config::spec::GroupSpec;
use crate::format::paths::Paths;
use crate::format::segments::{self, INDEX_BYTES_MAX, Segment};
use crate::format::walk::{Hole, IndexCheck, Walk};

/// Lists the damage in the folder of a partition, without writing anything. `progress` receives the
/// number of segment bytes checked since its last call. Gaps and torn writes do not count as
/// damage.
///
/// # Errors
///
/// Returns the reason if the folder cannot be used at all.
pub fn verify(
    node: NodeIdentity,
    limits: &Limits,
    log: &Log,
    disk: &dyn DiskView,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Damage>, String> {
    let spec = &log.spec(false);
    verify_found(&recover(node, limits, log, disk), spec, disk, progress)
}

/// Works like [`verify`], for a folder that recovery has already read.
pub(crate) fn verify_found(
    found: &Recovered,
    spec: &GroupSpec,
    disk: &dyn DiskView,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Damage>, String> {
    if let RecoveryOutcome::Quarantine { reason, .. }
    | RecoveryOutcome::Refused { reason }
    | RecoveryOutcome::Unavailable { reason } = &found.outcome
    {
        return Err(reason.clone());
    }
    let of_file = |file| Damage::of_file(spec.group, file);
    let mut damage: Vec<_> = found.damaged_files.iter().cloned().map(of_file).collect();
    damage.extend(
        found
            .lost_files
            .iter()
            .map(|name| of_file((*name).to_owned())),
    );
    damage.extend(found.redundant_files.iter().map(|name| Damage {
        is_redundant: true,
        ..of_file((*name).to_owned())
    }));
    damage.extend(found.lost_commits.iter().map(|it| of_file(it.to_string())));
    damage.extend(found.faults.damage(spec.group));
    if found.has_damaged_prepares() {
        damage.push(of_file(super::prepare_log::directory(spec)));
    }
    let kept_commits = Overlay::of(&found.kept_commits);
    let disk = &kept_commits.view(disk);
    for segment in &found.segments {
        let listed = verify_segment(segment, spec, found, disk, progress);
        damage.extend(listed.map_err(|error| error.to_string())?);
    }
    for file in found.log.damaged_segments(found.applied_op()) {
        if damage.iter().all(|it| it.file != file) {
            damage.push(of_file(file));
        }
    }
    // Report the messages that a node without peers had written, and no longer has.
    if let (Some(last), Some(end)) = (found.segments.last(), found.lost_messages_end) {
        damage.extend((end > last.next).then(|| Damage {
            offsets: Some(last.next..end),
            ..of_file(segments::log_name(last.start))
        }));
    }
    Ok(damage)
}

/// Verifies all batches of one segment, and compares its index file with them.
fn verify_segment(
    segment: &Segment,
    spec: &GroupSpec,
    found: &Recovered,
    disk: &dyn DiskView,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Damage>, DiskError> {
    let key = spec.group.unpack().expect("only partitions have segments");
    let [log, index] = Paths::new(key).segment(segment.start);
    // If recovery rebuilds this index, it has planned a disk op (a fixup) for the file.
    let is_rebuilt = |op: &DiskOp| *op.path() == index;
    let entries = scan::read(disk, &index, 0, segment.index_size.min(INDEX_BYTES_MAX))?;
    let mut check = IndexCheck::new(&entries);
    let mut done = 0;
    let empty = Segment::empty(segment.start);
    let mut walk = Walk::new(key.partition, empty, segment.size, segment.next);
    scan::run_walk(disk, &log, &mut walk, |position, header| {
        check.on_batch(position, header);
        let end = position + header.length;
        progress(end - std::mem::replace(&mut done, end));
    })?;
    progress(segment.size - done);
    // `good` is the part of the segment that the walk has verified. Whatever follows is a hole too.
    let (good, mut holes) = walk.finish();
    holes.extend(Hole::after_good_prefix(&good, segment));
    let mut damage: Vec<_> = holes
        .iter()
        .map(|it| Damage::of_hole(spec.group, it))
        .collect();
    // An index is synced only once its segment is sealed, so an incomplete (*torn*) one is not
    // damage before that.
    let is_torn = segment.start >= found.manifest.synced.start
        && check.is_good_as_far_as_written()
        && disk.len(&index)?.is_some();
    // Recovery has found entries in that segment's index that are wrong, not merely unwritten.
    let has_wrong_entries =
        found.has_wrong_index_entries && segment.start == found.manifest.synced.start;
    // A rebuilt index may have fewer entries than the first one, whose size the manifest still has
    // after a crash. So a shorter file is judged by its entries.
    let is_complete =
        entries.len() as u64 == segment.index_size || !entries.is_empty() && !check.is_too_sparse;
    let is_correct = is_complete && check.good_bytes() == Some(entries.len() as u64);
    let is_unusable = !is_torn && !is_correct && !found.fixups.iter().any(is_rebuilt);
    if holes.is_empty() && (has_wrong_entries || is_unusable) {
        damage.push(Damage::of_file(spec.group, index.name().to_owned()));
    }
    Ok(damage)
}
