//! `biplane consume`: prints messages, each partition in order.
//!
//! Without `--group` it stores nothing. With it, an offset is stored only after its message was
//! written out: read from a pipe or a socket, or synced to a file. So an interruption repeats
//! messages and skips none.

mod backlog;
mod deleted;
mod exec;
mod keys;
mod member;
mod output;
mod read_progress;
mod reader;
mod rendering;
mod span;
mod stored;
mod unstored;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use biplane_wire::Identifier;
use clap::Args;

use self::backlog::Backlog;
use self::member::Member;
use self::output::{Format, Output, Written};
use self::reader::Reader;
pub(super) use self::span::offset_by_origin;
use super::Common;
use super::topic_address::{FAILOVER_TIMEOUT, TopicAddress, TopicArgs};
use super::values::{self, Position, Timestamps};
use crate::driver::os::signals;
use crate::tools::connect::{Attempts, Cluster, Outcome, Session};
use crate::tools::deadline;
use crate::tools::names::{Intent, Kind, Target};

#[derive(Args)]
pub(in crate::tools) struct ConsumeArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    /// Where to begin: start, end, an offset, an age such as 2h, a time such as
    /// 2026-01-31T09:00:00Z, or a timestamp of --json
    #[arg(
        long,
        value_name = "POSITION",
        default_value = "start",
        allow_hyphen_values = true
    )]
    from: Position,
    /// Begin this many messages before the end of each partition, or before --until
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "group"])]
    last: Option<u64>,
    /// End before this position
    #[arg(
        long,
        value_name = "POSITION",
        conflicts_with = "follow",
        allow_hyphen_values = true
    )]
    until: Option<Position>,
    /// Which timestamps a time means [default: the server's, but none among copied messages]
    #[arg(long, value_name = "KIND")]
    timestamps: Option<Timestamps>,
    /// Wait for new messages; without it, end with those that are there now
    #[arg(long, short)]
    follow: bool,
    /// End after this many messages
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Only these partitions, with commas
    #[arg(long, value_delimiter = ',')]
    partition: Vec<u32>,
    /// Only the messages with this key, in whichever partition
    #[arg(long, conflicts_with = "group", value_parser = values::name)]
    key: Option<String>,
    /// Only the last message of each key. It reads the topic twice, and keeps all keys in memory
    #[arg(long, conflicts_with_all = ["group", "follow"])]
    latest: bool,
    /// Read as a member of this consumer group, and move its offsets; it is created if it is
    /// missing. A number needs --by-id or --by-name
    #[arg(long, conflicts_with_all = ["from", "partition"], value_parser = values::name)]
    group: Option<String>,
    /// Most messages in a request; a reply also ends at 4 MiB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,
    /// Write no newline after a message
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    exec: exec::ExecArgs,
    #[command(flatten)]
    common: Common,
}

impl ConsumeArgs {
    fn resolve(&self, cluster: &Cluster) -> Outcome<(TopicAddress, Option<Target>)> {
        let topic_address = self.topic_address.resolve(cluster, Intent::SendOrPoll)?;
        let resolver = self
            .topic_address
            .numbers
            .resolver(cluster, Intent::SendOrPoll);
        let resolve = |word| resolver.group(&topic_address.stream, &topic_address.topic, word);
        let group = self.group.as_deref().map(resolve).transpose()?;
        Ok((topic_address, group))
    }
}

/// A group keeps its name, but not its id, if the topic is created again.
fn group_identifier(group: &Target) -> Identifier<'_> {
    match group {
        Target::Found { name, .. } => Identifier::named(name).unwrap_or(group.identifier()),
        _ => group.identifier(),
    }
}

pub(in crate::tools) fn run(args: &ConsumeArgs) -> Outcome<()> {
    span::check_order(args.from, args.until)?;
    if let Some(word) = &args.group {
        args.topic_address
            .numbers
            .require_meaning(Kind::Group, word)?;
    }
    let cluster = args.common.connect()?;
    let (topic_address, group) =
        cluster.with_retries(FAILOVER_TIMEOUT, || args.resolve(&cluster))?;
    if let Some((command, group)) = args.exec.exec.as_deref().zip(group.as_ref()) {
        return exec::run(args, command, &cluster, &topic_address, group);
    }
    let session = Session::new(&cluster, topic_address.identifiers())?;
    let reader = Reader::open(
        session,
        args,
        &topic_address,
        group.as_ref().map(group_identifier),
    );
    let outcome = reader.and_then(|mut reader| {
        if args.latest {
            copy(&mut reader, args)?;
            reader.return_to_latest();
        }
        copy(&mut reader, args)?;
        reader.keys.report();
        Ok(())
    });
    outcome.map_err(|error| topic_address.explain(error, "read"))?;
    if deadline::has_passed() {
        Err("stopped reading".into())
    } else {
        Ok(())
    }
}

fn copy(reader: &mut Reader<'_>, args: &ConsumeArgs) -> Outcome<()> {
    let format = match (args.common.json, args.raw) {
        (true, _) => Format::Json,
        (_, true) => Format::Raw,
        _ => Format::Lines,
    };
    let mut output = Output::new(format)?;
    let is_stopped = Arc::new(AtomicBool::new(false));
    // A member that does not leave would keep its partitions until its lease ends.
    if args.follow || args.group.is_some() {
        let asked = Arc::clone(&is_stopped);
        signals::on_stop(move || asked.store(true, Ordering::Relaxed))
            .map_err(|error| format!("cannot listen for signals: {error}"))?;
    }
    if args.group.is_some() {
        deadline::ask_for_grace("the member could not leave its group; see `biplane evict`".into());
    }
    let is_stopped = || is_stopped.load(Ordering::Relaxed) || deadline::has_passed();
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut attempts = Attempts::default();
    let mut member = Member::default();
    while left > 0 && !is_stopped() && !output.is_closed(Duration::ZERO) {
        let (fetches, mut trouble) = match reader.plan() {
            Ok(None) => break,
            Ok(Some(fetches)) => (fetches, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        for fetch in &fetches {
            if left == 0 || is_stopped() {
                break;
            }
            // A search may read many messages for each one that it prints.
            let is_search = args.key.is_some() || args.latest;
            let count = u32::try_from(left).ok().filter(|_| !is_search);
            let count = count.unwrap_or(u32::MAX).min(args.batch);
            match reader.fetch(fetch, count) {
                Ok(reply) => {
                    let began = Instant::now();
                    let mut backlog = Backlog::default();
                    let mut page = reader.take(&reply, left, |message| match args.group {
                        Some(_) => output.enqueue(message, &mut backlog),
                        None => output.write(message),
                    })?;
                    let written = match args.group {
                        Some(_) => member.deliver(
                            backlog,
                            &mut output,
                            reader,
                            &mut page.messages,
                            is_stopped,
                        )?,
                        None => output.flush()?,
                    };
                    if written == Written::Unread {
                        return Ok(());
                    }
                    attempts.extend(began.elapsed());
                    left = left.saturating_sub(page.messages);
                    trouble = trouble.or(page.trouble);
                }
                Err(error) => trouble = trouble.or(Some(error)),
            }
        }
        // The pipe is read also while no reply comes.
        if fetches.is_empty() || trouble.is_some() {
            reader.store(output.length_read()?)?;
        }
        match trouble {
            Some(error) => reader.recover(error, &mut attempts)?,
            None => attempts = Attempts::default(),
        }
    }
    member.finish(&mut output, reader, is_stopped)
}
