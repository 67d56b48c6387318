//! `rates`: a fixed amount of data through the official client. Each client has a connection and a
//! topic of its own.

use std::net::SocketAddr;

use clap::{Args, ValueEnum};
use iggy::prelude::{
    Consumer, Identifier, IggyClient, IggyMessage, MessageClient as _, Partitioning,
    PollingStrategy,
};
use serde_json::json;

use crate::fixture::ceiling::Ceiling;
use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::official::{self, Transport};
use crate::fixture::store::Rules;
use crate::fixture::usage::Usage;
use crate::fixture::{MB, STREAM, Setting};
use crate::load::{Client, Load, Outcome, Pace};
use crate::report::{Report, millis, per};
use crate::support::deployment::{LOG_FILES, Listener};
use crate::support::sdk::named;
use crate::turns::{Bench, Contender, SizedRows, Turn};

/// The bytes of a segment with `--steady`, and how many full ones retention leaves.
const STEADY: (u64, usize) = (64 << 20, 2);

#[derive(Args)]
pub(crate) struct Rates {
    #[command(flatten)]
    rows: SizedRows<Row>,
    /// Measure a second pass, while retention frees the pages that the page cache takes
    #[arg(long)]
    steady: bool,
    /// Use `replicated` topics
    #[arg(long)]
    replicated: bool,
    /// The transport to the new binary; the others get TCP
    #[arg(long, value_name = "TRANSPORT", default_value = "tcp")]
    new_over: Transport,
    /// A variable for the nodes of the new binary
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    new_env: Vec<(String, String)>,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Row {
    /// 1 producer, 1,000 x 1,000 B
    Large1,
    /// 4 producers, 1,000 x 1,000 B
    Large4,
    /// 4 consumers, 1,000 x 1,000 B
    Consume4,
    /// 8 producers, 1 x 100 B
    Small8,
    /// 64 producers, 1 x 100 B
    Small64,
    /// 1 producer, 10 x 100 B
    Small1,
}

impl Row {
    /// The clients, the requests of each, the messages in a request, and the bytes of a message.
    fn shape(self) -> (u64, u64, u32, usize) {
        match self {
            Self::Large1 => (1, 700, 1000, 1000),
            Self::Large4 | Self::Consume4 => (4, 200, 1000, 1000),
            Self::Small8 => (8, 3000, 1, 100),
            Self::Small64 => (64, 500, 1, 100),
            Self::Small1 => (1, 6000, 10, 100),
        }
    }
}

fn topic(client: u64) -> String {
    format!("load-{client}")
}

impl Rates {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.print_probes();
        for (row, nodes, title) in self.rows.titled() {
            bench.row(&title, 3, &[Contender::Ceiling], |turn| {
                self.turn(turn, nodes, row)
            });
        }
    }

    fn turn(&self, turn: &Turn<'_>, nodes: usize, row: Row) -> Report {
        let rules = Rules {
            is_persisted: !self.replicated,
            // Consumers need all that was sent.
            retention: (self.steady && row != Row::Consume4).then_some(STEADY),
        };
        if turn.contender == Contender::Ceiling {
            let ceiling = match row {
                Row::Large1 | Row::Large4 | Row::Consume4 => Ceiling::chain(nodes, rules),
                Row::Small8 | Row::Small64 | Row::Small1 => Ceiling::responder(),
            };
            let entry = (Transport::Tcp, ceiling.address());
            return self.measure(turn, row, entry, &ceiling.pids());
        }
        let mut setting = Setting::of(nodes);
        let mut transport = Transport::Tcp;
        if turn.contender == Contender::New {
            transport = self.new_over;
            setting.variables.clone_from(&self.new_env);
        }
        let is_tls = transport == Transport::Tls;
        setting.sections = format!("{LOG_FILES}[tcp.tls]\nenabled = {is_tls}\n");
        if self.steady {
            setting.sections += "[data_maintenance.messages]\ninterval = \"50ms\"\n";
        }
        setting.listeners = match transport {
            Transport::Quic => &[Listener::Http, Listener::Quic],
            Transport::WebSocket => &[Listener::Http, Listener::WebSocket],
            Transport::Tcp | Transport::Tls | Transport::Http => &[Listener::Http],
        };
        let mut cluster = Cluster::launch(turn, &setting);
        let mut settings = durability(rules.is_persisted);
        if let Some((bytes, segments)) = rules.retention {
            settings["options"]["segment_size"] = json!(bytes.to_string());
            settings["max_topic_size"] = json!(bytes * segments as u64);
        }
        for client in 0..row.shape().0 {
            cluster.create_topic_with(&topic(client), 1, &settings);
        }
        let address = transport.address(&cluster);
        self.measure(turn, row, (transport, address), &cluster.pids())
    }

