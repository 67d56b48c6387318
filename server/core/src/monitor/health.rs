//! Recomputes the node's readiness every few ticks, logs its changes, and warns when the node stays
//! unready. The HTTP endpoints under `/health` then serve the last result, and need not visit the
//! groups.

use std::sync::Arc;

use biplane_metadata_plane::MetadataPlane;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::{Status, Unready, mutated};
use biplane_wire::View;
use tracing::{info, warn};

use super::planes::{Planes, status_name};
use super::readiness::{NodeConditions, Readiness};

/// The interval between two checks of a ready node.
const READY_TICKS: u64 = ticks_from_millis(50);
/// The least interval between two checks of a node that is not ready.
const UNREADY_TICKS: u64 = ticks_from_millis(20);
/// A check costs time per unready group, so this many of them delay the next one by a tick.
const GROUPS_PER_TICK: u64 = 1000;
/// The least interval between two log lines about the reasons of a node that stays unready.
const REASONS_LOG_TICKS: u64 = ticks_from_secs(1);
/// The interval between two warnings about the same reason.
const WARNING_TICKS: u64 = ticks_from_secs(60);
/// How long a reason with advice must last before it causes a warning, unless it needs an operator
/// anyway. Normal elections and first boots have such reasons for a while.
const ADVICE_TICKS: u64 = ticks_from_secs(15);

/// This node's role, status and view in the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Role {
    is_primary: bool,
    status: Status,
    view: View,
}

impl Role {
    fn of(metadata: &MetadataPlane) -> Self {
        let status = metadata.replica().status();
        Self {
            is_primary: status.is_primary,
            status: status.status,
            view: status.view,
        }
    }
}

/// A node's readiness and its role in the metadata group.
#[derive(Debug, Clone)]
pub struct Health {
    pub readiness: Arc<Readiness>,
    pub role: &'static str,
    pub status: &'static str,
    pub view: u32,
    /// Whether the role or the set of reason codes has changed, and not only the details of a
    /// reason.
    pub has_new_status: bool,
}

impl Health {
    /// Whether the node has all its data and a quorum, so that `/health/ready` answers 200.
    pub fn is_ready(&self) -> bool {
        self.readiness.is_ready()
    }
}

/// The last computed readiness, and what has been logged about it.
#[derive(Debug, Default)]
pub(super) struct ReadinessTracker {
    pub(super) readiness: Arc<Readiness>,
    role: Option<Role>,
    /// The tracing spans of the periods in which the metadata replica is not in status Normal, or
    /// the node is not ready.
    trace: crate::traces::Phases,
    /// Tick of the next check.
    due: u64,
    /// The readiness that was logged last, and the tick of that line.
    logged: (Arc<Readiness>, u64),
    /// Tick since which some reason has advice.
    advised_since: Option<u64>,
    /// The tick of the last warning, and the reason codes that were warned about since.
    warned: Option<(u64, Vec<&'static str>)>,
}

impl ReadinessTracker {
    /// Whether a check is due, which it is every few ticks and when the role changes.
    pub(super) fn is_due(&self, metadata: &MetadataPlane, tick: u64) -> bool {
        tick >= self.due || self.role != Some(Role::of(metadata))
    }

    /// Computes readiness; returns it if it or the role has changed.
    pub(super) fn check(
        &mut self,
        planes: Planes<'_>,
        node: NodeConditions<'_>,
        tick: u64,
    ) -> Option<Health> {
        if mutated!(ReadinessNeverReset) && self.readiness.is_ready() {
            return None;
        }
        // While the topology is unsettled, the node may already have deleted a partition's files.
        // So no partition opens until that deletion is applied or truncated.
        let unsettled = (!planes.metadata.is_topology_settled()).then_some(Unready::Opening);
        let metadata = planes.metadata.unready().or(unsettled);
        let cause = planes
            .partitions
            .planes()
            .find_map(|plane| plane.unavailable_cause());
        let foreign = planes
            .partitions
            .planes()
            .flat_map(|plane| plane.foreign_folders());
        let now = Readiness::of(node, metadata, planes.partitions.unready())
            .with_unavailable(cause)
            .with_foreign(foreign.count() as u64);
        let groups: u64 = now.reasons().iter().map(|reason| reason.count).sum();
        let ready = now.is_ready();
        self.due = tick
            + if ready {
                READY_TICKS
            } else {
                UNREADY_TICKS + groups / GROUPS_PER_TICK
            };
        let role = Role::of(planes.metadata);
        let role_changed = self.role.replace(role) != Some(role);
        let name = if role.is_primary { "primary" } else { "backup" };
        let (status, view) = (status_name(role.status), role.view.0);
        self.trace.update(role.status, view, ready);
        if role_changed || ready != self.readiness.is_ready() {
            info!(role = name, status, view, ready, "metadata group");
        }
        let has_new_status = role_changed || !now.has_codes_of(&self.readiness);
        let has_changed = has_new_status || now != *self.readiness;
        if has_changed {
            self.readiness = Arc::new(now);
        }
        self.log_change(tick);
        self.warn_operator(tick);
        has_changed.then(|| Health {
            readiness: Arc::clone(&self.readiness),
            role: name,
            status,
            view,
            has_new_status,
        })
    }

    /// Logs a change of readiness at once, and a change of only the reasons at a limited rate.
    fn log_change(&mut self, tick: u64) {
        let (now, (logged, at)) = (&self.readiness, &self.logged);
        let is_due = now.is_ready() != logged.is_ready() || tick >= at + REASONS_LOG_TICKS;
        if !is_due || now.has_codes_of(logged) {
            return;
        }
        if now.is_ready() {
            info!("the node is ready");
        } else {
            info!(reasons = %now, "the node is not ready");
        }
        self.logged = (Arc::clone(now), tick);
    }

    /// Warns about the reasons that have advice for the operator, once a minute each.
    fn warn_operator(&mut self, tick: u64) {
        let reasons = self.readiness.reasons().iter();
        let advised = reasons.filter(|reason| reason.advice.is_some());
        if advised.clone().next().is_none() {
            self.advised_since = None;
            return;
        }
        let has_lasted = tick >= *self.advised_since.get_or_insert(tick) + ADVICE_TICKS;
        let urgent = advised.filter(|reason| reason.needs_operator || has_lasted);
        // A reason that was not in the last warning need not wait for the next minute.
        let (at, mut codes) = match self.warned.take() {
            Some((at, codes)) if tick < at + WARNING_TICKS => (at, codes),
            _ => (tick, Vec::new()),
        };
        let known = codes.len();
        for reason in urgent {
            if codes[..known].contains(&reason.code) {
                continue;
            }
            codes.push(reason.code);
            warn!(
                scope = reason.scope,
                reason = reason.code,
                count = reason.count,
                groups = reason.groups.join(" "),
                advice = reason.advice.as_deref(),
                needs_operator = reason.needs_operator,
                "the node stays unready: {}",
                reason.message
            );
        }
        self.warned = (!codes.is_empty()).then_some((at, codes));
    }
}
