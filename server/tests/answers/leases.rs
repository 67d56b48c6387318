//! Workers of a consumer group over HTTP: the routes at any node, `consume --exec`, the examples,
//! and eight workers through faults.

mod exec;
mod faults;

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::thread;

use base64ct::{Base64, Encoding as _};
use serde_json::{Value, json};

use super::{done, http, rare_heartbeats, ready};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::web::WebAnswer;
use crate::support::{ensure, wait_until};

const TOPIC: &str = "/streams/shop/topics/orders";

/// A cluster with the topic `shop/orders` and its group `billing`.
struct Shop {
    cluster: Deployment,
    token: String,
}

impl Shop {
    fn new(setup: Setup, partitions: u32) -> Self {
        let (mut cluster, token) = ready(setup, &[]);
        let primary = cluster.primary();
        let create =
            |path: &str, body| done(&cluster, primary, &token, &format!("POST {path}"), body);
        create("/streams", json!({"name": "shop"}));
        create(
            "/streams/shop/topics",
            json!({"name": "orders", "partitions_count": partitions}),
        );
        create(
            "/streams/shop/topics",
            json!({"name": "failed", "partitions_count": 1}),
        );
        create(
            &format!("{TOPIC}/consumer-groups"),
            json!({"name": "billing"}),
        );
        let access = create(
            "/personal-access-tokens",
            json!({"name": "worker", "expiry": 0}),
        );
        let token = access["token"].as_str().unwrap().to_owned();
        Self { cluster, token }
    }

    /// Repeats a send until it is confirmed.
    fn send(&self, partition: u32, payloads: &[&[u8]]) {
        let messages = Vec::from_iter(
            payloads
                .iter()
                .map(|it| json!({"payload": Base64::encode_string(it)})),
        );
        let value = Base64::encode_string(&partition.to_le_bytes());
        let body =
            json!({"partitioning": {"kind": "partition_id", "value": value}, "messages": messages});
        let (node, line) = (self.cluster.running()[0], format!("POST {TOPIC}/messages"));
        wait_until("a send", LIMIT, || {
            let answer = http(&self.cluster, node, &self.token, &line, body.clone());
            ensure(answer.status == 201, answer.text())
        });
    }

    fn ask(&self, node: usize, method: &str, action: &str) -> WebAnswer {
        let line = format!("{method} {TOPIC}/consumer-groups/billing/{action}");
        http(&self.cluster, node, &self.token, &line, Value::Null)
    }

    fn fetch(&self, node: usize, query: &str) -> Value {
        let answer = self.ask(node, "POST", &format!("fetch?{query}"));
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()
    }

    fn present(&self, node: usize, batch: &Value, action: &str) -> u16 {
        let receipt = batch["receipt"].as_str().expect("a receipt");
        self.ask(node, "POST", &format!("{action}receipt={receipt}"))
            .status
    }

    fn wait_for_workers(&self, node: usize, count: u64) {
        wait_until("waiting workers", LIMIT, || {
            let list = self.ask(node, "GET", "leases").json();
            ensure(list["waiting"] == count, list.to_string())
        });
    }

    fn command(&self, words: &[&str]) -> Command {
        let addresses = self
            .cluster
            .all()
            .map(|node| self.cluster.ports(node).http.address.to_string());
        let mut command = Command::new(self.cluster.binary(0));
        command
            .args(words)
            .args(["--address", &Vec::from_iter(addresses).join(",")])
            .env("BIPLANE_TOKEN", &self.token)
            .env("HOME", self.cluster.folder())
            .current_dir(self.cluster.folder());
        command
    }

    fn describe(&self) -> Value {
        let words = ["group", "describe", "shop", "orders", "billing", "--json"];
        serde_json::from_slice(&self.command(&words).output().unwrap().stdout).unwrap_or_default()
    }

    fn wait_for_no_lag(&self) {
        wait_until("a lag of 0", LIMIT, || {
            let group = self.describe();
            ensure(group["lag"] == 0, group.to_string())
        });
    }

    /// What commands have written to a file in their working directory.
    fn written(&self, name: &str) -> String {
        std::fs::read_to_string(self.cluster.folder().join(name)).unwrap_or_default()
    }
}