    fn measure(
        &self,
        turn: &Turn<'_>,
        row: Row,
        (transport, address): (Transport, SocketAddr),
        pids: &[u32],
    ) -> Report {
        let (clients, requests, messages, bytes) = row.shape();
        let requests = clients * turn.scaled(requests);
        let worker = |index| Worker {
            client: official::connect(transport, address),
            stream: named(STREAM),
            topic: named(&topic(index)),
            batch: official::messages(messages, bytes),
            clients,
            polls: false,
        };
        let mut workers: Vec<Worker> = (0..clients).map(worker).collect();
        if row == Row::Consume4 {
            Load::run(&mut workers, Pace::EAGER, requests);
            workers.iter_mut().for_each(|worker| worker.polls = true);
        }
        if self.steady {
            Load::run(&mut workers, Pace::EAGER, requests);
        }
        let before = Usage::of(pids);
        let record = Load::run(&mut workers, Pace::EAGER, requests);
        let usage = Usage::of(pids).since(&before);

        let (seconds, cpu) = (record.span().as_secs_f64(), usage.cpu_seconds());
        let megabytes = per(requests * u64::from(messages) * bytes as u64, MB);
        let waits = record.waits(record.start());
        let mut report = Report::default()
            .figure("requests a second", requests as f64 / seconds)
            .figure("MB/s", megabytes / seconds)
            .figure("p50, ms", millis(waits.percentile(50)))
            .figure("p99, ms", millis(waits.percentile(99)))
            .figure("CPU for a request, µs", cpu * 1e6 / requests as f64)
            .figure("CPU for a GB, s", cpu * 1e3 / megabytes)
            .figure("peak memory, MB", per(usage.peak, MB));
        for (thread, nanos) in &usage.cpu_nanos {
            let share = *nanos as f64 / 1e9 / cpu;
            if share >= 0.01 && turn.contender != Contender::Ceiling {
                report = report.figure(&format!("share of the CPU in `{thread}`"), share);
            }
        }
        report
    }
}

struct Worker {
    client: IggyClient,
    stream: Identifier,
    topic: Identifier,
    batch: Vec<IggyMessage>,
    clients: u64,
    /// It reads back what it has sent.
    polls: bool,
}

impl Client for Worker {
    async fn attempt(&mut self, number: u64) -> Outcome {
        let (client, stream, topic) = (&self.client, &self.stream, &self.topic);
        if self.polls {
            let count = self.batch.len() as u32;
            let offset = number / self.clients * u64::from(count);
            let (consumer, from) = (Consumer::default(), PollingStrategy::offset(offset));
            let poll = client.poll_messages(stream, topic, Some(0), &consumer, &from, count, false);
            let polled = poll.await.expect("a poll");
            assert_eq!(polled.messages.len(), self.batch.len());
            assert_eq!(polled.messages[0].header.offset, offset);
        } else {
            let partition = Partitioning::partition_id(0);
            let send = client.send_messages(stream, topic, &partition, &mut self.batch);
            send.await.expect("a send");
        }
        Ok(())
    }
}
