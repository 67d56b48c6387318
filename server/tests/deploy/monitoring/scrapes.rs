//! What Prometheus makes of a node's metrics, with the token and the configuration of the manual.

use std::fs;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::deploy::deploy;
use crate::support::background::KillOnDrop;
use crate::support::deployment::{Deployment, Setup};
use crate::support::ensure;
use crate::support::ports::HeldPorts;
use crate::support::web::{self, WebRequest};
use crate::support::web_tls::{Authority, Certificate};

/// The manual's text between these two.
fn of_manual(before: &str, after: &str) -> String {
    let manual = deploy("../docs/monitoring.md");
    let (_, rest) = manual.split_once(before).expect(before);
    rest.split_once(after).expect(after).0.to_owned()
}

fn node_and_token() -> (Deployment, String) {
    let mut node = Deployment::new(Setup::new(1));
    node.open_shop();
    let body: Value = serde_json::from_str(&of_manual("--json '", "'")).unwrap();
    let answer = node.call("POST", "/personal-access-tokens", &body);
    (node, answer["token"].as_str().unwrap().to_owned())
}

#[test]
fn the_token_of_the_manual_lasts_and_every_series_has_a_type() {
    let (mut node, token) = node_and_token();
    node.create_topic("orders", "persisted");
    let tokens = node
        .get(0, "/personal-access-tokens", Some(&token))
        .unwrap();
    assert!(
        tokens
            .text()
            .contains(r#"{"name":"prometheus","expiry_at":null}"#)
    );

    let page = node.get(0, "/metrics", Some(&token)).unwrap().text();
    assert!(
        page.contains("# TYPE http_requests_total counter\n"),
        "{page}"
    );
    for sample in page.lines().filter(|line| !line.starts_with('#')) {
        let name = sample.split(['{', ' ']).next().unwrap();
        let announced = match name.rsplit_once('_') {
            Some((_, "total")) => format!("{name} counter"),
            Some((family, "bucket" | "sum" | "count")) => format!("{family} histogram"),
            _ => format!("{name} gauge"),
        };
        assert!(page.contains(&format!("# TYPE {announced}\n")), "{sample}");
    }
}

#[test]
#[ignore = "needs prometheus: scripts/test-long system"]
fn prometheus_scrapes_with_the_configuration_of_the_manual() {
    let (mut node, token) = node_and_token();
    let folder = node.folder().to_owned();
    fs::write(folder.join("biplane.token"), token + "\n").unwrap();
    let authority = Authority::new(&folder);
    let own = Certificate::issue(&folder, "own", "127.0.0.1", 90, Some(&authority));
    fs::copy(&authority.cert, folder.join("biplane-ca.pem")).unwrap();
    node.stop_all();
    node.renew(0, &own.cert, &own.key);
    node.use_files(0, &["HTTP_TLS"]);
    node.start(0);
    let scrape = of_manual("```yaml\n", "```")
        .replace("/etc/prometheus/", "")
        .replace(
            &of_manual("targets: [", "]"),
            &format!("\"{}\"", node.ports(0).http.address),
        );
    let config = format!("global: {{ scrape_interval: 1s }}\n{scrape}");
    fs::write(folder.join("prometheus.yml"), config).unwrap();
    let address = format!("127.0.0.1:{}", HeldPorts::any(1).ports[0]);
    let started = Command::new("prometheus")
        .args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"])
        .arg(format!("--web.listen-address={address}"))
        .current_dir(&folder)
        .stderr(Stdio::null())
        .spawn();
    let _prometheus = KillOnDrop(started.expect("prometheus is installed"));
    node.wait("a scraped counter", |_| {
        let request = WebRequest::new("GET", "/api/v1/metadata?metric=http_requests_total", None);
        let known = web::send(address.parse().unwrap(), &request)?.text();
        ensure(known.contains(r#""type":"counter""#), known)
    });
}
