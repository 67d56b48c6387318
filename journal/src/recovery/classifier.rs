//! Derives one entry for each op from the findings of a scan, once the torn tail is cut.
//!
//! A range without a valid header may have contained any op that the log lacks, or ops above its
//! highest one. All of those count as damaged.

use std::collections::BTreeMap;

use biplane_wire::{Checksum, Message, Op, PrepareHeader};

use super::decision::hidden_records;
use super::{Damage, Dead, Entry, FileRange, Garbage, Layout, Recovered};
use crate::reference;
use crate::scan::{Finding, ScannedRange};

/// The largest distance between two ops of one log. More records would not fit in a file.
const OP_SPAN_MAX: u64 = 1 << 21;

/// A log never appends across a gap of this many ops. So ops that lie further below the highest one
/// were drained, and are not holes.
const GAP_OPS_MAX: u64 = 1 << 14;

/// The most ops by which a log can be ahead of its commit point (chapter 03 section 6.1).
const PIPELINE_OPS_MAX: u64 = 127;

/// The last record of an op among the findings so far.
struct Latest {
    place: FileRange,
    checksum: Checksum,
    message: Option<Message>,
    is_found_by_search: bool,
}

#[derive(Default)]
struct Classifier {
    latest: BTreeMap<u64, Latest>,
    dead: Vec<Dead>,
    damage: Vec<Damage>,
    commit_max: u64,
    garbage: Vec<Garbage>,
    /// The highest op whose header was found inside the body of another record.
    covered: u64,
}

/// Fails with the highest op if the ops are too far apart to belong to one log.
pub(super) fn classify(found: Vec<ScannedRange>, floor: Op) -> Result<Recovered, Op> {
    let mut classifier = Classifier::default();
    for each in found {
        classifier.take(each);
    }
    let lowest = classifier.latest.keys().find(|op| **op >= floor.0);
    if let (Some(lowest), Some((op, _))) = (lowest, classifier.latest.last_key_value())
        && op - lowest > OP_SPAN_MAX
    {
        return Err(Op(*op));
    }
    classifier.mark_broken_chains_damaged();
    let attributed = classifier.attribute_garbage(floor.0);
    Ok(classifier.finish(floor, attributed))
}

impl Classifier {
    fn take(&mut self, found: ScannedRange) {
        let place = FileRange {
            offset: found.offset,
            len: found.len,
        };
        if let Some(records) = hidden_records(&found) {
            self.garbage.push(Garbage { place, records });
        }
        let damage = |op| Damage {
            offset: place.offset,
            len: place.len,
            op,
        };
        let (op, checksum, message) = match found.finding {
            Finding::Intact(message) => {
                let header = *message.header::<PrepareHeader>();
                self.commit_max = self.commit_max.max(header.commit().0);
                (header.op(), reference::identity(&message), Some(message))
            }
            Finding::BodyDamaged {
                op,
                checksum,
                commit,
                covers,
            } => {
                self.commit_max = self.commit_max.max(commit.0);
                self.covered = self.covered.max(covers.unwrap_or(Op::ZERO).0);
                self.damage.push(damage(Some(op)));
                (op, checksum, None)
            }
            Finding::Garbage { .. } | Finding::Misdirected { .. } | Finding::CutOff => {
                self.damage.push(damage(None));
                return;
            }
        };
        let latest = Latest {
            place,
            checksum,
            message,
            is_found_by_search: found.is_found_by_search,
        };
        self.supersede(op.0, latest);
    }

    /// The later record of an op counts.
    ///
    /// If both records are of the same prepare, the first is damaged, since the scan would
    /// otherwise have reported the second as misdirected. Usually the first was repaired by the
    /// second, and nothing is missing. But its header may also be a misdirected write over another
    /// record, so its range counts as unknown content.
    fn supersede(&mut self, op: u64, latest: Latest) {
        let checksum = latest.checksum;
        let Some(displaced) = self.latest.insert(op, latest) else {
            return;
        };
        let place = displaced.place;
        if displaced.checksum == checksum {
            self.garbage.push(Garbage { place, records: 0 });
        }
        self.dead.push(Dead { op, place });
    }

