//! Recovery of a log that has a witness file. A row in that file proves that its record was once
//! durable, so an invalid record with a row is damage, and not a torn write.
//!
//! | Record | Witness | Outcome |
//! |---|---|---|
//! | intact | has its row | kept, with the view from the row |
//! | intact | missing or damaged | kept, and a row is added |
//! | intact | marks its op as damaged | kept; in [`RecordForm::Bare`] its view is unknown |
//! | invalid or missing | has its row | exactly this op is damaged |
//! | invalid | ends before it | cut as never acknowledged |
//! | invalid | missing or damaged | as without a witness |
//!
//! A witness that contradicts an intact record is outdated, and is ignored: an older release, which
//! does not update the witness, has written to the log. The exception is a witness whose last
//! record is still in its place. The contradicting record is then a misdirected write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use biplane_wire::{Checksum, HEADER_SIZE, Message, Op, PrepareHeader, xxh3};

use super::decision::{TailRule, cut_torn_tail};
use super::{OpenError, Recovered, conclude, failure};
use crate::disk::{Chunk, DiskError, DiskView};
use crate::path::DiskPath;
use crate::record::{RecordForm, is_damage_marker};
use crate::reference;
use crate::scan::{Finding, ScanError, ScannedRange, Scanner, read_around_damage};
use crate::wal_config::WalConfig;
use crate::witness::{self, OFFSET_UNKNOWN, Row, Witnessing};

/// What [`Wal::open`](crate::Wal::open) needs to bring the witness up to date.
#[derive(Clone, Debug)]
pub(crate) struct WitnessUpdate {
    pub(crate) witnessing: Witnessing,
    /// The intact records of the file.
    pub(crate) rows: Vec<Row>,
    /// Whether the witness file is there.
    pub(crate) exists: bool,
    /// Whether it holds exactly `rows`.
    pub(crate) is_current: bool,
    /// Whether the log file has damage in front of its torn tail.
    pub(crate) is_damaged: bool,
    /// The bytes that `Wal::open` removes from the log, each with the path of its quarantine file.
    pub(crate) quarantined: Vec<(DiskPath, Chunk)>,
}

impl Recovered {
    /// Whether the log has a witness file. Only [`recover_witnessed`] looks for one.
    #[must_use]
    pub fn has_witness(&self) -> bool {
        self.layout
            .witness_update
            .as_ref()
            .is_some_and(|it| it.exists)
    }

    /// The files in which [`crate::Wal::open`] keeps the bytes that it takes out of the log.
    pub fn fenced(&self) -> impl Iterator<Item = &DiskPath> {
        let quarantined = self
            .layout
            .witness_update
            .iter()
            .flat_map(|it| &it.quarantined);
        quarantined.map(|(path, _)| path)
    }
}

/// As [`recover`](crate::recover), with the witness beside the log. A [`Wal`](crate::Wal) that is
/// opened on the result keeps that witness, and creates it if there is none.
///
/// # Errors
///
/// A failing disk, or a file that is not this group's log.
pub fn recover_witnessed(
    config: &WalConfig,
    witnessing: Witnessing,
    view: &dyn DiskView,
    floor: Op,
) -> Result<Recovered, OpenError> {
    let path = &config.path;
    let length = view.len(path)?;
    let file_len = length.unwrap_or(0);
    let stored = read_around_damage(view, &witness::path_of(path))?;
    let stored = stored.map(|bytes| witness::decode(config.scope, &bytes));
    let rows = stored.as_deref().unwrap_or_default();
    let is_own_file = stored.is_some() && (rows.is_empty() || rows.iter().any(Option::is_some));
    let failed = |error| failure(path, error);
    let mut scanner = Scanner::new(view, path, config.scope, config.form, file_len);
    let found = scanner.walk(is_own_file).map_err(failed)?;

    let witnessed = stored
        .as_deref()
        .map(|rows| WitnessedRecords::of(rows, &found));
    let witnessed = witnessed.filter(|witnessed| !witnessed.is_outdated(&found));
    let has_witness = witnessed.is_some();
    let witnessed = witnessed.unwrap_or_default();
    let mut found = witnessed.split(found, config.form);
    witnessed.reject_misdirected(&mut found);
    let kept_len = witnessed.cut_tail(has_witness, &mut scanner, &mut found, file_len);
    let kept_len = kept_len.map_err(failed)?;
    let quarantined = quarantine_copies(config, &mut scanner, &found, kept_len..file_len)?;
    let mut is_damaged = found.iter().any(|each| intact(each).is_none());
    found.retain(|each| intact(each).is_some() || !witnessed.covers(each.offset..each.end()));
    is_damaged |= witnessed.restamp(&mut found, config.form);
    let missing = witnessed.missing(&mut scanner, &found, kept_len);
    let missing = missing.map_err(failed)?;
    is_damaged |= !missing.is_empty();

    let row =
        |each: &ScannedRange| intact(each).map(|it| Row::new(op_of(it), Some(it), each.end()));
    let scanned: Vec<Row> = found.iter().filter_map(row).collect();
    let mut witness_update = WitnessUpdate {
        witnessing,
        exists: stored.is_some(),
        is_current: rows.iter().copied().eq(scanned.iter().copied().map(Some)),
        rows: scanned,
        is_damaged,
        quarantined,
    };
    found.extend(missing);
    let references = reference::resolve(&mut found, floor, path, view)?;
    witness_update.is_damaged |= !references.damaged.is_empty();
    let mut recovered = conclude(path, (found, references), floor, length, kept_len)?;
    recovered.layout.witness_update = Some(witness_update);
    Ok(recovered)
}

