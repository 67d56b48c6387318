//! Each panel of the dashboard under `promtool`, on a scrape of real nodes.

use serde_json::json;

use super::promtool::{self, extra_rows, two_clusters};
use super::{dashboard_queries, page_with_all_series};
use crate::deploy::deploy;

#[test]
#[ignore = "needs promtool: scripts/test-long system"]
fn each_panel_has_the_same_rows_under_a_service_monitor() {
    let dashboard = deploy("monitoring/dashboard.json");
    let mut queries = Vec::new();
    dashboard_queries(&serde_json::from_str(&dashboard).unwrap(), &mut queries);

    // Every series grows, so that the panels of rates have rows too.
    let page = page_with_all_series();
    let grown = page.lines().filter(|it| !it.starts_with('#')).map(|line| {
        let (series, value) = line.rsplit_once(' ').unwrap();
        format!("{series} {}", value.parse::<f64>().unwrap() + 1.0)
    });
    let grown = Vec::from_iter(grown).join("\n");

    let case = |query: &str, extra: u32| {
        // A limit on the rows would hide those that are too many.
        let query = query.replace("topk(", "topk(1000 * ");
        let query = query.replace("$__rate_interval", "5m");
        json!({
            "expr": extra_rows("", |job| query.replace("$job", job)),
            "eval_time": "1m",
            "exp_samples": [{ "labels": "{}", "value": extra }],
        })
    };
    let mut cases = Vec::from_iter(queries.iter().map(|query| case(query, 0)));
    let wrong = r#"max without (instance) (biplane_ready{job="$job"})"#;
    cases.push(case(wrong, 2));
    let test = json!({
        "interval": "1m",
        "input_series": two_clusters(&[vec![page], vec![grown]], &dashboard),
        "promql_expr_test": cases,
    });
    promtool::passes(&deploy("monitoring/alerts.yaml"), &test);
}
