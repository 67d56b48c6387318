//! The figures of a turn, and the table that sums up the turns of a row.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::turns::Contender;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// The median is at least this multiple of the contender's. If that has no turns, any value
    /// passes.
    AtLeastOf(f64, Contender),
    AtMostOf(f64, Contender),
    None,
}

impl Target {
    pub(crate) const ZERO: Self = Self::AtMost(0.0);
    /// A rate within the noise of the old binary's, or above it.
    pub(crate) const NO_SLOWER: Self = Self::AtLeastOf(0.97, Contender::Old);

    /// `values` gives the sorted values of a contender.
    fn is_met_by(self, values: impl Fn(Contender) -> Vec<f64>) -> bool {
        let new = values(Contender::New);
        let medians = |other| median(&new).zip(median(&values(other)));
        match self {
            Self::AtLeast(bound) => new.iter().all(|value| *value >= bound),
            Self::AtMost(bound) => new.iter().all(|value| *value <= bound),
            Self::AtLeastOf(factor, of) => medians(of).is_none_or(|(new, of)| new >= factor * of),
            Self::AtMostOf(factor, of) => medians(of).is_none_or(|(new, of)| new <= factor * of),
            Self::None => true,
        }
    }
}

struct Figure {
    name: String,
    value: f64,
    target: Target,
}

/// What one turn measured.
#[derive(Default)]
#[must_use]
pub(crate) struct Report {
    figures: Vec<Figure>,
    remarks: Vec<String>,
    has_failed: bool,
}

impl Report {
    /// Adds a figure with a target. A system that cannot tell the value gives `None`.
    pub(crate) fn check(
        mut self,
        name: &str,
        value: impl Into<Option<f64>>,
        target: Target,
    ) -> Self {
        self.figures.extend(value.into().map(|value| Figure {
            name: name.to_owned(),
            value,
            target,
        }));
        self
    }

    pub(crate) fn figure(self, name: &str, value: f64) -> Self {
        self.check(name, value, Target::None)
    }

    pub(crate) fn remark(mut self, text: &str) -> Self {
        self.remarks.push(text.to_owned());
        self
    }

    /// Fails the row, whichever contender had this turn.
    pub(crate) fn failed(mut self, reason: &str) -> Self {
        self.has_failed = true;
        self.remark(&format!("FAILED: {reason}"))
    }

    /// Puts `part` before the name of each figure, for a turn with several loads.
    pub(crate) fn of(mut self, part: &str) -> Self {
        for figure in &mut self.figures {
            figure.name = format!("{part}: {}", figure.name);
        }
        self
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.figures.extend(other.figures);
        self.remarks.extend(other.remarks);
        self.has_failed |= other.has_failed;
        self
    }
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// `amount` in multiples of `unit`.
pub(crate) fn per(amount: u64, unit: u64) -> f64 {
    amount as f64 / unit as f64
}

/// Prints the turns of all contenders as one table. Returns whether no turn failed, and the new
/// binary met its targets.
pub(crate) fn print(turns: &BTreeMap<Contender, Vec<Report>>) -> bool {
    let others = || turns.keys().filter(|it| **it != Contender::New);
    let mut head = vec!["Figure".to_owned()];
    head.extend(turns.keys().map(|it| it.name().to_owned()));
    head.extend(others().map(|it| format!("new / {}", it.name())));
    head.push("Target".to_owned());

    let mut is_met = true;
    let mut lines = vec![head];
    for figure in turns.values().flatten().flat_map(|turn| &turn.figures) {
        if lines.iter().any(|line| line[0] == figure.name) {
            continue;
        }
        let values = |of| sorted(turns.get(&of).map_or(&[], Vec::as_slice), &figure.name);
        let ratio = |other: &Contender| {
            let ratio = median(&values(Contender::New))? / median(&values(*other))?;
            ratio.is_finite().then(|| format!("{ratio:.2}"))
        };
        let target = figure.target;
        let holds = target.is_met_by(values);
        is_met &= holds;
        let outcome = if holds { "" } else { ": MISSED" };
        let mut line = vec![figure.name.clone()];
        line.extend(turns.keys().map(|it| cell(&values(*it))));
        line.extend(others().map(|it| ratio(it).unwrap_or_default()));
        line.push(match target {
            Target::AtLeast(bound) => format!("at least {bound}{outcome}"),
            Target::AtMost(bound) => format!("at most {bound}{outcome}"),
            Target::AtLeastOf(factor, of) => format!("at least {factor} of {}{outcome}", of.name()),
            Target::AtMostOf(factor, of) => format!("at most {factor} of {}{outcome}", of.name()),
            Target::None => String::new(),
        });
        lines.push(line);
    }
    print_aligned(&lines);
    for (contender, own) in turns {
        let name = contender.name();
        for (round, turn) in (1..).zip(own) {
            is_met &= !turn.has_failed;
            for remark in &turn.remarks {
                println!("{name}, round {round}: {remark}");
            }
        }
    }
    is_met
}

fn sorted(turns: &[Report], name: &str) -> Vec<f64> {
    let figures = turns.iter().flat_map(|turn| &turn.figures);
    let named = figures.filter(|figure| figure.name == name);
    let mut values: Vec<f64> = named.map(|figure| figure.value).collect();
    values.sort_unstable_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> Option<f64> {
    sorted.get(sorted.len() / 2).copied()
}

/// The median, with the least and the greatest value if they differ.
fn cell(sorted: &[f64]) -> String {
    let middle = median(sorted).map(number).unwrap_or_default();
    match sorted {
        [least, .., most] if least < most => {
            format!("{middle} ({} to {})", number(*least), number(*most))
        }
        _ => middle,
    }
}

/// A whole number as it is, and any other with at least three digits.
fn number(value: f64) -> String {
    let decimals = match value {
        _ if value.fract() == 0.0 => 0,
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

/// Prints a Markdown table whose first line is its head.
fn print_aligned(lines: &[Vec<String>]) {
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max();
    let widths: Vec<usize> = (0..lines[0].len()).filter_map(width).collect();
    let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
    for line in [&lines[0], &rule].into_iter().chain(&lines[1..]) {
        let pad = |(cell, &width): (&String, &usize)| format!("{cell:width$}");
        let cells: Vec<String> = line.iter().zip(&widths).map(pad).collect();
        println!("| {} |", cells.join(" | "));
    }
}