/// What the readable rows of a witness prove.
#[derive(Default)]
struct WitnessedRecords {
    /// The latest row of each op, and the offset at which its record starts. That offset is the end
    /// of the previous row, so it is `None` if that row is unreadable.
    rows_by_op: BTreeMap<u64, (Row, Option<u64>)>,
    /// The ranges of the log in which the witness names every record, ascending and disjoint.
    covered: Vec<Range<u64>>,
    /// The log was durable up to here.
    durable_len: u64,
    /// The number of unreadable rows for records after `durable_len`. Those were durable too.
    rows_lost: usize,
}

impl WitnessedRecords {
    fn of(rows: &[Option<Row>], found: &[ScannedRange]) -> Self {
        let mut this = Self::default();
        let mut start = Some(0);
        for row in rows {
            let Some(row) = *row else {
                this.rows_lost += 1;
                start = None;
                continue;
            };
            this.rows_by_op.insert(row.op, (row, start));
            match (start, this.covered.last_mut()) {
                (Some(start), Some(last)) if last.end == start => last.end = row.end,
                (Some(start), _) => this.covered.push(start..row.end),
                (None, _) => {}
            }
            this.durable_len = row.end;
            this.rows_lost = 0;
            start = Some(row.end);
        }
        if this.durable_len == OFFSET_UNKNOWN && rows.contains(&None) {
            this.covered.clear();
        }
        for each in found {
            if this.rows_lost > 0 && each.offset == this.durable_len && intact(each).is_some() {
                this.durable_len = each.end();
                this.rows_lost -= 1;
            }
        }
        this
    }

    fn covers(&self, bytes: Range<u64>) -> bool {
        let at = self.covered.partition_point(|it| it.end < bytes.end);
        self.covered
            .get(at)
            .is_some_and(|it| it.start <= bytes.start)
    }

    /// The row that names this very prepare.
    fn row_of(&self, prepare: &Message) -> Option<&Row> {
        let identity = reference::identity(prepare);
        let (row, _) = self.rows_by_op.get(&op_of(prepare))?;
        (row.identity == identity).then_some(row)
    }

    /// Whether this is an intact record at a position for which the witness names another.
    fn contradicts(&self, found: &ScannedRange) -> bool {
        self.durable_len != OFFSET_UNKNOWN
            && self.covers(found.offset..found.offset + 1)
            && intact(found).is_some_and(|prepare| self.row_of(prepare).is_none())
    }

    fn is_outdated(&self, found: &[ScannedRange]) -> bool {
        let is_last_named = |each: &ScannedRange| {
            let row = intact(each).and_then(|prepare| self.row_of(prepare));
            row.is_some_and(|row| row.end == each.end() && row.end == self.durable_len)
        };
        found.iter().any(|each| self.contradicts(each)) && !found.iter().any(is_last_named)
    }

    /// Turns the records that contradict the witness into damage. The disk once wrote such a record
    /// at the wrong offset. The log has since truncated the original, but the stray copy remains.
    fn reject_misdirected(&self, found: &mut [ScannedRange]) {
        for record in found.iter_mut().filter(|each| self.contradicts(each)) {
            record.finding = Finding::Garbage { records: 1 };
            record.is_found_by_search = false;
        }
    }

    /// Splits an invalid range that crosses the durable length: the first part is damage, and the
    /// second may be a torn write.
    fn split(&self, mut found: Vec<ScannedRange>, form: RecordForm) -> Vec<ScannedRange> {
        let border = self.durable_len;
        let crosses =
            |it: &ScannedRange| it.offset < border && border < it.end() && intact(it).is_none();
        if let Some(at) = found.iter().position(crosses) {
            let parts = [found[at].offset..border, border..found[at].end()].map(|bytes| {
                let len = bytes.end - bytes.start;
                let records = (len / form.record_len(HEADER_SIZE)).max(1);
                ScannedRange {
                    offset: bytes.start,
                    len,
                    finding: Finding::Garbage { records },
                    is_found_by_search: false,
                }
            });
            found.splice(at..=at, parts);
        }
        found
    }

