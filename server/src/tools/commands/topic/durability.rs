//! Creates a topic with the durability that the user means, also on Apache Iggy.
//!
//! Biplane makes a topic `persisted` unless the request has `accept_loss_on_crash`.
//! Apache Iggy refuses that option, and makes a topic `replicated` by default.

use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, Durability};
use biplane_wire::ErrorCode;
use serde_json::{Map, Value};

use crate::core::options::DURABILITY;
use crate::tools::connect::{Cluster, Outcome};

pub(super) const REPLICATED: &str = Durability::Replicated.as_str();
pub(super) const PERSISTED: &str = Durability::Persisted.as_str();

type Options = Map<String, Value>;

fn asks_for_replicated(options: &Options) -> bool {
    match options.get(DURABILITY).and_then(Value::as_str) {
        Some(durability) => durability.eq_ignore_ascii_case(REPLICATED),
        None => options
            .get(ACCEPT_LOSS_ON_CRASH)
            .is_some_and(|accepts| accepts == "true"),
    }
}

/// Whether the topic with this record of the HTTP API is `persisted`.
pub(super) fn is_persisted(topic: &Value) -> bool {
    topic["options"][DURABILITY]["value"] == PERSISTED
}

/// Calls `create` with the user's `options` in the form that the server needs. `create` returns the
/// new topic's record.
pub(super) fn create_with(
    cluster: &Cluster,
    mut options: Options,
    create: impl Fn(&Options) -> Outcome<Value>,
) -> Outcome<Value> {
    let wants_replicated = asks_for_replicated(&options);
    if wants_replicated {
        options.insert(ACCEPT_LOSS_ON_CRASH.into(), true.into());
    } else if !cluster.list().replicated_by_default {
        // The primary may run Apache Iggy, unlike the node that has answered.
        options.entry(DURABILITY).or_insert(PERSISTED.into());
    }
    let topic = match create(&options) {
        Err(error)
            if error.code() == Some(ErrorCode::UnsupportedOptionKey)
                && options.remove(ACCEPT_LOSS_ON_CRASH).is_some() =>
        {
            create(&options)
        }
        created => created,
    }?;
    if wants_replicated && is_persisted(&topic) {
        // The second request has reached another primary, which knows the option.
        return Err(
            "the topic was created as persisted, not replicated, because the primary changed \
             during an upgrade; delete it and create it again"
                .into(),
        );
    }
    Ok(topic)
}

/// The option that `wanted` sets to `persisted`, if `topic` acknowledges those writes from memory.
pub(super) fn weaker_option(wanted: &Options, topic: &Value) -> Option<&'static str> {
    let is_wanted = |key: &str| {
        let value = wanted.get(key).and_then(Value::as_str);
        value.is_some_and(|it| it.eq_ignore_ascii_case(PERSISTED))
    };
    // A `persisted` topic syncs its offsets too.
    let is_met = |key: &str| is_persisted(topic) || topic["options"][key]["value"] == PERSISTED;
    [DURABILITY, "consumer_offset_durability"]
        .into_iter()
        .find(|key| is_wanted(key) && !is_met(key))
}
