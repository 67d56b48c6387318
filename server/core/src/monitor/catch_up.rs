//! Logs the progress of groups that are catching up on this node, and warns when one is stuck.
//!
//! A replica that was down catches up by repair or state transfer, group by group. That can take
//! long, and an operator must be able to tell slow from stuck. So every few seconds the log shows
//! the stage, the artifact, the bytes or ops done and in total, the rate, and the estimated time
//! left. A group that is behind and has made no progress for a minute gets a warning with its last
//! error, once a minute.

use std::collections::BTreeMap;
use std::fmt;

use biplane_journal::DiskError;
use biplane_repair as repair;
use biplane_state_transfer as transfer;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;
use serde::Serialize;
use tracing::{info, warn};

use super::planes::Planes;
use crate::traces::Transfers;

/// The interval between two checks.
pub(super) const CHECK_TICKS: u64 = ticks_from_secs(1);
/// The number of checks between two progress lines for one group.
const LINE_CHECKS: u64 = 5;
/// The time without progress after which a group counts as stuck. It is also the interval between
/// two warnings.
const STUCK_TICKS: u64 = ticks_from_secs(60);
/// The most groups that get their own line in one check. The rest are only counted.
const NAMED_MAX: usize = 8;

/// How far a group is behind, and the repair or transfer by which it catches up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatchUp {
    /// The group.
    pub(crate) group: GroupId,
    /// The highest op that is applied here.
    pub(crate) applied: u64,
    /// The highest op that is known to be committed.
    pub(crate) committed: u64,
    /// Its repair, if one runs.
    pub(crate) repair: Option<repair::Progress>,
    /// Its state transfer, if one runs.
    pub(crate) transfer: Option<transfer::Progress>,
    /// Why the group cannot progress, or why its last attempt failed.
    pub(crate) last_error: Option<String>,
}

impl CatchUp {
    /// Returns counters of which at least one changes whenever the group makes progress.
    fn progress_counters(&self) -> (u64, u64, u64) {
        let stored = self.repair.map_or(0, |repair| repair.stored);
        let received = self
            .transfer
            .map_or(0, |transfer| transfer.bytes_done + transfer.bytes_received);
        (self.applied, stored, received)
    }

    /// Returns the figures of the running transfer or repair, if there is one.
    pub(crate) fn work(&self) -> Option<CatchUpWork> {
        let mut work = match (self.transfer, self.repair) {
            (Some(it), _) => CatchUpWork {
                kind: "transfer",
                peer: it.peer.0,
                phase: format!(
                    "{:?}, artifact {} of {}",
                    it.stage, it.artifact, it.artifacts
                ),
                unit: "bytes",
                done: it.bytes_done,
                total: it.bytes_total,
                per_second: it.bytes_per_second(),
                seconds_left: None,
            },
            (None, Some(it)) => CatchUpWork {
                kind: "repair",
                peer: it.peer.0,
                phase: format!("operations {} to {}", it.from, it.to),
                unit: "operations",
                done: it.at.0.saturating_sub(it.from.0),
                total: (it.to.0 + 1).saturating_sub(it.from.0),
                per_second: it.ops_per_second(),
                seconds_left: None,
            },
            (None, None) => return None,
        };
        let left = work.total.saturating_sub(work.done);
        work.seconds_left = left.checked_div(work.per_second);
        Some(work)
    }
}

/// The progress of a repair or a state transfer, for the log and for reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CatchUpWork {
    /// `repair` or `transfer`.
    pub(crate) kind: &'static str,
    /// The replica that serves it.
    pub(crate) peer: u8,
    /// A description of the current step.
    pub(crate) phase: String,
    /// `operations` or `bytes`.
    pub(crate) unit: &'static str,
    /// The number of units that have arrived.
    pub(crate) done: u64,
    /// The total number of units.
    pub(crate) total: u64,
    /// The rate in units per second.
    pub(crate) per_second: u64,
    /// The seconds that remain at that rate, or `None` if the rate is 0.
    pub(crate) seconds_left: Option<u64>,
}

impl fmt::Display for CatchUpWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            peer,
            phase,
            unit,
            done,
            total,
            per_second,
            ..
        } = self;
        write!(
            f,
            "{kind} from replica {peer}: {phase}, {done} of {total} {unit}, {per_second} a second"
        )?;
        match self.seconds_left {
            Some(seconds) => write!(f, ", about {seconds} s left"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "op {} of {}", self.applied, self.committed)?;
        match self.work() {
            Some(work) => write!(f, ", {work}"),
            None => Ok(()),
        }
    }
}

