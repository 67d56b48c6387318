//! `biplane produce`: lines become messages, in order. Each is stored once, unless a notice names
//! it.
//!
//! One thread reads and builds batches while another sends the ones before. Neither runs ahead, so
//! the memory does not depend on the size of the input.

mod compression;
mod encoding;
mod ignored_fields;
mod input;
mod outage;
mod record;
mod sender;
pub(super) mod stop;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use biplane_wire::{TlvBuilder, TlvField, USER_HEADERS_SIZE_MAX};
use clap::Args;
use serde_json::json;

use self::input::{Batcher, Chunk, Framing, Input, Spread};
use self::outage::Pause;
use self::sender::{Lines, Sender};
use self::stop::{CHECK_PERIOD, STOPPED, Stop};
use super::topic_address::{FAILOVER_TIMEOUT, TopicAddress, TopicArgs};
use super::{Common, topic, values};
use crate::driver::messages::keys::KeyField;
use crate::tools::connect::{Cluster, Error, Outcome, Session};
use crate::tools::names::Intent;
use crate::tools::{deadline, terminal, words};

/// The largest payload that the official clients handle.
const PAYLOAD_MAX: u64 = 64_000_000;
/// What a request has beside the payload and the headers of its one message, encrypted or not.
pub(super) const REQUEST_OVERHEAD: usize = 2048;
/// The time between two checks of the number of partitions.
const REVIEW_PERIOD: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(in crate::tools) struct ProduceArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    /// Read this file in place of standard input
    #[arg(long)]
    file: Option<PathBuf>,
    /// Create the topic and its stream if they are missing
    #[arg(long)]
    create: bool,
    /// Send all to this partition; without it or a key, batches go to the partitions in turn
    #[arg(long, group = "spread")]
    partition: Option<u32>,
    /// Send all to the partition of this key, as the official clients would
    #[arg(long, group = "spread", value_parser = values::name)]
    key: Option<String>,
    /// The key of a line is its text before this. The line is sent whole
    #[arg(long, value_name = "TEXT", group = "spread", value_parser = values::name)]
    #[arg(conflicts_with = "raw")]
    key_separator: Option<String>,
    /// The key of a JSON message is the string or number at this JSON pointer, such as /customer
    #[arg(long, value_name = "POINTER", group = "spread")]
    key_field: Option<KeyField>,
    /// A header of every message; repeat it for more
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = values::pair)]
    header: Vec<(String, String)>,
    /// Most messages in a batch; one also ends at 4 MiB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,
    /// How long a batch waits for more lines
    #[arg(long, value_name = "TIME", default_value = "20ms", value_parser = values::duration)]
    linger: u64,
    /// Stop at a message that is larger than this; at most 64MB
    #[arg(long, value_name = "SIZE", default_value = "8MB", value_parser = message_size)]
    max_size: u64,
    /// Send the whole input as one message, unchanged, even if it is compressed
    #[arg(long)]
    raw: bool,
    /// Read what `consume --json` wrote, and keep ids, keys, headers, origin timestamps and
    /// partitions. In a topic with fewer partitions, as one from `--create`, a partition number is
    /// taken modulo their count
    #[arg(long, conflicts_with_all = ["raw", "header"])]
    from_json: bool,
    #[command(flatten)]
    common: Common,
}

fn message_size(text: &str) -> Result<u64, String> {
    Some(values::size(text)?)
        .filter(|size| *size <= PAYLOAD_MAX)
        .ok_or_else(|| "a message has at most 64MB".to_owned())
}

/// What the cluster has acknowledged.
#[derive(Default)]
struct Progress {
    messages: u64,
    bytes: u64,
    /// All lines up to this one are acknowledged.
    line: u64,
    empty_lines: u64,
}

impl ProduceArgs {
    fn headers(&self) -> Outcome<Vec<u8>> {
        let mut block = TlvBuilder::new();
        for (index, (key, value)) in self.header.iter().enumerate() {
            if self.header[..index]
                .iter()
                .any(|(earlier, _)| earlier == key)
            {
                return Err(format!("--header {key} is given twice").into());
            }
            block.push(TlvField::string(key), TlvField::string(value));
        }
        if block.bytes().len() <= USER_HEADERS_SIZE_MAX {
            Ok(block.into_bytes())
        } else {
            Err(format!("--header: more than {USER_HEADERS_SIZE_MAX} bytes in all").into())
        }
    }

    fn spread(&self, topic_address: &TopicAddress, partitions: u32) -> Outcome<Spread> {
        Ok(match (self.partition, &self.key, &self.key_separator) {
            (Some(id), ..) if id >= partitions => {
                let last = partitions - 1;
                return Err(format!("--partition: {topic_address} has 0 to {last}").into());
            }
            (Some(id), ..) => Spread::One(id),
            (_, Some(key), _) => Spread::Key(key.clone().into_bytes()),
            (.., Some(separator)) => Spread::ByKey(separator.clone().into_bytes()),
            _ => self
                .key_field
                .clone()
                .map_or(Spread::RoundRobin, Spread::ByField),
        })
    }

