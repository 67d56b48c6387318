//! `ingest`: lines of 200 B in bodies of 1 MB, beside `biplane bench produce` with such batches.

use std::process::Command;
use std::time::Instant;

use clap::Args;
use serde_json::Value;

use crate::fixture::cluster::Cluster;
use crate::fixture::{MB, STREAM, Setting, TOPIC};
use crate::report::{Report, Target};
use crate::support::web::{self, WebRequest};
use crate::turns::{Bench, Rival, Turn};

const LINE_BYTES: usize = 200;
const LINES: usize = 5000;

#[derive(Args)]
pub(crate) struct Ingest {
    /// Clients on either side, and partitions
    #[arg(long, default_value_t = 4)]
    producers: u32,
}

impl Ingest {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.row("lines of 200 B in bodies of 1 MB", 1, Rival::None, |turn| {
            let (ingested, produced) = (self.ingest(turn), self.produce(turn));
            Report::default()
                .figure("ingest, MB/s", ingested)
                .figure("bench produce, MB/s", produced)
                .check(
                    "ingest, of bench produce",
                    ingested / produced,
                    Target::AtLeast(0.5),
                )
        });
    }

    fn ingest(&self, turn: &Turn<'_>) -> f64 {
        let mut node = Cluster::launch(turn, &Setting::of(1));
        node.create_topic_with(TOPIC, self.producers, &Value::Null);
        let (address, token) = (node.http().address, node.nodes.renew_token(0));
        let body = format!("{}\n", "x".repeat(LINE_BYTES)).repeat(LINES);
        let request = WebRequest {
            method: "POST",
            target: &format!("/streams/{STREAM}/topics/{TOPIC}/ingest?split=lines"),
            bearer: Some(&token),
            body: Some(body.as_bytes()),
            ..WebRequest::default()
        };
        let (started, window) = (Instant::now(), turn.window(2));
        let post = || {
            let mut bytes = 0;
            while started.elapsed() < window {
                let answer = web::send(address, &request).expect("an answer");
                assert_eq!(answer.status, 200, "{}", answer.text());
                bytes += LINES * LINE_BYTES;
            }
            bytes
        };
        let bytes: usize = std::thread::scope(|scope| {
            let clients = Vec::from_iter((0..self.producers).map(|_| scope.spawn(post)));
            clients
                .into_iter()
                .map(|it| it.join().expect("a client"))
                .sum()
        });
        bytes as f64 / MB as f64 / started.elapsed().as_secs_f64()
    }

    fn produce(&self, turn: &Turn<'_>) -> f64 {
        let node = Cluster::launch(turn, &Setting::of(1));
        let output = Command::new(turn.program())
            .args([
                "bench",
                "produce",
                "--no-probes",
                "--json",
                "-",
                "--warmup",
                "0.2",
            ])
            .args(["--address", &node.nodes.address(0).to_string()])
            .args(["--producers", &self.producers.to_string()])
            .args([
                "--size",
                &LINE_BYTES.to_string(),
                "--batch",
                &LINES.to_string(),
            ])
            .args(["--seconds", &turn.window(2).as_secs_f64().to_string()])
            .env_remove("BIPLANE_PASSWORD")
            .output()
            .expect("the program");
        let result: Value = serde_json::from_slice(&output.stdout).expect("the load's figures");
        let rate = result["produce"]["megabytes_per_second"].as_f64();
        rate.expect("a rate")
    }
}
