//! `ingest`: lines of 200 B in bodies of 1 MB, beside `biplane bench produce` with such batches.

use std::thread;

use clap::Args;

use crate::fixture::cluster::Cluster;
use crate::fixture::{MB, STREAM, Setting, System as _, TOPIC};
use crate::load::{Blocking, Load, Pace};
use crate::report::{Report, Target, per};
use crate::support::web::{self, WebRequest};
use crate::turns::{Bench, Turn};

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
        bench.row("lines of 200 B in bodies of 1 MB", 1, &[], |turn| {
            let (ingested, produced) = (self.ingest(turn), self.produce(turn));
            let share = ingested / produced;
            Report::default()
                .figure("ingest, MB/s", ingested)
                .figure("bench produce, MB/s", produced)
                .check("ingest, of bench produce", share, Target::AtLeast(0.5))
        });
    }

    fn ingest(&self, turn: &Turn<'_>) -> f64 {
        let mut node = Cluster::launch(turn, &Setting::of(1));
        node.create_topic(TOPIC, self.producers);
        let (address, token) = (node.http().address, node.nodes.renew_token(0));
        let client = |_| -> Blocking {
            let target = format!("/streams/{STREAM}/topics/{TOPIC}/ingest?split=lines");
            let body = format!("{}\n", "x".repeat(LINE_BYTES)).repeat(LINES);
            let token = token.clone();
            Box::new(move |_| {
                let request = WebRequest {
                    body: Some(body.as_bytes()),
                    ..WebRequest::new("POST", &target, Some(&token))
                };
                let answer = web::send(address, &request).expect("an answer");
                assert_eq!(answer.status, 200, "{}", answer.text());
                Ok(())
            })
        };
        let load = Load::start((0..self.producers).map(client).collect(), Pace::EAGER);
        thread::sleep(turn.window(2));
        let record = load.finish();
        per(record.acknowledged() * (LINES * LINE_BYTES) as u64, MB) / record.span().as_secs_f64()
    }

    fn produce(&self, turn: &Turn<'_>) -> f64 {
        let producers = self.producers;
        let options = format!("--producers {producers} --size {LINE_BYTES} --batch {LINES}");
        Cluster::launch(turn, &Setting::of(1)).produce_rate(turn, turn.window(2), &options)
    }
}
