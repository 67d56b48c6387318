//! The figures of a row beside their targets.

use std::time::Duration;

use crate::load::Record;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// The figure only explains the others.
    None,
}

impl Target {
    pub(crate) const ZERO: Self = Self::AtMost(0.0);
}

struct Figure {
    name: &'static str,
    value: f64,
    decimals: usize,
    target: Target,
}

impl Figure {
    fn is_met(&self) -> bool {
        match self.target {
            Target::AtLeast(bound) => self.value >= bound,
            Target::AtMost(bound) => self.value <= bound,
            Target::None => true,
        }
    }

    fn line(&self) -> String {
        format!("{:<32}{:>10.*}", self.name, self.decimals, self.value)
    }

    fn verdict(&self) -> String {
        let target = match self.target {
            Target::AtLeast(bound) => format!("at least {bound}"),
            Target::AtMost(bound) => format!("at most {bound}"),
            Target::None => return String::new(),
        };
        let verdict = if self.is_met() { "met" } else { "MISSED" };
        format!("   {target:<15}{verdict}")
    }
}

/// What one system did in one row.
#[derive(Default)]
pub(crate) struct Report {
    figures: Vec<Figure>,
    /// What had not happened at its deadline.
    unfinished: Vec<String>,
    first_failure: Option<String>,
}

impl Report {
    fn push(&mut self, name: &'static str, value: f64, decimals: usize, target: Target) {
        self.figures.push(Figure {
            name,
            value,
            decimals,
            target,
        });
    }

    pub(crate) fn ratio(&mut self, name: &'static str, value: f64, target: Target) {
        self.push(name, value, 3, target);
    }

    pub(crate) fn amount(&mut self, name: &'static str, value: f64, target: Target) {
        self.push(name, value, 2, target);
    }

    pub(crate) fn millis(&mut self, name: &'static str, time: Duration, target: Target) {
        self.amount(name, time.as_secs_f64() * 1e3, target);
    }

    pub(crate) fn count(&mut self, name: &'static str, count: u64, target: Target) {
        self.push(name, count as f64, 0, target);
    }

    pub(crate) fn elections(&mut self, count: Option<u64>) {
        if let Some(count) = count {
            self.count("elections", count, Target::ZERO);
        }
    }

    /// A full link may slow producers, but not fail them.
    pub(crate) fn setbacks(&mut self, records: &[&Record], refusals: Target) {
        let sum = |count: fn(&Record) -> u64| records.iter().copied().map(count).sum::<u64>();
        self.count("refusals", sum(|record| record.refusals), refusals);
        self.count("failed sends", sum(|record| record.failures), Target::ZERO);
        let failure = |record: &&Record| record.first_failure.clone();
        self.first_failure = records.iter().find_map(failure);
        let unanswered = sum(Record::unanswered);
        if unanswered > 0 {
            self.unfinished(format!("{unanswered} sends have no acknowledgement"));
        }
    }

    pub(crate) fn unfinished(&mut self, what: String) {
        self.unfinished.push(what);
    }

    pub(crate) fn is_met(&self) -> bool {
        self.unfinished.is_empty() && self.figures.iter().all(Figure::is_met)
    }

    pub(crate) fn print_with_targets(&self) {
        for figure in &self.figures {
            println!("    {}{}", figure.line(), figure.verdict());
        }
        self.print_remarks();
    }

    pub(crate) fn print(&self) {
        for figure in &self.figures {
            println!("    {}", figure.line());
        }
        self.print_remarks();
    }

    fn print_remarks(&self) {
        if let Some(failure) = &self.first_failure {
            println!("    first failure: {failure}");
        }
        for what in &self.unfinished {
            println!("    NOT FINISHED at the deadline: {what}");
        }
    }
}
