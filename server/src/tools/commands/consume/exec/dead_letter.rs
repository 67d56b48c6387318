//! Copies a message for which the command of `--exec` always fails into another topic.

use biplane_wire::{BatchBuilder, Operation, Partitioning, SendMessages, SendMetadata};

use super::Message;
use super::child::Ending;
use crate::driver::messages::headers;
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::{Cluster, Error, Outcome, Session};

/// Checks the target before any command runs, and not only at the first failure.
pub(super) fn check(
    cluster: &Cluster,
    source: &TopicAddress,
    target: &TopicAddress,
) -> Outcome<()> {
    if source.path() == target.path() {
        return Err("--dead-letter must be another topic, or a message would fail for ever".into());
    }
    let mut session = Session::new(cluster, target.identifiers())?;
    let partitions = session.with_retries(Session::partitions);
    partitions
        .map(drop)
        .map_err(|error| target.explain(error, "send to"))
}

/// Sends the message with further headers for its origin, and returns once that is confirmed.
pub(super) fn send(
    cluster: &Cluster,
    source: &TopicAddress,
    target: &TopicAddress,
    message: &Message,
    ending: Ending,
) -> Outcome<()> {
    let exit_code = match ending {
        Ending::Code(code) => code.to_string(),
        Ending::TimedOut => "timeout".to_owned(),
    };
    let mut readable = message.headers.clone();
    // Headers that the producer has encrypted are no object, and stay as they are.
    if let Some(pairs) = readable.as_object_mut() {
        let origin = [
            ("biplane-origin-stream", source.stream.word()),
            ("biplane-origin-topic", source.topic.word()),
            ("biplane-origin-partition", message.partition.to_string()),
            ("biplane-origin-offset", message.offset.to_string()),
            ("biplane-exit-code", exit_code),
        ];
        pairs.extend(origin.map(|(name, value)| (name.to_owned(), value.into())));
    }
    let block = headers::from_json(&readable, message.headers_base64.as_deref());
    let block = block.map_err(Error::Protocol)?;
    let too_large = |_| Error::from("the message is too large for a dead letter");
    let id = message.id.parse().unwrap_or_default();
    let mut batch = BatchBuilder::new();
    batch
        .push(id, message.origin_timestamp, &message.payload()?, &block)
        .map_err(too_large)?;
    let batch = batch.finish().map_err(too_large)?;
    let (stream, topic) = target.identifiers();
    let sent = Session::new(cluster, (stream, topic))?.with_retries(|session| {
        // The dead letters of one partition stay in order.
        let partition = message.partition % session.partitions()?.max(1);
        let partitioning = Partitioning::PartitionId(partition);
        let metadata = SendMetadata {
            stream,
            topic,
            partitioning,
            messages_count: 1,
        };
        let body = SendMessages::encode(&metadata, &batch);
        let (primary, context) = session.route(partition)?;
        session.at(primary, |link| {
            link.replicate(Operation::SendMessages, context, &[], &body)
        })
    });
    sent.map(drop)
        .map_err(|error| target.explain(error, "send to"))
}
