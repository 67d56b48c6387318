//! `biplane topic copy`: copies a topic's messages, options, groups and positions into another
//! topic, once or continuously. docs/protocol/copy.md explains why each message arrives once.
//!
//! A copy keeps no file. The target has a [`checkpoint`] for each partition, from which any later
//! run can [`resume`]. [`job`] has the course of a run, and [`source`] what it reads from.

mod checkpoint;
mod client;
mod context;
mod copied_record;
mod description;
mod failure;
mod from_backup;
mod from_cluster;
mod from_iggy;
mod iggy_reader;
mod job;
mod limits;
mod live_topic;
mod page;
mod pair;
mod partition_copy;
mod position_record;
mod positions;
mod records;
mod resume;
mod source;
mod target;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::Args;
use serde_json::json;

use self::context::{Context, Tally};
use self::copied_record::CopiedRecord;
use self::failure::{Failure, Result};
use self::from_backup::BackupSource;
use self::from_cluster::ClusterSource;
use self::from_iggy::{IggySource, Server};
use self::job::Job;
use self::source::Source;
use crate::driver::net::hosts::parse_address;
use crate::driver::net::tls;
use crate::tools::archive::generations::Generation;
use crate::tools::commands::produce::REQUEST_OVERHEAD;
use crate::tools::commands::produce::stop::Stop;
use crate::tools::commands::topic_address::{FAILOVER_TIMEOUT, TopicAddress};
use crate::tools::commands::{Common, checkpoint_group, values};
use crate::tools::connect::{Access, Address, Cluster, Outcome, Settings};
use crate::tools::names::{Intent, Numbers, split_topic_path};
use crate::tools::{deadline, terminal, words};

const SOURCE: &str = "Source [default: the target's cluster]";

#[derive(Args)]
pub(in crate::tools) struct CopyArgs {
    /// The source's stream, by name or id. STREAM/TOPIC gives the topic too
    #[arg(value_parser = values::name)]
    stream: String,
    /// The source's topic, by name or id
    #[arg(value_parser = values::name)]
    topic: String,
    /// The target's stream, which is created if it is missing [default: the source's name]
    #[arg(value_parser = values::name)]
    target_stream: Option<String>,
    /// The target's topic, which is created if it is missing [default: the source's name]
    #[arg(value_parser = values::name)]
    target_topic: Option<String>,
    #[command(flatten)]
    numbers: Numbers,
    /// Go on copying new messages until stopped
    #[arg(long, short, conflicts_with = "from_backup")]
    follow: bool,
    /// Copy no groups, and no positions of consumers
    #[arg(long)]
    no_positions: bool,
    /// Go on although the source no longer has some messages
    #[arg(long)]
    accept_missing: bool,
    #[command(flatten)]
    from: FromArgs,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct FromArgs {
    /// The cluster of this profile of `biplane login`
    #[arg(long, value_name = "PROFILE", group = "source", help_heading = SOURCE)]
    from_profile: Option<String>,
    /// The cluster at this HTTP address or URL; several with commas. It takes BIPLANE_FROM_TOKEN,
    /// or BIPLANE_FROM_USERNAME and BIPLANE_FROM_PASSWORD
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    #[arg(group = "source", help_heading = SOURCE)]
    from_address: Vec<Address>,
    /// The TCP port of a server that speaks only protocol 0.11, such as Apache Iggy 0.9. It takes
    /// the same variables
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    #[arg(group = "source", help_heading = SOURCE)]
    from_iggy: Option<String>,
    /// Use TLS for the source, and trust the CAs or node certificates in this PEM file
    #[arg(
        long,
        value_name = "FILE",
        requires = "source",
        conflicts_with = "from_backup"
    )]
    #[arg(help_heading = SOURCE)]
    from_cert_file: Option<PathBuf>,
    /// The backup in this folder, or at s3://BUCKET/PREFIX
    #[arg(long, value_name = "BACKUP", group = "source", help_heading = SOURCE)]
    from_backup: Option<PathBuf>,
    /// A generation of the backup, as `biplane backup --list` names it [default: the latest]
    #[arg(long, value_name = "NAME", value_parser = Generation::parse)]
    #[arg(requires = "from_backup", help_heading = SOURCE)]
    generation: Option<Generation>,
    /// A configuration file with the encryption keys of the backup
    #[arg(long, value_name = "FILE", requires = "from_backup", help_heading = SOURCE)]
    config: Option<PathBuf>,
}

