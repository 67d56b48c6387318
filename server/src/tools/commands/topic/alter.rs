//! `biplane topic alter`, which asks before it deletes messages or breaks the order of keys.

use biplane_metadata_plane::options::SEGMENT_BYTES_MIN;
use clap::Args;
use serde_json::{Value, json};

use super::conversion::Step;
use super::description::with_numbers;
use super::losses::{self, Losses};
use super::{Limits, change_once, details, named, path_of, record};
use crate::tools::commands::topic_address::TopicArgs;
use crate::tools::commands::{Common, values};
use crate::tools::connect::Outcome;
use crate::tools::names::Intent;
use crate::tools::status::table::number;
use crate::tools::terminal::Consent;
use crate::tools::words;

#[derive(Args)]
pub(in crate::tools) struct AlterArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    #[command(flatten)]
    limits: Limits,
    /// The new number of partitions; keys then map to other partitions, so let the consumers catch
    /// up first. A lower number deletes the last partitions with their messages
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// persisted converts a replicated topic while applications run, waits for the end, and cannot
    /// be undone. replicated opts an unconverted topic out of automatic conversion
    #[arg(long, value_parser = ["replicated", "persisted"])]
    durability: Option<String>,
    /// The new name
    #[arg(long, value_parser = values::new_name)]
    name: Option<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &AlterArgs) -> Outcome<()> {
    // Checked first, since partitions are deleted before the limit is set.
    if args
        .limits
        .max_size
        .is_some_and(|size| size < SEGMENT_BYTES_MIN)
    {
        return Err("--max-size must be at least 1 MiB".into());
    }
    let mut patch = args.limits.options();
    patch.extend(args.name.as_ref().map(|name| ("name".into(), json!(name))));
    if patch.is_empty() && args.partitions.is_none() && args.durability.is_none() {
        let flags =
            "--retention, --max-size, --retention-mode, --durability, --partitions or --name";
        return Err(format!("say what to change: {flags}").into());
    }
    let cluster = args.common.connect()?;
    let topic_address = &args.topic_address.resolve(&cluster, Intent::Use)?;
    let topic = record(&cluster, topic_address)?;
    let topic_address = &named(topic_address, &topic);
    let (before, path) = (
        number(&topic["partitions_count"]),
        path_of(topic_address, &topic),
    );
    let after = args.partitions.map_or(before, u64::from);
    let losses = Losses::of(&topic, &args.limits, after);
    let deleted = losses.parts.join(", and ");
    let wanted = args.durability.as_deref();
    let step = wanted.map_or(Ok(None), |wanted| Step::to(wanted, &topic));
    let step = step.map_err(|why| format!("{topic_address} {why}"))?;
    let mut change = match step {
        Some(Step::Convert) => format!("convert {topic_address} to persisted for good"),
        _ => format!("alter {topic_address}"),
    };
    // The record's count leaves out the partitions that its node lacks.
    let is_empty = |topic: &Value| topic["messages_count"] == 0;
    let moves_keys = after != before
        && !(is_empty(&topic) && details(&cluster, topic_address).is_ok_and(|it| is_empty(&it)));
    if moves_keys {
        losses::explain_backlogs(&cluster, topic_address);
        change.push_str(", which maps keys to other partitions");
    }
    if !deleted.is_empty() {
        args.topic_address
            .resolve(&cluster, Intent::DeleteOrGrant)?;
        losses.explain_delays(&cluster, topic_address);
        let action = format!("{change}, and delete {deleted}");
        args.consent.require_for(&cluster, &path, &topic, &action)?;
        // A later step may fail after partitions have been deleted.
        words::complain(format_args!("this will {action}"));
    } else if moves_keys || step == Some(Step::Convert) {
        args.consent.require_for(&cluster, &path, &topic, &change)?;
    }
    let explain = |error| topic_address.explain(error, "manage");
    // This comes first, so that a refusal leaves the topic as it was.
    let begun = step.map(|it| it.begin(&cluster, topic_address, &topic));
    begun.transpose().map_err(explain)?;
    let resize = |method, target: &str, body| {
        let is_done = |now: &Value| now["partitions_count"] == after;
        change_once(
            &cluster,
            topic_address,
            &topic,
            (method, target, body),
            is_done,
        )
        .map_err(explain)
    };
    let partitions = format!("{path}/partitions");
    let count = after.abs_diff(before);
    // In this order no partition's share of the size is ever below both the old and the new one.
    if after < before {
        resize(
            "DELETE",
            &format!("{partitions}?partitions_count={count}"),
            Value::Null,
        )?;
    }
    if !patch.is_empty() {
        cluster
            .change(&topic, "PUT", &path, &Value::Object(patch))
            .map_err(explain)?;
    }
    if after > before {
        resize("POST", &partitions, json!({ "partitions_count": count }))?;
    }
    step.map_or(Ok(()), |it| it.wait(&cluster, topic_address, &topic))?;
    let altered = with_numbers(&cluster.read(&path)?);
    let state = wanted.map_or_else(String::new, |it| format!(" It is {it}, and stays so."));
    args.common.show(&altered, || match deleted.as_str() {
        "" => format!("Altered {topic_address}.{state}"),
        _ => format!("Altered {topic_address}.{state} This deletes {deleted}."),
    });
    Ok(())
}