    /// A record found by searching that does not fit its neighbours may be the content of a
    /// damaged body: its op counts as damaged.
    fn mark_broken_chains_damaged(&mut self) {
        let mut doubted = Vec::new();
        for op in breaks(&self.latest) {
            let pair = [op.saturating_sub(1), op];
            let is_found_by_search = |op: &u64| {
                self.latest
                    .get(op)
                    .is_some_and(|each| each.is_found_by_search)
            };
            doubted.extend(pair.into_iter().filter(is_found_by_search));
        }
        for op in doubted {
            if let Some(latest) = self.latest.get_mut(&op) {
                latest.message = None;
            }
        }
    }

    /// The ops at or above the floor that garbage may have contained, each with a byte range in the
    /// garbage.
    ///
    /// Records are in the order of their appends, and repairs fill holes late, so the neighbours of
    /// a range prove nothing about it. It may have contained any op that the log lacks, or ops
    /// above the highest.
    fn attribute_garbage(&self, floor: u64) -> BTreeMap<u64, FileRange> {
        let mut attributed = BTreeMap::new();
        let head = self
            .latest
            .last_key_value()
            .map_or(floor, |(op, _)| (*op).max(floor));
        let first = floor.max(1).max(head.saturating_sub(GAP_OPS_MAX));
        if let Some(Garbage { place, .. }) = self.garbage.first() {
            let limit = self.commit_max.max(head).saturating_add(PIPELINE_OPS_MAX);
            let covered = if self.covered <= limit {
                self.covered
            } else {
                0
            };
            let highest = highest_possible_op(&self.garbage, head, self.commit_max).max(covered);
            let missing = (first..=highest).filter(|op| !self.latest.contains_key(op));
            attributed.extend(missing.map(|op| (op, *place)));
        }
        attributed
    }

    fn finish(mut self, floor: Op, attributed: BTreeMap<u64, FileRange>) -> Recovered {
        let mut layout = Layout {
            garbage: std::mem::take(&mut self.garbage),
            ..Layout::default()
        };
        let counted = self.latest.split_off(&floor.0);
        for (op, below) in std::mem::take(&mut self.latest) {
            self.dead.push(Dead {
                op,
                place: below.place,
            });
        }
        let chain_breaks = breaks(&counted).into_iter().map(Op).collect();
        layout.places = attributed;
        layout
            .places
            .extend(counted.iter().map(|(op, latest)| (*op, latest.place)));
        let mut counted = counted;
        let entry = |op: &u64| match counted.remove(op).and_then(|latest| latest.message) {
            Some(message) => Entry::Intact(message),
            None => Entry::Damaged(Op(*op)),
        };
        let entries = layout.places.keys().map(entry).collect();
        layout.dead = self.dead;
        Recovered {
            existed: true,
            entries,
            references: Vec::new(),
            damaged_references: Vec::new(),
            damage: self.damage,
            torn: None,
            chain_breaks,
            commit_max: Op(self.commit_max),
            floor,
            layout,
        }
    }
}

/// The highest op that garbage may have contained: `head` plus the number of its records, but no
/// more than a pipeline above `commit`. Each range counts for at least one op.
pub(super) fn highest_possible_op(garbage: &[Garbage], head: u64, commit: u64) -> u64 {
    let ranges = garbage.iter().filter(|it| it.records > 0).count() as u64;
    let records: u64 = garbage.iter().map(|range| range.records).sum();
    let limit = commit.saturating_add(PIPELINE_OPS_MAX);
    head.saturating_add(records)
        .min(limit)
        .max(head.saturating_add(ranges))
}

/// Ops whose parent differs from the checksum of the intact op before them.
fn breaks(latest: &BTreeMap<u64, Latest>) -> Vec<u64> {
    let mut broken = Vec::new();
    let mut before: Option<(u64, Checksum)> = None;
    for (&op, each) in latest {
        let Some(message) = &each.message else {
            before = None;
            continue;
        };
        if let Some((previous, checksum)) = before
            && previous.checked_add(1) == Some(op)
            && message.header::<PrepareHeader>().parent() != checksum
        {
            broken.push(op);
        }
        before = Some((op, each.checksum));
    }
    broken
}
