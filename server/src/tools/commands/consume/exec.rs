//! `biplane consume --exec`: runs a command for each message, and acknowledges the message after
//! exit code 0.
//!
//! It is an HTTP worker and not a member of its group. A member loses a moving partition after a
//! few seconds, while a lease can be extended for as long as the command runs.

mod child;
mod dead_letter;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use biplane_wire::ErrorCode;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use self::child::{Child, Ending};
use super::{ConsumeArgs, output};
use crate::core::work_requests::COUNT_MAX;
use crate::driver::messages::headers;
use crate::driver::os::signals;
use crate::tools::commands::topic_address::{FAILOVER_TIMEOUT, TopicAddress};
use crate::tools::connect::{Cluster, Error, Outcome, segment};
use crate::tools::deadline;
use crate::tools::names::{Intent, Target, split_topic_path};

/// The seconds of a lease, and so the longest that a killed worker keeps its partition.
const LEASE_SECONDS: u64 = 15;
const EXTEND_PERIOD: Duration = Duration::from_secs(LEASE_SECONDS / 3);
/// The seconds that a fetch waits. A signal is noticed only between two fetches.
const WAIT_SECONDS: u64 = 2;
/// The interval at which a wait checks the lease and the signals.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);

#[derive(Args)]
pub(super) struct ExecArgs {
    /// Run this shell command for each message of --group, with the payload on standard input, and
    /// MESSAGE_PARTITION, MESSAGE_OFFSET and MESSAGE_KEY set. Only exit code 0 moves the group on
    #[arg(
        long,
        value_name = "COMMAND",
        requires = "group",
        conflicts_with_all = ["until", "timestamps", "raw", "json", "key", "latest"]
    )]
    pub(super) exec: Option<String>,
    /// Repeat a failed command this often, after pauses from a second up to a minute
    #[arg(long, value_name = "N", default_value_t = 5, requires = "exec")]
    retries: u32,
    /// Kill a command after this time, which counts as a failure
    #[arg(
        long,
        value_name = "TIME",
        default_value = "5m",
        requires = "exec",
        value_parser = deadline::parse_timeout
    )]
    exec_timeout: Duration,
    /// After the last retry, copy the message to this topic and go on; without it, exit 1
    #[arg(long, value_name = "STREAM/TOPIC", requires = "exec")]
    dead_letter: Option<String>,
}

#[derive(Deserialize)]
struct Batch {
    #[serde(default)]
    receipt: String,
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    partition: u32,
    offset: u64,
    origin_timestamp: u64,
    id: String,
    #[serde(default)]
    headers: Value,
    headers_base64: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
}

impl Message {
    fn payload(&self) -> Outcome<Vec<u8>> {
        match &self.payload_base64 {
            Some(text) => headers::decoded(text).map_err(Error::Protocol),
            None => Ok(self.payload.clone().unwrap_or_default().into_bytes()),
        }
    }
}

/// A batch's lease, as far as this worker knows.
struct Lease<'a> {
    receipt: &'a str,
    extended_at: Instant,
    has_ended: bool,
}

struct Worker<'a> {
    cluster: &'a Cluster,
    args: &'a ExecArgs,
    command: &'a str,
    topic_address: &'a TopicAddress,
    group_path: String,
    dead_letter: Option<TopicAddress>,
    is_stopped: Arc<AtomicBool>,
    /// The number of messages that may still be handled.
    left: u64,
}

pub(super) fn run(
    args: &ConsumeArgs,
    command: &str,
    cluster: &Cluster,
    topic_address: &TopicAddress,
    group: &Target,
) -> Outcome<()> {
    let dead_letter = args.exec.dead_letter.as_deref().map(|path| {
        let (stream, topic) = split_topic_path(path).ok_or("--dead-letter: write STREAM/TOPIC")?;
        let resolver = args
            .topic_address
            .numbers
            .resolver(cluster, Intent::SendOrPoll);
        let stream = resolver.stream(stream)?;
        let target = TopicAddress::within(resolver, stream, topic)?;
        dead_letter::check(cluster, topic_address, &target)?;
        Outcome::Ok(target)
    });
    let group_segment = match group {
        // A group keeps its name, but not its id, if the topic is created again.
        Target::Found { name, .. } if name.parse::<u32>().is_err() => segment(name).to_string(),
        _ => group.segment(),
    };
    let groups_path = format!("{}/consumer-groups", topic_address.path());
    let mut worker = Worker {
        cluster,
        args: &args.exec,
        command,
        topic_address,
        group_path: format!("{groups_path}/{group_segment}"),
        dead_letter: dead_letter.transpose()?,
        is_stopped: Arc::default(),
        left: args.count.unwrap_or(u64::MAX),
    };
    let asked = Arc::clone(&worker.is_stopped);
    signals::on_stop(move || asked.store(true, Ordering::Relaxed))
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    deadline::ask_for_grace("the command still runs, and its message will come again".into());
    let explain = |error| topic_address.explain(error, "read");
    let mut last_batch_at = Instant::now();
    while worker.left > 0 && !worker.is_stopped() {
        // This comes before the fetch, during which the lease of a killed worker may expire.
        let is_last = !args.follow && !worker.may_be_leased(last_batch_at.elapsed());
        let count = worker.left.min(args.batch.min(COUNT_MAX).into());
        let fetch = format!("fetch?wait={WAIT_SECONDS}&lease={LEASE_SECONDS}&count={count}");
        let batch: Batch = match worker.post(&fetch) {
            Err(error) if error.code() == Some(ErrorCode::ConsumerGroupNameNotFound) => {
                let name = json!({ "name": args.group });
                match cluster.ask("POST", &groups_path, &name) {
                    Err(error)
                        if error.code() == Some(ErrorCode::ConsumerGroupNameAlreadyExists) => {}
                    created => drop(created.map_err(explain)?),
                }
                continue;
            }
            Err(error) if error.code() == Some(ErrorCode::ConsumerGroupIdNotFound) => {
                return Err("--group: no group has this id".into());
            }
            Err(error) if error.is_transient() && worker.is_stopped() => break,
            answer => serde_json::from_value(answer.map_err(explain)?)
                .map_err(|error| Error::Protocol(error.to_string()))?,
        };
        if !batch.messages.is_empty() {
            worker.work_on(&batch)?;
            last_batch_at = Instant::now();
        } else if is_last {
            break;
        }
    }
    if deadline::has_passed() {
        return Err("stopped reading".into());
    }
    Ok(())
}