/// What earlier checks have seen of one lagging group.
#[derive(Debug)]
struct EarlierChecks {
    /// The tick at which the group was first seen lagging.
    since: u64,
    /// The tick at which the group last made progress.
    moved: u64,
    progress_counters: (u64, u64, u64),
    /// The tick of the last warning since that progress.
    warned: Option<u64>,
    checks: u64,
    /// Whether a progress line was logged. If so, a line is also logged when the group has caught
    /// up.
    announced: bool,
}

/// The line to log for a group in this check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    Nothing,
    Progress,
    Stuck { seconds: u64 },
}

/// Tracks the lagging groups. `Transfers` has the tracing spans of their repairs and transfers.
#[derive(Debug, Default)]
pub(crate) struct CatchUps(BTreeMap<GroupId, EarlierChecks>, Transfers);

impl CatchUps {
    /// Records a check of one lagging group, and returns the line to log.
    fn check(&mut self, found: &CatchUp, now: u64) -> Line {
        let progress_counters = found.progress_counters();
        let seen = self.0.entry(found.group).or_insert(EarlierChecks {
            since: now,
            moved: now,
            progress_counters,
            warned: None,
            checks: 0,
            announced: false,
        });
        if seen.progress_counters != progress_counters {
            seen.progress_counters = progress_counters;
            seen.moved = now;
            seen.warned = None;
        }
        seen.checks += 1;
        let is_busy = found.repair.is_some() || found.transfer.is_some();
        let idle_ticks = now - seen.moved;
        if idle_ticks >= STUCK_TICKS && seen.warned.is_none_or(|at| now - at >= STUCK_TICKS) {
            seen.warned = Some(now);
            return Line::Stuck {
                seconds: idle_ticks / ticks_from_secs(1),
            };
        }
        if is_busy && seen.checks.is_multiple_of(LINE_CHECKS) {
            seen.announced = true;
            return Line::Progress;
        }
        Line::Nothing
    }

    /// Forgets the groups that have caught up. Returns those that had a progress line, each with
    /// the ticks that it took. `lagging` must be sorted by group.
    fn ended(&mut self, lagging: &[CatchUp], now: u64) -> Vec<(GroupId, u64)> {
        let mut ended = Vec::new();
        self.0.retain(|group, seen| {
            let is_behind = lagging
                .binary_search_by_key(group, |found| found.group)
                .is_ok();
            if !is_behind && seen.announced {
                ended.push((*group, now - seen.since));
            }
            is_behind
        });
        ended
    }
}

/// Describes what blocks a group. A full disk takes precedence over the last error of a repair or
/// transfer.
fn blocking_error(disk_full_error: Option<&DiskError>, last: Option<&str>) -> Option<String> {
    match disk_full_error {
        Some(error) => Some(format!(
            "the disk is full, the log waits for free space: {error}"
        )),
        None => last.map(str::to_owned),
    }
}

impl Planes<'_> {
    /// Returns the catch-up status of the metadata group.
    pub(super) fn metadata_catch_up(&self) -> CatchUp {
        CatchUp {
            group: GroupId::METADATA,
            applied: self.metadata.commit_min().0,
            committed: self.metadata.commit_max().0,
            repair: self.metadata.repair_progress(),
            transfer: self.metadata.transfer_progress(),
            last_error: blocking_error(self.metadata.no_room(), self.metadata.trouble()),
        }
    }

    /// Returns the catch-up status of a partition.
    pub(super) fn partition_catch_up(&self, group: GroupId) -> CatchUp {
        let plane = self.partitions.of(group);
        let status = plane.status(group);
        CatchUp {
            group,
            applied: status.map_or(0, |status| status.commit_min.0),
            committed: status.map_or(0, |status| status.commit_max.0),
            repair: plane.repair_progress(group),
            transfer: plane.transfer_progress(group),
            last_error: blocking_error(plane.no_room(group), plane.trouble(group)),
        }
    }

    /// Returns the groups that are behind, in the order of their ids.
    fn catching_up(&self) -> Vec<CatchUp> {
        let metadata = self.metadata.is_lagging().then(|| self.metadata_catch_up());
        let partitions = self.partitions.planes().flat_map(|plane| plane.lagging());
        let partitions = partitions.map(|group| self.partition_catch_up(group));
        let mut found: Vec<CatchUp> = metadata.into_iter().chain(partitions).collect();
        found.sort_unstable_by_key(|found| found.group);
        found
    }
}