fn offsets(batch: &Value) -> Vec<u64> {
    let messages = batch["messages"].as_array().unwrap();
    Vec::from_iter(messages.iter().map(|it| it["offset"].as_u64().unwrap()))
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_lease_is_fetched_extended_and_acknowledged_at_any_node() {
    let mut shop = Shop::new(Setup::new(3), 2);
    let primary = shop.cluster.primary();
    let [one, other] = [1, 2].map(|step| (primary + step) % 3);
    let first = thread::scope(|scope| {
        let worker = scope.spawn(|| shop.fetch(one, "count=3"));
        shop.wait_for_workers(one, 1);
        shop.send(1, &[b"a", b"\xff", b"c", b"d"]);
        worker.join().unwrap()
    });
    assert_eq!(
        (offsets(&first), &first["attempt"]),
        (vec![0, 1, 2], &json!(1))
    );
    assert_eq!(first["messages"][0]["payload"], "a");
    assert_eq!(first["messages"][1]["payload_base64"], "/w==");
    for node in 0..3 {
        assert_eq!(shop.fetch(node, "wait=0"), json!({"messages": []}));
        assert_eq!(shop.present(node, &first, "extend?lease=60&"), 204);
    }
    let lease = &shop.describe()["leases"][0];
    assert_eq!([&lease["partition"], &lease["last_offset"]], [1, 2]);

    assert_eq!(shop.present(other, &first, "extend?lease=0&"), 204);
    let second = shop.fetch(other, "count=3");
    assert_eq!(
        (offsets(&second), &second["attempt"]),
        (vec![0, 1, 2], &json!(2))
    );
    assert_eq!(shop.present(one, &first, "ack?"), 409);
    assert_eq!(shop.present(one, &first, "extend?"), 409);
    for mistake in [
        "ack?offset=3&",
        "ack?ofset=0&",
        "extend?lease=601&",
        "extend?lease=-1&",
    ] {
        assert_eq!(shop.present(one, &second, mistake), 400, "{mistake}");
    }
    for mistake in [
        "fetch?wait=31",
        "fetch?count=0",
        "fetch?lease=0",
        "ack",
        "ack?receipt=x",
    ] {
        assert_eq!(shop.ask(one, "POST", mistake).status, 400, "{mistake}");
    }
    assert_eq!(shop.present(one, &second, "ack?offset=0&"), 204);
    assert_eq!(shop.present(other, &second, "ack?"), 204);
    assert_eq!(offsets(&shop.fetch(primary, "")), [3]);
    let unknown = format!("POST {TOPIC}/consumer-groups/nobody/fetch");
    assert_eq!(
        http(&shop.cluster, one, &shop.token, &unknown, Value::Null).status,
        404
    );
}

#[test]
fn a_worker_that_has_hung_up_keeps_no_batch() {
    let shop = Shop::new(Setup::new(1), 1);
    let mut socket = TcpStream::connect(shop.cluster.ports(0).http.address).unwrap();
    let head = format!(
        "Host: a\r\nContent-Length: 0\r\nAuthorization: Bearer {}",
        shop.token
    );
    let line = format!("POST {TOPIC}/consumer-groups/billing/fetch?lease=600 HTTP/1.1");
    write!(socket, "{line}\r\n{head}\r\n\r\n").unwrap();
    shop.wait_for_workers(0, 1);
    drop(socket);
    shop.send(0, &[b"a"]);
    assert_eq!(offsets(&shop.fetch(0, "")), [0]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_worker_at_a_backup_needs_no_heartbeat() {
    let mut shop = Shop::new(rare_heartbeats(), 1);
    let backup = (shop.cluster.primary() + 1) % 3;
    shop.send(0, &[&b"a"[..]; 20]);
    for offset in 0..20 {
        let query = ["count=1", "count=1&wait=0"][usize::from(offset > 0)];
        let batch = shop.fetch(backup, query);
        assert_eq!(offsets(&batch), [offset]);
        assert_eq!(shop.present(backup, &batch, "ack?"), 204);
    }
    // No later frame tells the backup that these sends are committed.
    for offset in 20..25 {
        shop.send(0, &[b"b"]);
        let batch = shop.fetch(backup, "wait=2");
        assert_eq!(offsets(&batch), [offset]);
        assert_eq!(shop.present(backup, &batch, "ack?"), 204);
    }
}

/// Runs an example worker until it has acknowledged all, and checks what it has printed.
fn run_example(shop: &Shop, mut worker: Command) {
    shop.send(0, &[b"one", b"\xff"]);
    let url = format!("http://{}{TOPIC}", shop.cluster.ports(0).http.address);
    worker.env("TOPIC_URL", url).env("TOKEN", &shop.token);
    let worker = Background::start(&mut worker);
    shop.wait_for_no_lag();
    shop.wait_for_workers(0, 1);
    shop.send(0, &[b"three"]);
    shop.wait_for_no_lag();
    assert_eq!(worker.told(), "0 0 one\n0 1 /w==\n0 2 three\n");
}

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");

#[test]
#[ignore = "needs Node.js: scripts/test-long system"]
fn the_worker_in_node_handles_and_acknowledges() {
    let mut worker = Command::new("node");
    worker.arg(format!("{EXAMPLES}/node/worker.mjs"));
    run_example(&Shop::new(Setup::new(1), 1), worker);
}

#[test]
#[ignore = "needs Go: scripts/test-long system"]
fn the_worker_in_go_handles_and_acknowledges() {
    let shop = Shop::new(Setup::new(1), 1);
    let program = shop.cluster.folder().join("worker");
    let mut build = Command::new("go");
    build
        .args(["build", "-o"])
        .arg(&program)
        .arg(format!("{EXAMPLES}/go/worker/main.go"));
    assert!(build.status().unwrap().success());
    run_example(&shop, Command::new(program));
}
