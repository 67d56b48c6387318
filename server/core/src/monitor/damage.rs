//! Summarises the damaged files of this node's partitions and the progress of the scrub, for the
//! status report and the metrics. The report lists a bounded number of damaged ranges.

use serde::Serialize;

use super::planes::{Planes, group_number};

/// The most damaged ranges and files that a report lists.
const NAMED_MAX: usize = 200;

/// The current damage, and the totals of the scrub and of segment repair since the start.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct DamageReport {
    /// The number of damaged ranges and files that are not repaired yet.
    pub count: u64,
    /// The first [`NAMED_MAX`] of them.
    pub(crate) ranges: Vec<DamagedRange>,
    /// The numbers of damaged ranges and files that were found, and repaired, since the start.
    pub found: u64,
    pub repaired: u64,
    /// The bytes that the scrub has read.
    pub scrub_bytes: u64,
    /// The number of times that the scrub has read all partitions.
    pub scrub_passes: u64,
}

/// One damaged range of messages, or one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct DamagedRange {
    /// `stream/topic/partition` by number.
    group: String,
    /// `stream/topic/partition` by name.
    name: String,
    /// The file's path, relative to the partition's directory.
    file: String,
    /// The first damaged offset, or `None` for a file without messages.
    first_offset: Option<u64>,
    last_offset: Option<u64>,
}

impl Planes<'_> {
    pub(super) fn damage_report(self) -> DamageReport {
        let (totals, mut damage) = (self.partitions.scrub_totals(), self.partitions.damage());
        let named = damage.by_ref().take(NAMED_MAX).map(|it| DamagedRange {
            group: group_number(it.group),
            name: self.group_name(it.group),
            first_offset: it.offsets.as_ref().map(|offsets| offsets.start),
            last_offset: it.offsets.map(|offsets| offsets.end - 1),
            file: it.file,
        });
        let ranges: Vec<_> = named.collect();
        DamageReport {
            count: (ranges.len() + damage.count()) as u64,
            ranges,
            found: totals.found,
            repaired: totals.repaired,
            scrub_bytes: totals.bytes,
            scrub_passes: totals.passes,
        }
    }
}