/// Keeps the name, which is resolved again for each connection.
fn host_and_port(text: &str) -> std::result::Result<String, String> {
    parse_address(text).map(|_| text.to_owned())
}

/// The stream and topic of the source, and those of the target if the command line has them.
type Words<'a> = ([&'a str; 2], Option<[&'a str; 2]>);

fn resolve(numbers: &Numbers, cluster: &Cluster, words: [&str; 2]) -> Outcome<TopicAddress> {
    let resolver = numbers.resolver(cluster, Intent::SendOrPoll);
    cluster.with_retries(FAILOVER_TIMEOUT, || {
        TopicAddress::within(resolver, resolver.stream(words[0])?, words[1])
    })
}

/// Resolves the source's names at the target. A name that is a number must not be taken for the id
/// of another topic there.
fn resolve_default_target(cluster: &Cluster, names: [&str; 2]) -> Outcome<TopicAddress> {
    let has_number = names.iter().any(|name| name.parse::<u32>().is_ok());
    resolve(&Numbers::as_names(), cluster, names).map_err(|error| {
        if has_number && !error.is_transient() {
            format!("{error}; a new name cannot be a number, so name a target").into()
        } else {
            error
        }
    })
}

impl CopyArgs {
    /// Each side may be one word, as in `shop/orders`. Four words are never split.
    fn words(&self) -> Outcome<Words<'_>> {
        let (first, second) = (self.stream.as_str(), self.topic.as_str());
        let split = |word| split_topic_path(word).map(<[&str; 2]>::from);
        match (self.target_stream.as_deref(), self.target_topic.as_deref()) {
            (Some(stream), Some(topic)) => Ok(([first, second], Some([stream, topic]))),
            (Some(third), None) => match (split(first), split(third)) {
                (None, Some(target)) => Ok(([first, second], Some(target))),
                (Some(source), None) => Ok((source, Some([second, third]))),
                _ => Err("give the stream and the topic of the target, or neither".into()),
            },
            _ => Ok(match (split(first), split(second)) {
                (Some(source), Some(target)) => (source, Some(target)),
                _ => ([first, second], None),
            }),
        }
    }

    /// `cluster` is the source's if that is another one, and else the target's.
    fn open_source<'a>(
        &self,
        cluster: &'a Cluster,
        words: [&str; 2],
    ) -> Result<Box<dyn Source + 'a>> {
        let from = &self.from;
        let resolver = self.numbers.resolver(cluster, Intent::Use);
        if let Some(place) = &from.from_backup {
            let (generation, config) = (from.generation.as_ref(), from.config.as_deref());
            return Ok(Box::new(BackupSource::open(
                place, generation, config, resolver, words,
            )?));
        }
        if let Some(address) = &from.from_iggy {
            let trust = from
                .from_cert_file
                .as_deref()
                .map(tls::pinned_to)
                .transpose();
            let credential = Settings::source_credential().and_then(|it| it.encode());
            let server = Server {
                address: address.clone(),
                tls: trust.map_err(Failure::of_source)?.map(Arc::new),
                credentials: credential.map_err(Failure::Source)?,
            };
            return Ok(Box::new(IggySource::open(server, resolver, words)?));
        }
        let address = resolve(&self.numbers, cluster, words).map_err(Failure::Source)?;
        Ok(Box::new(ClusterSource::open(
            cluster,
            address,
            self.source_flags(),
        )?))
    }

    /// The flags that name the source's cluster in another command.
    fn source_flags(&self) -> String {
        let access = &self.common.access;
        let from = &self.from;
        let (profile, addresses, cert_file) = match (&from.from_profile, &from.from_address[..]) {
            (None, []) => (&access.profile, &access.address[..], &access.cert_file),
            (profile, addresses) => (profile, addresses, &from.from_cert_file),
        };
        let addresses = Vec::from_iter(addresses.iter().map(Address::to_string));
        let profile = profile.iter().map(|name| format!(" --profile {name}"));
        let address =
            (!addresses.is_empty()).then(|| format!(" --address {}", addresses.join(",")));
        let quoted = |path: &PathBuf| path.to_string_lossy().replace('\'', r"'\''");
        let cert_file = cert_file
            .iter()
            .map(|path| format!(" --cert-file '{}'", quoted(path)));
        profile.chain(address).chain(cert_file).collect()
    }
}

