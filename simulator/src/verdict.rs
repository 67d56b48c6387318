//! What a run leaves behind: its verdict, and what happened on the way.

use std::collections::BTreeMap;

use crate::coverage::Counters;
use crate::faults::Strike;
use crate::options::Options;
use crate::oracle::Violation;
use crate::tape::Recording;
use crate::time::Nanos;

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every claim held and everything was finished.
    Passed,
    /// A claim about safety did not hold.
    Safety(Violation),
    /// The healed cluster did not finish.
    Liveness(String),
    /// A core panicked.
    Panic(String),
    /// What the profile promises did not happen.
    Vacuous(String),
}

impl Verdict {
    /// The exit code of a run.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Safety(_) => 1,
            Self::Liveness(_) => 2,
            Self::Panic(_) => 3,
            Self::Vacuous(_) => 4,
        }
    }

    /// One word for tables.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Safety(_) => "SAFETY",
            Self::Liveness(_) => "LIVENESS",
            Self::Panic(_) => "PANIC",
            Self::Vacuous(_) => "vacuous",
        }
    }
}

/// What a run leaves behind.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The options it ran with.
    pub options: Options,
    /// How it ended.
    pub verdict: Verdict,
    /// Hash over everything that happened.
    pub trace: u64,
    /// Virtual time at the end.
    pub ended: Nanos,
    /// Inputs given to nodes.
    pub steps: u64,
    /// What happened, by name.
    pub counters: Counters,
    /// Frames by what they are and where they go.
    pub frames: crate::frames::Frames,
    /// Comparisons by oracle.
    pub comparisons: BTreeMap<&'static str, u64>,
    /// Faults that struck, in order.
    pub struck: Vec<Strike>,
    /// What clients asked and were told, as lines of JSON.
    pub history: Vec<String>,
    /// The log, when one was asked for: its last lines.
    pub log: Vec<String>,
    /// State of every node at the end, for people.
    pub nodes: Vec<String>,
    /// Everything that was drawn, when it was asked for.
    pub recording: Option<Recording>,
    /// Whether the run asked for more than its recording has: it is another run.
    pub is_misfit: bool,
}
