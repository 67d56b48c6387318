//! The alerts and the dashboard name only series, labels and values of nodes and standbys.

mod alerts;
mod authorities;
mod chains;
mod consumers;
mod key_types;
mod panels;
mod probes;
mod promtool;
mod renewal;
mod scrapes;
mod site;

use serde_json::Value;

use super::deploy;
use crate::backup::site::{Site, succeeds};
use crate::support::Credential;
use crate::support::background::Background;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::RawClient;

/// Series of Prometheus itself, of the node exporter and of kube-state-metrics.
const FOREIGN: [&str; 5] = [
    "up",
    "kube_cronjob_created",
    "kube_cronjob_status_last_successful_time",
    "node_filesystem_avail_bytes",
    "node_filesystem_size_bytes",
];
/// Labels that Prometheus adds.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];
const OPERATORS: [&str; 5] = ["and", "or", "unless", "offset", "bool"];
const GROUPINGS: [&str; 4] = ["by", "without", "on", "ignoring"];

/// The series of a query, each with the text between its braces.
fn selectors(query: &str) -> Vec<(&str, &str)> {
    let is_word = |it: char| it.is_ascii_alphanumeric() || "_$.".contains(it);
    let (mut found, mut rest) = (Vec::new(), query);
    while let Some(start) = rest.find(is_word) {
        let end = rest[start..].find(|it| !is_word(it));
        let (word, after) = rest[start..].split_at(end.unwrap_or(rest.len() - start));
        rest = after.trim_start();
        let is_name = word.starts_with(|it: char| it.is_ascii_alphabetic());
        let is_aggregation = GROUPINGS
            .iter()
            .any(|it| rest.starts_with(&format!("{it} (")));
        if GROUPINGS.contains(&word) {
            rest = rest.split_once(')').expect("a list of labels").1;
        } else if let Some(inner) = rest.strip_prefix('{') {
            let matchers;
            (matchers, rest) = inner.split_once('}').expect("a closing brace");
            found.push((word, matchers));
        } else if is_name && !is_aggregation && !OPERATORS.contains(&word) && !rest.starts_with('(')
        {
            found.push((word, ""));
        }
    }
    found
}

/// What `query` names and `page` lacks.
fn missing(query: &str, page: &str) -> Vec<String> {
    let mut missing = Vec::new();
    let selectors = selectors(query);
    assert!(!selectors.is_empty(), "{query} names no series");
    for (name, matchers) in selectors.into_iter().filter(|it| !FOREIGN.contains(&it.0)) {
        let has = |pair: &str| {
            let mut lines = page.lines().filter_map(|line| line.strip_prefix(name));
            lines.any(|rest| rest.starts_with([' ', '{']) && rest.contains(pair))
        };
        let mut pairs = vec![String::new()];
        for (label, values) in matchers.split(',').filter_map(|it| it.split_once('=')) {
            let values = values.trim_start_matches('~').trim_matches('"').split('|');
            let label = label.trim().trim_end_matches('!');
            if !TARGET_LABELS.contains(&label) {
                pairs.extend(values.map(|value| format!("{label}=\"{value}\"")));
            }
        }
        let lacking = pairs.iter().filter(|pair| !has(pair));
        missing.extend(lacking.map(|pair| format!("{name}{{{pair}}}")));
    }
    missing
}

fn dashboard_queries(value: &Value, queries: &mut Vec<String>) {
    queries.extend(value["expr"].as_str().map(str::to_owned));
    let fields = value.as_object().into_iter().flat_map(|it| it.values());
    for inner in fields.chain(value.as_array().into_iter().flatten()) {
        dashboard_queries(inner, queries);
    }
}

/// What a standby that has the latest generation of this site writes for a collector.
fn standby_gauges(site: &Site) -> String {
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    let target = Site::new(1);
    let mut follower = Background::start(&mut target.follow(0, &backup));
    follower.wait_for("has generation", 1);
    std::fs::read_to_string(target.cluster.data(0).join("standby.prom")).unwrap()
}

/// The pages of a node in use, of a node that is not ready, and of a standby, joined.
fn page_with_all_series() -> String {
    let mut cluster = Deployment::new(Setup::new(3));
    cluster.open_shop();
    cluster.create_topic("orders", "persisted");
    let primary = cluster.primary();
    let mut raw = cluster.raw(primary);
    cluster.send(&mut raw, "orders", 0, &[9]);
    cluster.store_offset("orders", 0, "7", 0);
    let groups = format!("{}/orders/consumer-groups", site::TOPICS);
    cluster.call("POST", &groups, &serde_json::json!({ "name": "billing" }));
    let expiring = serde_json::json!({ "name": "expiring", "expiry": 3_600_000_000_u64 });
    let created = cluster.call("POST", "/personal-access-tokens", &expiring);
    let token = Credential::Token(created["token"].as_str().unwrap().to_owned());
    let _client = RawClient::login_with(cluster.address(primary), &token).unwrap();
    let in_use = cluster.scrape(primary).unwrap();
    // Some series exist only while a node is not ready.
    cluster.stop(&[2]);
    cluster.set(2, "IGGY_PARTITION_MIN_FREE_SPACE", "1000000 GB");
    cluster.set(2, "IGGY_TCP_TLS_ENABLED", "true");
    cluster.start(2);
    cluster.renew_token(0);
    let page = cluster.wait("a node with a full disk", |it| {
        let page = success(it.get_as_root(2, "/metrics")?)?.text();
        let is_full = page.contains("disk_full");
        is_full.then_some(page).ok_or("it has room".to_owned())
    });
    page + in_use.as_str() + standby_gauges(&Site::with_topics(1)).as_str()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn rules_and_dashboard_name_only_what_a_node_exports() {
    let page = page_with_all_series();
    let rules = deploy("monitoring/alerts.yaml");
    let lines = rules.lines().map(str::trim);
    let queries = lines.filter_map(|line| Some(line.strip_prefix("expr: ")?.to_owned()));
    let mut queries: Vec<String> = queries.collect();
    let alerts = queries.len();
    assert_eq!(alerts, rules.matches("- alert: ").count());
    let dashboard = serde_json::from_str(&deploy("monitoring/dashboard.json")).unwrap();
    dashboard_queries(&dashboard, &mut queries);
    assert!(0 < alerts && alerts < queries.len());
    let lacking: Vec<String> = queries.iter().flat_map(|it| missing(it, &page)).collect();
    assert!(lacking.is_empty(), "{lacking:#?}");

    let wrong =
        r#"sum by (job) (rate(biplane_none[5m])) or biplane_unready{reason=~"disk_full|x"}"#;
    let expected = ["biplane_none{}", r#"biplane_unready{reason="x"}"#];
    assert_eq!(missing(wrong, &page), expected);
}
