//! Records the conversion of a topic from `replicated` to `persisted`, which the partition planes
//! carry out.
//!
//! A client's update never stores a durability, since that would promise what the partitions do not
//! do yet. The primary replaces it:
//!
//! | The topic is | The update has `persisted` | The update has `replicated` |
//! |---|---|---|
//! | `replicated` | stores `conversion=running` | stores `accept_loss_on_crash=true` |
//! | converting or `persisted` | stores nothing | is refused |
//!
//! The host has the durability stored once every node has converted every partition.

use biplane_wire::request::UpdateTopic;
use biplane_wire::{
    ClientId, Codec as _, ErrorCode, Identifier, Name, Operation, Options, RequestNumber,
    TlvBuilder, TlvKind,
};

use super::{MetadataPlane, fixed_partitions, preconditions};
use crate::io::Output;
use crate::options::{
    ACCEPT_LOSS_ON_CRASH, CONVERSION, CONVERSION_FINISHED, CONVERSION_RUNNING, DURABILITY_KEY,
    Durability, OptionsMap, Setting,
};
use crate::state::MetadataState;
use crate::state::permissions::Action;

/// Returns the request and its durability, if it is an update of a topic that has one.
fn durability_update(operation: Operation, body: &[u8]) -> Option<(UpdateTopic<'_>, Durability)> {
    let update =
        (operation == Operation::UpdateTopic).then(|| UpdateTopic::decode(body).ok())??;
    match Setting::parse(DURABILITY_KEY, &update.options.get(DURABILITY_KEY)?)?? {
        Setting::Durability(durability) => Some((update, durability)),
        _ => None,
    }
}

/// Whether the request must wait for the ops that may change or replace its topic.
pub(super) fn sets_durability(operation: Operation, body: &[u8]) -> bool {
    durability_update(operation, body).is_some()
}

/// Applies the table to the body of a request. Returns `None` if it has no durability.
pub(super) fn rewrite(
    state: &MetadataState,
    user_id: u32,
    operation: Operation,
    body: &[u8],
) -> Result<Option<Vec<u8>>, ErrorCode> {
    let Some((update, wanted)) = durability_update(operation, body) else {
        return Ok(None);
    };
    let mut options = TlvBuilder::new();
    for (key, value) in update.options.iter().filter(|it| it.0 != DURABILITY_KEY) {
        options.option(key, value.kind, value.data);
    }
    // Apply rejects the op if the topic is missing, or the user lacks the permission.
    if let Ok((stream, topic)) = state.streams().topic(&update.stream, &update.topic)
        && state.is_allowed(user_id, Action::ManageTopic(stream.id, topic.id))
    {
        match (is_replicated(&topic.options), wanted) {
            (true, Durability::Persisted) => begin(&topic.options, &mut options),
            (true, Durability::Replicated) => {
                options.option(ACCEPT_LOSS_ON_CRASH, TlvKind::BOOL, &[1]);
            }
            (false, Durability::Persisted) => {}
            (false, Durability::Replicated) => return Err(ErrorCode::InvalidOptionValue),
        }
    }
    let options = Options::parse(options.bytes()).or(Err(ErrorCode::InvalidOptionValue))?;
    Ok(Some(UpdateTopic { options, ..update }.encode()))
}

/// Whether the topic is `replicated`, and its conversion has not begun.
fn is_replicated(stored: &OptionsMap) -> bool {
    let durability = crate::options::TopicSettings::read(stored).durability;
    durability == Durability::Replicated && !stored.has_conversion()
}

/// Adds the options that begin the conversion of a topic which has the `stored` ones.
fn begin(stored: &OptionsMap, options: &mut TlvBuilder) {
    options.option(CONVERSION, TlvKind::STRING, CONVERSION_RUNNING.as_bytes());
    if stored.entries().contains_key(ACCEPT_LOSS_ON_CRASH) {
        options.option(ACCEPT_LOSS_ON_CRASH, TlvKind::BOOL, &[0]);
    }
}

impl MetadataPlane {
    /// Whether a request would begin a conversion. A host must refuse it while a node may run a
    /// release without conversions, and must [finish](Self::finish_conversion) those that it
    /// allows.
    pub fn begins_conversion(&self, operation: Operation, body: &[u8]) -> bool {
        durability_update(operation, body).is_some_and(|(update, wanted)| {
            let found = self.state().streams().topic(&update.stream, &update.topic);
            wanted == Durability::Persisted && found.is_ok_and(|it| is_replicated(&it.1.options))
        })
    }

    /// Begins the conversion of a topic that [is `replicated` by
    /// default](OptionsMap::is_replicated_by_default). Returns whether it has proposed that. Only
    /// a primary does, and only while no op in flight may change a topic, so the host must retry.
    pub fn begin_conversion(&mut self, stream: u32, topic: u32, out: &mut Vec<Output>) -> bool {
        self.update_own(stream, topic, out, |stored, options| {
            if stored.is_replicated_by_default() {
                begin(stored, options);
            }
        })
    }

    /// Makes a converting topic `persisted`. Every node must have converted every partition that
    /// the topic has in the present state. The result is as for [`Self::begin_conversion`].
    pub fn finish_conversion(&mut self, stream: u32, topic: u32, out: &mut Vec<Output>) -> bool {
        self.update_own(stream, topic, out, |stored, options| {
            if stored.is_converting() {
                options.option(CONVERSION, TlvKind::STRING, CONVERSION_FINISHED.as_bytes());
                let persisted = Durability::Persisted.as_str().as_bytes();
                options.option(DURABILITY_KEY, TlvKind::STRING, persisted);
            }
        })
    }

    /// Proposes an update with the options that `build` derives from the stored ones, if any.
    fn update_own(
        &mut self,
        stream: u32,
        topic: u32,
        out: &mut Vec<Output>,
        build: impl FnOnce(&OptionsMap, &mut TlvBuilder),
    ) -> bool {
        if self.halted || self.conflict.is_some() {
            return false;
        }
        self.refresh_machine_status();
        let may_change_topic =
            |it| fixed_partitions::depends_on(it) || preconditions::changes_partitions(it);
        if !self.may_propose() || !self.prepares_at_once() || self.is_in_flight(may_change_topic) {
            return false;
        }
        let body = || {
            let found = self.state().streams().topic_by_id(stream, topic)?;
            let mut options = TlvBuilder::new();
            build(&found.options, &mut options);
            let update = UpdateTopic {
                stream: Identifier::Numeric(stream),
                topic: Identifier::Numeric(topic),
                name: Name::new(&found.name).ok()?,
                options: Options::parse(options.bytes()).ok()?,
            };
            (!update.options.is_empty()).then(|| update.encode())
        };
        // Client id 0 marks an op that the primary proposes itself.
        let (operation, client) = (Operation::UpdateTopic, ClientId(0));
        let is_proposed =
            body().is_some_and(|body| self.propose(operation, client, 0, RequestNumber(0), &body));
        self.settle(out);
        is_proposed
    }
}
