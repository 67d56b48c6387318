//! Stores the offsets of a seek, so that retention does not immediately delete the messages that
//! the group is to read.

use biplane_wire::ErrorCode;
use serde_json::{Value, json};

use super::retention::RetentionCheck;
use super::{Group, Move};
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::words;

const CANNOT_RETAIN: &str = "below feature level 2 (see `biplane status`) a cluster keeps no \
                           messages from retention for a group at offset 0";

/// Moves the group in each partition. `explain` puts a refusal into words.
pub(super) fn moves(
    cluster: &Cluster,
    group: &Group,
    moves: &[Move],
    explain: impl Fn(Error) -> Error,
) -> Outcome<()> {
    let target = format!("{}/offsets", group.path());
    // Moves to the start come first, so that a cluster with Apache Iggy refuses before anything has
    // moved.
    let mut moves = Vec::from_iter(moves);
    moves.sort_by_key(|step| step.to > 0);
    let next_offset = |step: &&Move| match step.to {
        0 => json!("start"),
        offset => json!(offset),
    };
    let mut offsets: Vec<Value> = moves.iter().map(next_offset).collect();
    for (done, step) in moves.iter().enumerate() {
        let write = |offset: &Value| {
            let body = json!({ "partition_id": step.partition, "next_offset": offset });
            cluster.change(&group.topic_record, "PUT", &target, &body)
        };
        let written = write(&offsets[done]).or_else(|error| {
            if error.code() != Some(ErrorCode::FeatureUnavailable) || offsets[done].is_u64() {
                return Err(error);
            }
            offsets.truncate(done);
            offsets.extend(for_older_cluster(cluster, group, &moves[done..])?);
            write(&offsets[done])
        });
        written.map_err(&explain).map_err(|error| match done {
            0 => error,
            _ => format!("{error}. Only {done} of the partitions were moved").into(),
        })?;
    }
    if group.has_external_offsets() {
        words::complain("the group's external offsets stay; move them where the group is managed");
    }
    Ok(())
}

/// The offsets for a cluster in which a move to 0 deletes the group's offset, so that the group no
/// longer blocks retention.
fn for_older_cluster(cluster: &Cluster, group: &Group, moves: &[&Move]) -> Outcome<Vec<Value>> {
    let retention = RetentionCheck::read(cluster, group)?;
    let mut offsets = Vec::new();
    for step in moves {
        offsets.push(match step.to {
            0 if is_first_message_gone(cluster, group, step)? => 1,
            0 if retention.would_delete(step)? => {
                return Err(format!(
                    "partition {} was not moved, because messages would be deleted at once: \
                     {CANNOT_RETAIN}. Finish the upgrade, lift the topic's limits with `biplane \
                     topic alter`, or skip one message with --to 1",
                    step.partition
                )
                .into());
            }
            offset => offset,
        });
    }
    if offsets.contains(&0) {
        words::complain(CANNOT_RETAIN);
    }
    Ok(offsets.into_iter().map(Value::from).collect())
}

/// Whether offset 0 has no message any more. A group at offset 1 then skips nothing, and still
/// blocks retention for all remaining messages.
fn is_first_message_gone(cluster: &Cluster, group: &Group, step: &Move) -> Outcome<bool> {
    let query = format!(
        "partition_id={}&kind=offset&value=0&count=1",
        step.partition
    );
    let polled = cluster.read(&format!("{}/messages?{query}", group.topic_path))?;
    Ok(step.end_offset > 0 && polled["messages"][0]["header"]["offset"] != 0)
}