    /// Removes the torn tail from `found`. Returns the length of the file without it.
    fn cut_tail(
        &self,
        has_witness: bool,
        scanner: &mut Scanner<'_>,
        found: &mut Vec<ScannedRange>,
        file_len: u64,
    ) -> Result<u64, ScanError> {
        let rule = match (self.rows_lost, has_witness) {
            (1.., _) => TailRule::KeepAll,
            (0, true) => TailRule::CutFromFirstInvalid,
            (0, false) => TailRule::CutWithEvidence,
        };
        let mut tail = found.split_off(found.partition_point(|it| it.offset < self.durable_len));
        let kept_len = cut_torn_tail(rule, scanner, &mut tail, file_len)?;
        found.append(&mut tail);
        Ok(kept_len)
    }

    /// Gives each record the view that the witness has for it, since no checksum of a bare record
    /// covers its view. Returns whether any view differed.
    fn restamp(&self, found: &mut [ScannedRange], form: RecordForm) -> bool {
        let mut differed = false;
        for each in found {
            let Finding::Intact(prepare) = &mut each.finding else {
                continue;
            };
            let Some((row, _)) = self.rows_by_op.get(&op_of(prepare)) else {
                continue;
            };
            let is_named = self.row_of(prepare).is_some();
            each.is_found_by_search &= !is_named;
            // An earlier boot marked this record as damaged. It verifies now, but the checksum of a
            // bare record does not cover the view, which may still be wrong.
            let is_unproven = row.marks_damage() && form == RecordForm::Bare;
            if (is_named || is_unproven) && prepare.generic().frame.view() != row.view {
                *prepare = prepare.prepare_in_view(row.view);
                differed = true;
            }
        }
        differed
    }

    /// Returns a finding for each op that the witness names and the scan has not found intact. A
    /// misdirected header can make the scan skip a good record, so this first reads each at its
    /// recorded position.
    fn missing(
        &self,
        scanner: &mut Scanner<'_>,
        found: &[ScannedRange],
        file_len: u64,
    ) -> Result<Vec<ScannedRange>, ScanError> {
        let intact_ops: BTreeSet<u64> = found.iter().filter_map(intact).map(op_of).collect();
        let mut missing = Vec::new();
        for (row, start) in self
            .rows_by_op
            .values()
            .filter(|it| !intact_ops.contains(&it.0.op))
        {
            let end = row.end.min(file_len);
            let offset = start.unwrap_or(end).min(end);
            let finding = match scanner.record_at(offset)? {
                Some(prepare) if self.row_of(&prepare) == Some(row) => {
                    Finding::Intact(prepare.prepare_in_view(row.view))
                }
                _ => Finding::BodyDamaged {
                    op: Op(row.op),
                    checksum: Checksum::ZERO,
                    commit: Op::ZERO,
                    covers: None,
                },
            };
            missing.push(ScannedRange {
                offset,
                len: end - offset,
                finding,
                is_found_by_search: false,
            });
        }
        Ok(missing)
    }
}

/// Returns copies of the invalid ranges and of the torn tail, except of those that are all zeros.
fn quarantine_copies(
    config: &WalConfig,
    scanner: &mut Scanner<'_>,
    found: &[ScannedRange],
    torn: Range<u64>,
) -> Result<Vec<(DiskPath, Chunk)>, DiskError> {
    let bad = found.iter().filter(|each| match each.finding {
        Finding::Intact(_) => false,
        Finding::BodyDamaged { op, checksum, .. } => !is_damage_marker(config.scope, op, checksum),
        _ => true,
    });
    let mut quarantined = Vec::new();
    for range in bad.map(|each| each.offset..each.end()).chain([torn]) {
        let bytes = scanner.bytes(range.clone())?;
        let suffix = format!(".{}-{:016x}.fenced", range.start, xxh3(&bytes));
        if bytes.iter().any(|byte| *byte != 0)
            && let Ok(path) = config.path.with_suffix(&suffix)
        {
            quarantined.push((path, Chunk::from(bytes)));
        }
    }
    Ok(quarantined)
}

fn intact(found: &ScannedRange) -> Option<&Message> {
    match &found.finding {
        Finding::Intact(prepare) => Some(prepare),
        _ => None,
    }
}

fn op_of(prepare: &Message) -> u64 {
    prepare.header::<PrepareHeader>().op().0
}
