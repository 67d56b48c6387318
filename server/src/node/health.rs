//! Keeps the node's readiness current, and tells the HTTP listener, the log and a supervisor.

use std::sync::Arc;

use biplane_vsr::{Status, Unready};
use biplane_wire::View;
use tracing::{info, warn};

use super::Node;
use super::report::status_name;
use crate::readiness::{Conditions, Readiness};
use crate::supervised::Report;

/// Ticks between two checks of a ready node, and of one that is not.
const READY_TICKS: u64 = 5;
const UNREADY_TICKS: u64 = 2;
/// A check costs time per unready group, so this many of them delay the next one by a tick.
const GROUPS_PER_TICK: u64 = 1000;
/// Least ticks between two lines about the changing reasons of a node that stays unready.
const REASONS_LOG_TICKS: u64 = 100;
/// Ticks between two warnings of the same reason.
const WARNING_TICKS: u64 = 6000;
/// Ticks for which a reason with advice must last before it is warned of, unless it needs an
/// operator anyway. Elections and first boots have such reasons for a while.
const ADVICE_TICKS: u64 = 1500;

/// This node's place in the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Role {
    is_primary: bool,
    status: Status,
    view: View,
}

/// The last readiness, and what was said of it.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) readiness: Arc<Readiness>,
    role: Option<Role>,
    /// Tick of the next check.
    due: u64,
    /// What the log last said, and at which tick.
    logged: (Arc<Readiness>, u64),
    /// Tick since which some reason has advice.
    advised_since: Option<u64>,
    /// Tick of the last warning, and what it was about.
    warned: Option<(u64, Vec<&'static str>)>,
}

impl Node {
    /// Called at every turn of the loop; checks readiness every few ticks and at a change of role.
    pub(super) fn watch_health(&mut self) {
        self.update_glance();
        if self.tick >= self.health.due || self.health.role != Some(self.role()) {
            self.check_health();
        }
    }

    fn role(&self) -> Role {
        let status = self.metadata.replica().status();
        Role {
            is_primary: status.is_primary,
            status: status.status,
            view: status.view,
        }
    }

    /// Computes readiness now.
    pub(crate) fn check_health(&mut self) {
        let unsettled = !self.metadata.is_topology_settled();
        let conditions = Conditions {
            stopping: self.stopping,
            disk_full: self.space.is_full(),
            metadata: (self.metadata.unready()).or(unsettled.then_some(Unready::Opening)),
        };
        let now = Readiness::of(conditions, self.partitions.unready());
        let groups: u64 = now.reasons().iter().map(|reason| reason.count).sum();
        self.health.due = self.tick
            + match now.is_ready() {
                true => READY_TICKS,
                false => UNREADY_TICKS + groups / GROUPS_PER_TICK,
            };
        let codes_changed = !now.has_codes_of(&self.health.readiness);
        let ready_changed = now.is_ready() != self.health.readiness.is_ready();
        if now != *self.health.readiness {
            self.health.readiness = Arc::new(now);
            self.glance.set_readiness(&self.health.readiness);
        }
        let role = self.role();
        let role_changed = self.health.role.replace(role) != Some(role);
        let name = if role.is_primary { "primary" } else { "backup" };
        let (status, view) = (status_name(role.status), role.view.0);
        let ready = self.health.readiness.is_ready();
        if role_changed || ready_changed {
            info!(role = name, status, view, ready, "metadata group");
        }
        if self.supervised && (role_changed || codes_changed) {
            let report = Report::Role {
                node: self.identity.replica.0,
                role: name.to_owned(),
                status: status.to_owned(),
                view,
                ready,
            };
            report.print_with(&self.health.readiness);
        }
        self.health.log_change(self.tick);
        self.health.warn_operator(self.tick);
    }
}

impl Health {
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
