//! What an operator should mend, although the node may be ready.

use serde::Serialize;
use tracing::warn;

/// Ticks between two log lines of one code.
const LOG_TICKS: u64 = 6_000;

/// Something that is wrong, and its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Notice {
    /// For programs.
    pub(crate) code: &'static str,
    pub(crate) message: String,
    pub(crate) advice: &'static str,
    /// The cluster is not healthy while it lasts.
    pub(crate) is_serious: bool,
}

impl Notice {
    pub(crate) fn new(code: &'static str, message: String, advice: &'static str) -> Self {
        Self {
            code,
            message,
            advice,
            is_serious: false,
        }
    }

    /// Figures in the message may change from one check to the next; the advice does not.
    fn kind(&self) -> (&'static str, &'static str) {
        (self.code, self.advice)
    }
}

/// A warning counts from the second check in a row that finds it: a report may just be late.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    found: Vec<Notice>,
    pub(super) lasting: Vec<Notice>,
    /// What was logged within the last minute, and when.
    logged: Vec<((&'static str, &'static str), u64)>,
}

impl Warnings {
    pub(super) fn note(&mut self, found: Vec<Notice>, tick: u64) {
        let before = std::mem::replace(&mut self.found, found);
        let has_lasted = |it: &&Notice| before.iter().any(|old| old.kind() == it.kind());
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