    /// The number of partitions. A user who may only send can pass `--create` too.
    fn find_topic(
        &self,
        cluster: &Cluster,
        topic_address: &TopicAddress,
        session: &mut Session<'_>,
    ) -> Outcome<u32> {
        let found = session.with_retries(Session::partitions);
        if found.is_err() && self.create {
            topic::ensure(cluster, topic_address, &topic::Shape::default())?;
            return session.with_retries(Session::partitions);
        }
        found
    }
}

pub(in crate::tools) fn run(args: &ProduceArgs) -> Outcome<()> {
    let headers = args.headers()?;
    let framing = if args.raw {
        Framing::Whole
    } else if args.from_json {
        Framing::Json
    } else {
        Framing::Lines
    };
    let input = Input::open(args.file.as_deref(), framing)?;
    let cluster = args.common.connect()?;
    let topic_address = cluster.with_retries(FAILOVER_TIMEOUT, || {
        args.topic_address.resolve(&cluster, Intent::SendOrPoll)
    })?;
    let explain = |error| topic_address.explain(error, "send to");
    let mut session = Session::new(&cluster, topic_address.identifiers())?;
    let partitions = args
        .find_topic(&cluster, &topic_address, &mut session)
        .map_err(explain)?;
    let request_capacity = cluster.list().request_size_max as usize;
    let request_capacity = request_capacity.saturating_sub(REQUEST_OVERHEAD + headers.len());
    let spread = args.spread(&topic_address, partitions)?;
    let partitions = Arc::new(AtomicU32::new(partitions));
    let mut progress = Progress::default();
    // Without a grace period, a signal would end the process with the first lines unsent.
    progress.ask_for_grace();
    let stop = Stop::listen()?;
    let pause = Pause::default();
    let has_only_copy = !input.is_file();
    let batcher = Batcher {
        framing,
        spread: spread.clone(),
        partitions: Arc::clone(&partitions),
        headers,
        count_max: args.batch,
        request_capacity,
        message_max: args.max_size as usize,
        linger: Duration::from_micros(args.linger),
        stop: stop.clone(),
        pause: pause.clone(),
    };
    let (built, chunks) = mpsc::sync_channel(0);
    // The thread is not joined: after a failure it may wait for input that never comes.
    std::thread::spawn(move || batcher.run(input, &built));
    let mut sender = Sender::new(session, spread, &stop, pause, has_only_copy)?;
    let mut reviewed = Instant::now();
    let outcome = loop {
        if reviewed.elapsed() >= REVIEW_PERIOD && !stop.has_come() {
            if let Some(count) = sender.partitions() {
                partitions.store(count, Ordering::Relaxed);
            }
            reviewed = Instant::now();
        }
        let received = chunks.recv_timeout(CHECK_PERIOD);
        let is_stopped = stop.has_come();
        let mut chunk: Chunk = match received {
            _ if stop.is_overdue() => break Err(STOPPED.into()),
            // Ctrl-C also ends the writer of the input, perhaps in the middle of a line. The other
            // thread may see that end before this one has handled the signal.
            Ok(Ok(chunk)) if is_stopped && chunk.is_unended => break Err(STOPPED.into()),
            Err(RecvTimeoutError::Timeout) => continue,
            Ok(Ok(chunk)) => chunk,
            Ok(Err(error)) => break Err(error),
            Err(_) => break Err("the input could not be read to its end".into()),
        };
        let lines = Lines {
            first: progress.line + 1,
            last: chunk.last_line,
        };
        if let Err(error) = sender.send(&mut chunk.batches, lines) {
            let error = explain(error);
            break Err(if sender.may_have_stored() {
                format!("{error}. Lines up to {} may be stored", chunk.last_line).into()
            } else {
                error
            });
        }
        progress.add(&chunk);
        progress.ask_for_grace();
        if chunk.is_last && is_stopped {
            break Err(STOPPED.into());
        } else if chunk.is_last {
            break Ok(());
        }
    };
    let outcome = progress.report(args, outcome);
    if let Err(error) = &outcome
        && stop.interruption.has_come()
    {
        words::complain(error);
        drop(sender);
        stop.interruption.resume();
    }
    outcome
}

impl Progress {
    fn add(&mut self, chunk: &Chunk) {
        self.messages += u64::from(chunk.messages);
        self.bytes += chunk.payload_bytes;
        self.empty_lines += chunk.empty_lines;
        self.line = chunk.last_line;
    }

    fn ask_for_grace(&self) {
        deadline::ask_for_grace(format!(
            "all up to line {} is acknowledged, and later lines may be stored",
            self.line
        ));
    }

    fn report(&self, args: &ProduceArgs, outcome: Outcome<()>) -> Outcome<()> {
        let messages = words::messages(self.messages);
        let bytes = words::bytes(self.bytes);
        if args.common.json {
            let json = json!({
                "messages": self.messages, "bytes": self.bytes, "lines": self.line,
                "empty_lines": self.empty_lines, "complete": outcome.is_ok(),
            });
            println!("{}", terminal::json(&json));
        } else if outcome.is_ok() {
            let skipped = match self.empty_lines {
                0 => String::new(),
                count => format!(", and skipped {}", words::counted(count, "empty line")),
            };
            println!("Sent {messages} ({bytes}){skipped}.");
        }
        outcome.map_err(|error| match self.line {
            0 => Error::from(format!("{error}. Nothing is acknowledged")),
            line => format!("{error}. All up to line {line} is acknowledged ({messages})").into(),
        })
    }
}