impl CatchUps {
    /// Checks all lagging groups, and logs the lines that are due.
    pub(super) fn log(&mut self, planes: Planes<'_>, tick: u64) {
        if planes.metadata.replica().config().replica_count == 1 {
            return;
        }
        let lagging = planes.catching_up();
        let running = lagging.iter().filter_map(|it| Some((it.group, it.work()?)));
        let running = running.map(|(group, work)| (group, work.kind, work.peer));
        // Begin and end the tracing spans of the running repairs and transfers.
        self.1.update(running, |group| planes.group_name(group));
        let (mut named, mut unnamed) = (0, 0);
        for found in &lagging {
            match self.check(found, tick) {
                Line::Nothing => {}
                Line::Progress if named < NAMED_MAX => {
                    named += 1;
                    let name = planes.group_name(found.group);
                    info!(group = %found.group, ?name, "catching up: {found}");
                }
                Line::Stuck { seconds } if named < NAMED_MAX => {
                    named += 1;
                    let reason = found.last_error.as_deref().unwrap_or(
                        "no peer with the missing data answers; are enough nodes up and connected?",
                    );
                    warn!(
                        group = %found.group,
                        name = ?planes.group_name(found.group),
                        "behind and without progress for {seconds} s: {found}: {reason}"
                    );
                }
                Line::Progress | Line::Stuck { .. } => unnamed += 1,
            }
        }
        if unnamed > 0 {
            info!("and {unnamed} more groups are catching up");
        }
        let ended = self.ended(&lagging, tick);
        for (group, ticks) in ended.iter().take(NAMED_MAX) {
            let name = planes.group_name(*group);
            info!(%group, ?name, "caught up after {} s", ticks / ticks_from_secs(1));
        }
        if let Some(more) = ended.len().checked_sub(NAMED_MAX + 1) {
            info!("and {} more groups have caught up", more + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::ReplicaId;

    use super::*;

    fn behind(applied: u64) -> CatchUp {
        CatchUp {
            group: GroupId(7),
            applied,
            committed: 100,
            repair: None,
            transfer: None,
            last_error: None,
        }
    }

    fn pulling(bytes_done: u64) -> CatchUp {
        CatchUp {
            transfer: Some(transfer::Progress {
                stage: transfer::Stage::Fetching,
                peer: ReplicaId(1),
                artifact: 2,
                artifacts: 5,
                bytes_done,
                bytes_total: 4_000,
                bytes_received: bytes_done,
                ticks: 100,
            }),
            ..behind(3)
        }
    }

    #[test]
    fn progress_is_logged_every_few_checks_and_the_end_once() {
        let mut seen = CatchUps::default();
        let lines: Vec<Line> = (1..=10)
            .map(|check| seen.check(&pulling(check * 10), check * CHECK_TICKS))
            .collect();
        let progress = |line: &&Line| **line == Line::Progress;
        assert_eq!(lines.iter().filter(progress).count(), 2, "{lines:?}");
        assert_eq!(seen.ended(&[pulling(1)], 1_100), []);
        assert_eq!(seen.ended(&[], 1_200), [(GroupId(7), 1_100)]);
        assert_eq!(seen.ended(&[], 1_300), []);
    }

    #[test]
    fn a_group_that_does_not_move_is_warned_of_once_a_minute_until_it_does() {
        let mut seen = CatchUps::default();
        let mut warned = Vec::new();
        for tick in (CHECK_TICKS..=2 * STUCK_TICKS + CHECK_TICKS).step_by(CHECK_TICKS as usize) {
            if let Line::Stuck { seconds } = seen.check(&behind(3), tick) {
                warned.push(seconds);
            }
        }
        assert_eq!(warned, [60, 120]);
        let next = 2 * STUCK_TICKS + 2 * CHECK_TICKS;
        assert_eq!(seen.check(&behind(4), next + STUCK_TICKS), Line::Nothing);
    }

    #[test]
    fn a_line_names_phase_amounts_rate_and_estimate() {
        assert_eq!(
            pulling(1_000).to_string(),
            "op 3 of 100, transfer from replica 1: Fetching, artifact 2 of 5, 1000 of 4000 bytes, \
             1000 a second, about 3 s left"
        );
        assert_eq!(behind(3).to_string(), "op 3 of 100");
        assert_eq!(behind(3).work(), None);
    }
}
