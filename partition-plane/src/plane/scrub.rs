//! The background scrub: all segments of all groups are verified, one read at a time, at a
//! configured rate. And what the host may read of damage.

use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::config::options::ScrubTotals;
use crate::group::Group;
use crate::healing::Scrubbed;
use crate::recovery::ledger::Damage;

const TICKS_PER_SECOND: u64 = 100;
/// Tick of the first pass: the start has the disk to itself.
const FIRST_TICK: u64 = TICKS_PER_SECOND;
/// Ticks for which a pass waits for groups that are being opened.
const OPENING_TICKS: u64 = 60 * TICKS_PER_SECOND;
/// Groups visited in one tick at most.
const VISITS_MAX: usize = 64;
/// Every read counts as at least this many bytes, so many small files are paced too.
const READ_BYTES_MIN: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The groups that the pass has yet to finish, the current one last.
    pass: Option<Vec<GroupId>>,
    /// Tick at which the last pass began.
    began: Option<u64>,
    /// Bytes that were read ahead of the rate, times the ticks of a second.
    debt: u64,
    /// Other planes of the node with a pass under way.
    others: u64,
    /// The groups at hand came after the pass had ended, and make no pass of their own.
    is_addendum: bool,
}

impl Scrub {
    pub(super) fn share(&mut self, others: u64) {
        self.others = others;
    }

    /// A group opened on stored messages. A node that starts may learn of it only after the first
    /// pass began, and the next is a whole interval away.
    pub(super) fn note_opened(&mut self, group: GroupId) {
        if self.began.is_some() {
            self.is_addendum |= self.pass.is_none();
            self.pass.get_or_insert_default().insert(0, group);
        }
    }
}

impl PartitionPlane {
    /// The damage that is known and not repaired yet. Costs what is under way, not a visit to
    /// thousands of idle groups.
    pub fn damage(&self) -> impl Iterator<Item = Damage> + '_ {
        let groups = self.active.iter().filter_map(|id| self.running(*id));
        groups.flat_map(|group| group.part().faults.damage(group.part().id()))
    }

    /// What the scrub and the repair of damage have done since the start.
    pub fn scrub_totals(&self) -> ScrubTotals {
        self.cx.findings.scrub
    }

    /// Whether a pass of the scrub is under way.
    pub fn is_scrubbing(&self) -> bool {
        self.scrub.pass.is_some()
    }

    pub(super) fn tick_scrub(&mut self) {
        let rate = (self.cx.options.scrub_bytes_per_second).div_ceil(self.scrub.others + 1);
        self.scrub.debt = self.scrub.debt.saturating_sub(rate);
        if rate == 0 || self.scrub.debt > 0 {
            return;
        }
        let Some(mut pass) = self.scrub.pass.take().or_else(|| self.begin_pass()) else {
            return;
        };
        for _ in 0..VISITS_MAX {
            let Some(group) = pass.last() else {
                let is_addendum = std::mem::take(&mut self.scrub.is_addendum);
                return self.cx.findings.scrub.passes += u64::from(!is_addendum);
            };
            let has_messages = |it: &Group| it.part().segments.first_offset().is_some();
            let is_wanted = self
                .running(*group)
                .is_some_and(|it| has_messages(it) || it.is_healing());
            match is_wanted
                .then(|| self.visit(*group, Group::scrub))
                .flatten()
            {
                Some(Scrubbed::Read(bytes)) => {
                    self.cx.findings.scrub.bytes += bytes;
                    self.scrub.debt = bytes.max(READ_BYTES_MIN) * TICKS_PER_SECOND;
                    break;
                }
                Some(Scrubbed::Waiting) => break,
                Some(Scrubbed::Done) | None => drop(pass.pop()),
            }
        }
        self.scrub.pass = Some(pass);
    }

    fn begin_pass(&mut self) -> Option<Vec<GroupId>> {
        let (now, interval) = (self.cx.now, self.cx.options.scrub_interval_ticks);
        let due = self
            .scrub
            .began
            .map_or(FIRST_TICK, |at| at.saturating_add(interval));
        let is_opening = !self.unsettled.is_empty() && now < due.saturating_add(OPENING_TICKS);
        if now < due || is_opening || !self.reading.is_empty() || self.slots.is_empty() {
            return None;
        }
        self.scrub.began = Some(now);
        let mut groups: Vec<GroupId> = self.groups().collect();
        // A node that restarts often still gets to all of them.
        let first = self.cx.seed % (groups.len() as u64).max(1);
        groups.rotate_left(first as usize);
        Some(groups)
    }
}