impl FromArgs {
    /// Connects to the source's cluster, if that is another one. It never gets the target's
    /// credentials.
    fn connect(&self) -> Outcome<Option<Cluster>> {
        let cert_file = self.from_cert_file.clone();
        let settings = match &self.from_profile {
            Some(name) => Access {
                profile: Some(name.clone()),
                cert_file,
                ..Access::default()
            }
            .settings()?,
            None if self.from_address.is_empty() => return Ok(None),
            None => Settings::of_source(self.from_address.clone(), cert_file)?,
        };
        Cluster::connect_with(settings).map(Some)
    }
}

pub(in crate::tools::commands) fn run(args: &CopyArgs) -> ExitCode {
    let stop = match Stop::listen() {
        Ok(stop) => stop,
        Err(error) => return words::exit_code(Err(error)),
    };
    let Err(failure) = copy(args, &stop) else {
        return ExitCode::SUCCESS;
    };
    words::complain(&failure);
    if stop.interruption.has_come() {
        stop.interruption.resume();
    }
    failure.exit_code()
}

fn copy(args: &CopyArgs, stop: &Stop) -> Result<()> {
    let (source_words, target_words) = args.words().map_err(Failure::Target)?;
    let cluster = args.common.connect().map_err(Failure::Target)?;
    let other_cluster = args.from.connect().map_err(Failure::Source)?;
    let source = args.open_source(other_cluster.as_ref().unwrap_or(&cluster), source_words)?;
    let description = source.describe()?;
    let (source_stream, source_topic) = (description.stream.clone(), description.name.clone());
    let address = match target_words {
        Some(words) => resolve(&args.numbers, &cluster, words),
        None => resolve_default_target(&cluster, [&source_stream, &source_topic]),
    };
    let address = address.map_err(Failure::Target)?;
    let tally = Tally::default();
    let request_size_max = cluster.list().request_size_max as usize;
    let cx = Context {
        group: checkpoint_group::name(description.hash()),
        consumer: 0,
        has_begun: false,
        first_added_partition: None,
        first_incarnation: description
            .partitions
            .first()
            .map_or(0, |it| it.0.incarnation),
        follows: args.follow,
        accepts_missing: args.accept_missing,
        source_reports_purges: source.reports_purges(),
        request_capacity: request_size_max.saturating_sub(REQUEST_OVERHEAD),
        busy_workers: 0.into(),
        tally: &tally,
        copied: CopiedRecord::default(),
        progress: None.into(),
        stop,
        has_failed: false.into(),
    };
    let mut job = Job::new(&*source, description, !args.no_positions, cx);
    let target = job.prepare(&cluster, &address)?;
    let release = source.release_advice(job.cx.consumer).map(|advice| {
        format!(
            "until a run is complete, this copy has offsets at the source, for which retention \
             waits unless it is strict; if you give the copy up, {advice}"
        )
    });
    deadline::ask_for_grace(
        release
            .clone()
            .unwrap_or_else(|| Failure::Stopped.to_string()),
    );
    let outcome = job.run(&target);
    // This erases the bar.
    drop(job.cx.progress.lock().take());
    if outcome.is_ok() {
        job.unpin().unwrap_or_else(words::complain);
    } else if let Ok(mut writer) = target.client() {
        job.cx.copied.trim_after_failure(&mut writer);
    }
    if tally.has_pinned.load(Relaxed) {
        release.iter().for_each(words::complain);
    }
    let position_warnings = job.position_warnings();
    position_warnings.iter().for_each(words::complain);
    let shifted = job.partitions().filter_map(|it| it.cursor());
    let shifted = shifted.filter(|cursor| cursor.next != cursor.end).count() as u64;
    let [messages, bytes, missing, positions] = [
        &tally.messages,
        &tally.payload_bytes,
        &tally.missing,
        &tally.positions,
    ]
    .map(|it| it.load(Relaxed));
    if args.common.json {
        let result = json!({
            "source_stream": source_stream, "source_topic": source_topic,
            "stream": address.stream.word(), "topic": address.topic.word(),
            "partitions": job.partitions().count(), "shifted_partitions": shifted,
            "messages": messages, "bytes": bytes, "missing_offsets": missing,
            "positions_moved": positions, "position_warnings": position_warnings,
            "complete": outcome.is_ok(),
        });
        println!("{}", terminal::json(&result));
    } else if outcome.is_ok() {
        let (messages, bytes) = (words::messages(messages), words::bytes(bytes));
        words::say(format_args!("Copied {messages} ({bytes}) to {address}."));
        if shifted > 0 {
            let partitions = words::counted(shifted, "partition");
            words::say(format_args!(
                "The offsets differ from the source's in {partitions}."
            ));
        }
    }
    outcome
}
