//! Warnings about problems that an operator should fix, although the node may pass its readiness
//! check. The core looks for such problems periodically, and each pass is a *check*. This file
//! filters out brief ones, and limits how often the others are logged.

use biplane_vsr::constants::ticks_from_secs;
use serde::Serialize;
use tracing::warn;

/// The interval between two log lines for the same kind of warning.
const LOG_TICKS: u64 = ticks_from_secs(60);

/// A warning: a problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OperatorWarning {
    /// A stable identifier for programs.
    pub code: &'static str,
    pub message: String,
    pub advice: &'static str,
    /// Whether the cluster counts as unhealthy while the warning lasts.
    pub(crate) is_serious: bool,
}

impl OperatorWarning {
    pub fn new(code: &'static str, message: String, advice: &'static str) -> Self {
        Self {
            code,
            message,
            advice,
            is_serious: false,
        }
    }

    /// Identifies a warning across checks. The message is left out, because its figures may change.
    fn kind(&self) -> (&'static str, &'static str) {
        (self.code, self.advice)
    }
}

/// The current warnings. One is reported only when two checks in a row find it, because a peer's
/// node report may just be late.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    /// The warnings that the last check found.
    found: Vec<OperatorWarning>,
    /// The warnings that the last two checks both found.
    pub(super) lasting: Vec<OperatorWarning>,
    /// The kinds of warnings that were logged within the last minute, and when.
    logged: Vec<((&'static str, &'static str), u64)>,
}

impl Warnings {
    /// Records the result of a check, and logs the lasting warnings that are due.
    pub(super) fn update(&mut self, found: Vec<OperatorWarning>, tick: u64) {
        let before = std::mem::replace(&mut self.found, found);
        let has_lasted = |it: &&OperatorWarning| before.iter().any(|old| old.kind() == it.kind());
        self.lasting = self.found.iter().filter(has_lasted).cloned().collect();
        self.logged.retain(|(_, at)| tick < at + LOG_TICKS);
        let known = self.logged.len();
        for it in &self.lasting {
            if !self.logged[..known]
                .iter()
                .any(|(kind, _)| *kind == it.kind())
            {
                warn!(warning = it.code, advice = it.advice, "{}", it.message);
                self.logged.push((it.kind(), tick));
            }
        }
    }
}