impl Worker<'_> {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed) || deadline::has_passed()
    }

    /// Whether another worker may have messages, which it may leave unhandled. A node that does not
    /// answer may have such a lease, until this worker has been `idle` for the time of one.
    fn may_be_leased(&self, idle: Duration) -> bool {
        let lists = self
            .cluster
            .get_from_all(&format!("{}/leases", self.group_path));
        let is_complete = lists.len() == self.cluster.list().nodes.len();
        lists.iter().any(|list| list["leases"].get(0).is_some())
            || !is_complete && idle.as_secs() < LEASE_SECONDS
    }

    /// Makes a request of the group, through a failover. Each of them may be repeated.
    fn post(&self, action: &str) -> Outcome<Value> {
        let (target, began) = (format!("{}/{action}", self.group_path), Instant::now());
        loop {
            match self.cluster.ask("POST", &target, &Value::Null) {
                Err(error)
                    if (error.is_transient() || matches!(error, Error::Uncertain(_)))
                        && began.elapsed() < FAILOVER_TIMEOUT
                        && !self.is_stopped() =>
                {
                    std::thread::sleep(CHECK_PERIOD)
                }
                outcome => return outcome,
            }
        }
    }

    /// Presents the receipt, and records whether its lease has ended.
    fn present(&self, lease: &mut Lease<'_>, action: &str) -> Outcome<()> {
        match self.post(&format!("{action}&receipt={}", lease.receipt)) {
            Err(error) if error.has_status(409) => lease.has_ended = true,
            outcome => drop(outcome?),
        }
        Ok(())
    }

    fn keep(&self, lease: &mut Lease<'_>) -> Outcome<()> {
        if !lease.has_ended && lease.extended_at.elapsed() >= EXTEND_PERIOD {
            self.present(lease, &format!("extend?lease={LEASE_SECONDS}"))?;
            lease.extended_at = Instant::now();
        }
        Ok(())
    }

    /// Handles a batch, and gives back what it leaves of it.
    fn work_on(&mut self, batch: &Batch) -> Outcome<()> {
        let mut lease = Lease {
            receipt: &batch.receipt,
            extended_at: Instant::now(),
            has_ended: false,
        };
        for message in &batch.messages {
            match self.handle(message, &mut lease) {
                Ok(true) => self.present(&mut lease, &format!("ack?offset={}", message.offset))?,
                unfinished => {
                    // If this fails, the lease expires by itself.
                    let give_back = format!(
                        "{}/extend?lease=0&receipt={}",
                        self.group_path, lease.receipt
                    );
                    let _ = self.cluster.ask("POST", &give_back, &Value::Null);
                    return unfinished.map(drop);
                }
            }
            self.left -= 1;
        }
        Ok(())
    }

    /// Returns whether the message may be acknowledged. It may not after a signal or a lost lease.
    fn handle(&self, message: &Message, lease: &mut Lease<'_>) -> Outcome<bool> {
        let place = format!("partition {}, offset {}", message.partition, message.offset);
        let (mut pause, mut retries) = (FIRST_PAUSE, self.args.retries);
        loop {
            self.keep(lease)?;
            if lease.has_ended || self.is_stopped() {
                return Ok(false);
            }
            let child = Child::start(self.command, message)?;
            let ending = child.wait(self.args.exec_timeout, || self.keep(lease))?;
            let failure = format!("the command {ending} at {place}");
            match (ending, &self.dead_letter) {
                // The command has inherited this process's standard output.
                (Ending::Code(0), _) => return output::sync().map(|()| true),
                // The shell could not run it. A typo must not drain a topic into the dead letters.
                (Ending::Code(126 | 127), _) => {
                    return Err(format!("{failure}: it is missing or cannot be run").into());
                }
                // The signal may be what has ended the command.
                _ if lease.has_ended || self.is_stopped() => return Ok(false),
                _ if retries > 0 => eprintln!("{failure}; next attempt in {} s", pause.as_secs()),
                (_, None) => return Err(format!("{failure}; the group stays there").into()),
                (_, Some(target)) => {
                    dead_letter::send(self.cluster, self.topic_address, target, message, ending)?;
                    eprintln!("{failure}; the message is now in {target}");
                    return Ok(true);
                }
            }
            let until = Instant::now() + pause;
            while Instant::now() < until && !lease.has_ended && !self.is_stopped() {
                std::thread::sleep(CHECK_PERIOD);
                self.keep(lease)?;
            }
            (pause, retries) = (PAUSE_MAX.min(pause * 2), retries - 1);
        }
    }
}
