//! Export of logs and traces, against a mock collector.

use std::time::Duration;

use super::mock::{Mock, Response};
use crate::support::deployment::{Deployment, Setup};
use crate::support::web::WebRequest;
use crate::support::web_cluster::WebCluster;
use crate::support::{ensure, wait_until};

const LIMIT: Duration = Duration::from_secs(120);

fn section(mock: &Mock, traces: &str) -> String {
    format!(
        "[telemetry]\nenabled = true\nservice_name = 'shop-broker'\n\
         logs = {{ transport = 'http', endpoint = '{}' }}\n\
         traces = {{ transport = '{traces}', endpoint = '{}' }}\n",
        mock.url("/logs"),
        mock.url("/traces")
    )
}

/// How often `part` is in what was sent to `path`. Protobuf keeps texts and ids as they are.
fn count(mock: &Mock, path: &str, part: impl AsRef<[u8]>) -> usize {
    let (sent, part) = (mock.requests(path).concat(), part.as_ref());
    sent.windows(part.len()).filter(|it| *it == part).count()
}

fn wait_for(mock: &Mock, path: &str, part: &str, times: usize) {
    wait_until(&format!("{part} at {path}"), LIMIT, || {
        let seen = count(mock, path, part);
        ensure(seen >= times, format!("{seen} times"))
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_exports_its_logs_and_traces() {
    const TRACE_ID: &str = "sixteen bytes id";
    let mock = Mock::start();
    let mut cluster = WebCluster::start(3, &section(&mock, "http"));
    let root = cluster.root();
    let primary = cluster.primary(0, &root).unwrap();
    let parent = format!(
        "traceparent: 00-{}-00000000000000aa-01\r\n",
        hex::encode(TRACE_ID)
    );
    let request = WebRequest {
        more: &parent,
        ..WebRequest::new("POST", "/streams", Some(&root)).with_json(br#"{"name":"orders"}"#)
    };
    assert_eq!(
        cluster.send((primary + 1) % 3, &request).unwrap().status,
        200
    );
    // The backup's span and the primary's.
    wait_for(&mock, "/traces", TRACE_ID, 2);
    for part in [
        "POST /streams",
        "metadata CreateStream",
        "boot",
        "not ready",
        "shop-broker",
    ] {
        wait_for(&mock, "/traces", part, 1);
    }
    for part in [
        "the node is ready",
        "shop-broker",
        "service.version",
        "node-2",
    ] {
        wait_for(&mock, "/logs", part, 1);
    }
    let changes = count(&mock, "/traces", "metadata view change");
    cluster.nodes.kill(&[primary]);
    wait_for(&mock, "/traces", "metadata view change", changes + 1);
    assert_eq!(count(&mock, "/traces", "/health"), 0);
    assert_eq!(
        count(&mock, "/traces", &root) + count(&mock, "/logs", &root),
        0
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failing_collector_costs_one_warning_and_grpc_names_what_works() {
    let mock = Mock::start();
    mock.set("/logs", Response::Plain(503, String::new()));
    let mut cluster = WebCluster::start(1, &section(&mock, "grpc"));
    wait_until("retries", LIMIT, || {
        let has_retried = mock.requests("/logs").len() >= 3;
        has_retried.then_some(()).ok_or_else(String::new)
    });
    cluster.nodes.stop_all();
    let logs = cluster.logs();
    assert_eq!(logs.matches("failed to export logs").count(), 1, "{logs}");
    assert!(
        logs.contains("telemetry.traces.transport = \"http\""),
        "{logs}"
    );
    assert_eq!(count(&mock, "/logs", "failed to export"), 0);
    assert!(mock.requests("/traces").is_empty());
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_node_serves_and_stops_while_its_collector_hangs() {
    let mock = Mock::start();
    mock.set("/logs", Response::Hang);
    mock.set("/traces", Response::Hang);
    let mut cluster = WebCluster::start(1, &section(&mock, "http"));
    wait_for(&mock, "/logs", "shop-broker", 1);
    let made = cluster.json(
        0,
        "POST",
        "/streams",
        Some(&cluster.root()),
        r#"{"name":"s"}"#,
    );
    assert_eq!(made.status, 200);
    cluster.nodes.stop_all();
    // A stop that waited for the export would have seen it time out.
    assert!(!cluster.logs().contains("failed to export"));
}

#[test]
fn a_generated_root_password_is_neither_logged_nor_exported() {
    let mock = Mock::start();
    let mut node = Deployment::new(Setup::single(&section(&mock, "http")));
    node.set_all("IGGY_ROOT_USERNAME", "");
    node.set_all("IGGY_ROOT_PASSWORD", "");
    node.start(0);
    wait_for(&mock, "/logs", "the node is ready", 1);
    node.hang_up(0);
    let password = std::fs::read_to_string(node.data(0).join("root.password")).unwrap();
    assert!(!node.log(0).contains(password.trim()));
    assert_eq!(count(&mock, "/logs", password.trim()), 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_collector_is_reached_through_the_proxy_of_its_scheme() {
    let (plain, secure) = (Mock::start(), Mock::start());
    // Only the proxies see these names, and they connect to nothing.
    let text = "[node]\ninsecure_network = true\n[telemetry]\nenabled = true\n\
        logs = { transport = 'http', endpoint = 'http://logs.invalid/' }\n\
        traces = { transport = 'http', endpoint = 'https://traces.invalid/' }\n";
    let mut node = Deployment::new(Setup::single(text));
    node.start_adjusted(0, |command| {
        for name in ["http_proxy", "https_proxy", "no_proxy", "NO_PROXY"] {
            command.env_remove(name);
        }
        command.envs([
            ("HTTP_PROXY", plain.url("")),
            ("HTTPS_PROXY", secure.url("")),
        ]);
    });
    // A proxy forwards plain HTTP, and tunnels HTTPS.
    let targets = ["http://logs.invalid/", "traces.invalid:443"];
    wait_until("a request at each proxy", LIMIT, || {
        let seen = [&plain, &secure].map(|proxy| targets.map(|it| !proxy.requests(it).is_empty()));
        ensure(seen == [[true, false], [false, true]], format!("{seen:?}"))
    });
    node.hang_up(0);
}
