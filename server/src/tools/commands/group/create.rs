//! `biplane group create`: a group that can be moved before its first member reads.

use biplane_wire::ErrorCode;
use clap::Args;
use serde_json::json;

use crate::tools::commands::topic_address::{TopicArgs, segment};
use crate::tools::commands::{Common, checkpoint_group};
use crate::tools::connect::{Error, Outcome};
use crate::tools::names::Intent;

#[derive(Args)]
pub(in crate::tools) struct CreateArgs {
    #[command(flatten)]
    topic_address: TopicArgs,
    /// The name of the consumer group
    #[arg(value_parser = checkpoint_group::new_group_name)]
    group: String,
    /// Succeed if the group exists already, and leave it as it is
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &CreateArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let address = args.topic_address.resolve(&cluster, Intent::Use)?;
    let (name, groups) = (&args.group, format!("{}/consumer-groups", address.path()));
    let exists = || match cluster.read(&format!("{groups}/{}", segment(name))) {
        Err(error) if error.has_status(404) => Ok(false),
        found => found.map(|_| true),
    };
    let explain = |error| address.explain(error, "read");
    let attempt = || match cluster.ask("POST", &groups, &json!({ "name": name })) {
        Err(error) if error.code() == Some(ErrorCode::ConsumerGroupNameAlreadyExists) => Ok(false),
        created => created.map(|_| true),
    };
    // After a lost answer, the group counts as created, because it was missing before.
    let check = |_: &Error| Ok(exists()?.then_some(true));
    let is_new = !exists().map_err(explain)?
        && cluster.settle(attempt, |_| false, check).map_err(explain)?;
    let group = format!("group {name:?} of {address}");
    if !is_new && !args.if_not_exists {
        return Err(format!("{group} exists already; --if-not-exists allows that").into());
    }
    let json = json!({ "group": name, "created": is_new });
    args.common.show(&json, || {
        if is_new {
            format!("Created {group}.")
        } else {
            format!("The {group} exists.")
        }
    });
    Ok(())
}
