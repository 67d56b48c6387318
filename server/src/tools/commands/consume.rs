//! `biplane consume`: prints messages, each partition in order.
//!
//! Without `--group` it stores nothing. With it, an offset is stored only after its message was
//! written out, so an interruption repeats messages and skips none.

mod output;
mod reader;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;

use self::output::{Format, Output, Written};
use self::reader::Reader;
use super::Common;
use super::place::Place;
use super::values::{self, Position};
use crate::driver::os::signals;
use crate::tools::connect::{Attempts, Outcome, Session};

#[derive(Args)]
pub(super) struct ConsumeArgs {
    #[command(flatten)]
    place: Place,
    /// Where to begin: start, end, an offset, an age such as 2h, or a time such as
    /// 2026-01-31T09:00:00Z
    #[arg(
        long,
        value_name = "POSITION",
        default_value = "start",
        allow_hyphen_values = true
    )]
    from: Position,
    /// Wait for new messages; without it, end with those that are there now
    #[arg(long, short)]
    follow: bool,
    /// End after this many messages
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Only these partitions, with commas
    #[arg(long, value_delimiter = ',')]
    partition: Vec<u32>,
    /// Read as a member of this consumer group, from its position; it is created if it is missing
    #[arg(long, conflicts_with_all = ["from", "partition"], value_parser = values::name)]
    group: Option<String>,
    /// Most messages in a request; a reply also ends at 4 MiB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,
    /// Write no newline after a message
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &ConsumeArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let session = Session::new(&cluster, args.place.identifiers())?;
    let outcome = Reader::open(session, args).and_then(|reader| copy(reader, args));
    outcome.map_err(|error| args.place.explain(error, "read"))
}

fn copy(mut reader: Reader<'_>, args: &ConsumeArgs) -> Outcome<()> {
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
    let (mut left, mut attempts) = (args.count.unwrap_or(u64::MAX), Attempts::default());
    while left > 0 && !is_stopped.load(Ordering::Relaxed) && !output.is_closed() {
        let (fetches, mut trouble) = match reader.plan() {
            Ok(None) => break,
            Ok(Some(fetches)) => (fetches, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        for fetch in &fetches {
            let count = u32::try_from(left).unwrap_or(u32::MAX).min(args.batch);
            if count == 0 {
                break;
            }
            match reader.fetch(fetch, count) {
                Ok(reply) => {
                    let page = reader.take(&reply, |message| output.write(message))?;
                    if output.flush()? == Written::Unread {
                        return Ok(());
                    }
                    left = left.saturating_sub(page.messages);
                    reader.store(&page)?;
                    trouble = trouble.or(page.trouble);
                }
                Err(error) => trouble = trouble.or(Some(error)),
            }
        }
        match trouble {
            Some(error) => reader.recover(error, &mut attempts)?,
            None => attempts = Attempts::default(),
        }
    }
    Ok(())
}
