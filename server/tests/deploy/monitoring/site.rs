//! A deployment with the stream `shop`, and what the tests of monitoring do to it.

use std::process::Output;

use biplane_wire::Operation;
use serde_json::{Value, json};

use crate::support::deployment::{Deployment, success};
use crate::support::raw_client::{RawClient, send_body};
use crate::support::web::{self, WebRequest};
use crate::support::{ensure, server};

pub(super) const TOPICS: &str = "/streams/shop/topics";
/// One message of this size fills a segment.
pub(super) const SEGMENT: usize = 1 << 20;

impl Deployment {
    pub(super) fn open_shop(&mut self) {
        self.set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "1s");
        self.start_all();
        self.wait_all_ready();
        self.issue_access_token(0);
        self.call("POST", "/streams", &json!({ "name": "shop" }));
    }

    /// A request of the root user at node 0, which must succeed.
    pub(super) fn call(&mut self, method: &str, target: &str, body: &Value) -> Value {
        let body = body.to_string();
        let answer = self.wait(target, |it| {
            let request = WebRequest::new(method, target, Some(it.access_token())).with_json(&body);
            let answer = web::send(it.ports(0).http.address, &request)?;
            ensure(![409, 503].contains(&answer.status), answer.text()).map(|()| answer)
        });
        assert!(answer.status < 300, "{target}: {}", answer.text());
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }

    /// With two partitions.
    pub(super) fn create_topic(&mut self, name: &str, durability: &str) {
        let topic = json!({
            "name": name, "partitions_count": 2, "compression_algorithm": "none",
            "message_expiry": u64::MAX, "max_topic_size": u64::MAX,
            "options": {
                "durability": durability, "accept_loss_on_crash": durability == "replicated",
                "segment_size": "1 MiB",
            },
        });
        self.call("POST", TOPICS, &topic);
    }

    pub(super) fn expire(&mut self, topic: &str) {
        let update = json!({ "name": topic, "message_expiry": 1_000_000 });
        self.call("PUT", &format!("{TOPICS}/{topic}"), &update);
    }

    pub(super) fn store_offset(
        &mut self,
        topic: &str,
        partition: u32,
        consumer: &str,
        offset: u64,
    ) {
        let body = json!({ "consumer_id": consumer, "partition_id": partition, "offset": offset });
        self.call("PUT", &format!("{TOPICS}/{topic}/consumer-offsets"), &body);
    }

    pub(super) fn write(&mut self, raw: &mut RawClient, operation: Operation, body: &[u8]) {
        raw.next_request();
        self.wait("a write", |_| {
            raw.write(operation, body).map_err(|it| it.to_string())
        });
    }

    pub(super) fn send(
        &mut self,
        raw: &mut RawClient,
        topic: &str,
        partition: u32,
        sizes: &[usize],
    ) {
        for size in sizes {
            let body = send_body("shop", topic, partition, 0, &vec![7; *size]);
            self.write(raw, Operation::SendMessages, &body);
        }
    }

    pub(super) fn scrape(&self, node: usize) -> Result<String, String> {
        Ok(success(self.get(node, "/metrics", Some(self.access_token()))?)?.text())
    }

    /// The sum of the series that begin so; an error without one.
    pub(super) fn sum(&self, node: usize, series: &str) -> Result<f64, String> {
        let page = self.scrape(node)?;
        let lines = page.lines().filter(|line| line.starts_with(series));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values
            .reduce(|sum, it| sum + it)
            .ok_or(format!("no {series}"))
    }

    pub(super) fn wait_sum(
        &mut self,
        node: usize,
        series: &str,
        holds: impl Fn(f64) -> bool,
    ) -> f64 {
        self.wait(series, |it| {
            let sum = it.sum(node, series)?;
            ensure(holds(sum), sum).map(|()| sum)
        })
    }

    /// Runs `biplane` with these words against `node`.
    pub(super) fn tool(&self, node: usize, words: &str) -> Output {
        let (mut command, address) = (server::program(), self.ports(node).http.address);
        command
            .args(words.split(' '))
            .arg(format!("--address={address}"));
        command
            .env("BIPLANE_TOKEN", self.access_token())
            .output()
            .unwrap()
    }
}
