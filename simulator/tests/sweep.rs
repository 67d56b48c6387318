//! Several runs as one test: none may fail, and few may be vacuous.

use biplane_simulator::{Outcome, Profile, Verdict, report};

#[derive(Default)]
pub(crate) struct Sweep {
    runs: usize,
    vacuous: Vec<String>,
    failed: Vec<String>,
}

impl Sweep {
    pub(crate) fn run(&mut self, seed: u64, profile: Profile, settings: &[&str]) -> Outcome {
        report::quiet_panics();
        let settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
        let outcome = biplane_simulator::run(seed, profile, &settings, false);
        let outcome = outcome.expect("settings that fit");
        let verdict = report::verdict_line(&outcome);
        let line = format!("{verdict}\n  {}", report::reproduce(&outcome));
        self.runs += 1;
        match outcome.verdict {
            Verdict::Passed => {}
            Verdict::Vacuous(_) => self.vacuous.push(line),
            _ => self.failed.push(line),
        }
        outcome
    }

    /// Notes a failure that no single run shows.
    pub(crate) fn fail(&mut self, reason: String) {
        self.failed.push(reason);
    }

    /// One run in ten may be vacuous.
    pub(crate) fn finish(self) {
        assert!(self.failed.is_empty(), "{}", self.failed.join("\n"));
        assert!(
            self.vacuous.len() * 10 <= self.runs,
            "too many of {} runs are vacuous:\n{}",
            self.runs,
            self.vacuous.join("\n")
        );
    }
}
