//! Replays scrapes of real nodes under `promtool`, with the labels that Prometheus would add.
//!
//! The scrapes are replayed a minute apart, and the last one is repeated.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::support::dev_cluster::text;

pub(super) const MINUTES: usize = 30;

/// The page of each node at one moment.
pub(super) type Scrapes = Vec<String>;

/// How Prometheus finds the nodes, which decides the labels that it adds to their series.
#[derive(Clone, Copy)]
pub(super) enum Discovery {
    /// The `static_configs` of the manual.
    Static,
    /// The chart's ServiceMonitor, under the Prometheus Operator.
    ServiceMonitor,
}

impl Discovery {
    pub(super) const ALL: [Self; 2] = [Self::Static, Self::ServiceMonitor];

    pub(super) fn job(self) -> &'static str {
        match self {
            Self::Static => "biplane",
            Self::ServiceMonitor => "biplane/shop/biplane",
        }
    }

    fn labels(self, node: usize) -> Vec<(&'static str, String)> {
        let mut labels = vec![
            ("job", self.job().to_owned()),
            ("instance", format!("10.0.0.{node}:3000")),
        ];
        if matches!(self, Self::ServiceMonitor) {
            labels.extend([
                ("namespace", "shop".to_owned()),
                ("service", "biplane-headless".to_owned()),
                ("endpoint", "http".to_owned()),
                ("pod", format!("biplane-{node}")),
                ("container", "biplane".to_owned()),
            ]);
        }
        labels
    }

    /// The series of these scrapes that `queries` name, as the `input_series` of a test.
    pub(super) fn series(self, moments: &[Scrapes], queries: &str) -> Vec<Value> {
        let mut series = BTreeMap::new();
        for (minute, pages) in moments.iter().enumerate() {
            for (node, page) in pages.iter().enumerate() {
                for line in page.lines().filter(|it| !it.starts_with('#')) {
                    let (name, value) = line.rsplit_once(' ').unwrap();
                    let (name, own) = name.split_once('{').unwrap_or((name, "}"));
                    let mut value: f64 = value.parse().unwrap();
                    // The clock of promtool starts at 0.
                    if name.ends_with("_timestamp_seconds") && value != 0.0 {
                        value -= UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
                    }
                    if queries.contains(name) {
                        let name = self.labelled(name, node, own);
                        let absent = || vec!["stale".to_owned(); moments.len()];
                        series.entry(name).or_insert_with(absent)[minute] = value.to_string();
                    }
                }
            }
        }
        let repeated = |(name, mut values): (String, Vec<String>)| {
            values.resize(MINUTES, values[moments.len() - 1].clone());
            json!({ "series": name, "values": values.join(" ") })
        };
        series.into_iter().map(repeated).collect()
    }

    /// `own` is the text of the series' own labels, with the closing brace.
    fn labelled(self, name: &str, node: usize, own: &str) -> String {
        let added = self.labels(node).into_iter().map(|(label, value)| {
            let is_taken = format!(",{own}").contains(&format!(",{label}=\""));
            assert!(!is_taken, "Prometheus would rename {label} of {name}");
            format!("{label}=\"{value}\",")
        });
        format!("{name}{{{}{own}", added.collect::<String>())
    }
}

/// The scrapes as two clusters, one of each [`Discovery`]. A single node stands for three equal
/// ones, since only several nodes show a query that fails to merge them.
pub(super) fn two_clusters(moments: &[Scrapes], queries: &str) -> Vec<Value> {
    let tripled = |pages: &Scrapes| match &pages[..] {
        [page] => vec![page.clone(); 3],
        _ => pages.clone(),
    };
    let moments: Vec<Scrapes> = moments.iter().map(tripled).collect();
    let clusters = Discovery::ALL.map(|it| it.series(&moments, queries));
    clusters.concat()
}

/// A query for how many more rows `query` has under the ServiceMonitor. It gets the job's name, and
/// the result is empty unless both clusters have rows.
pub(super) fn extra_rows(grouping: &str, query: impl Fn(&str) -> String) -> String {
    let [plain, monitored] = Discovery::ALL.map(|it| query(it.job()));
    format!("count by ({grouping}) ({monitored}) - count by ({grouping}) ({plain})")
}

/// Runs a group of tests with these alert rules.
#[track_caller]
pub(super) fn passes(rules: &str, test: &Value) {
    let folder = tempfile::tempdir().unwrap();
    let file = json!({ "rule_files": ["alerts.yaml"], "tests": [test] });
    fs::write(folder.path().join("alerts.yaml"), rules).unwrap();
    fs::write(folder.path().join("test.yaml"), file.to_string()).unwrap();
    let output = Command::new("promtool")
        .args(["test", "rules", "test.yaml"])
        .current_dir(&folder)
        .output()
        .expect("promtool is installed");
    assert!(output.status.success(), "{}", text(&output));
}
