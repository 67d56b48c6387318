//! Warns about consumers whose stored offsets block retention. An offset *pins* the segments that
//! its consumer has not read, which means that retention does not delete them. So an abandoned
//! consumer can fill the disk. Each warning names the consumer, and the command that removes its
//! offset.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use biplane_metadata_plane::state::streams::Topic;
use biplane_partition_plane::{ConsumerKey, Hold, PartitionPlane};
use biplane_vsr::constants::ticks_from_secs;

use super::OperatorWarning;
use super::planes::Planes;
use crate::config::ConfigSize;

/// The most consumers that get a warning. Those that pin the most bytes come first.
const CONSUMERS_NAMED_MAX: usize = 10;
/// The least interval between two checks.
const CHECK_TICKS: u64 = ticks_from_secs(1);
/// A check visits every partition's group, so the interval grows by one tick for each this many
/// groups.
const GROUPS_PER_TICK: u64 = 20;

/// What the operator can do about the consumer that a warning names.
const ADVICE: &str = "let it read on, or run that command if it is no longer needed";

/// Names a consumer or a consumer group of `topic`, for a sentence.
pub(super) fn consumer_name(topic: Option<&Topic>, key: ConsumerKey) -> String {
    match key {
        ConsumerKey::Consumer(id) => format!("consumer {id}"),
        ConsumerKey::Group(id) => match topic.and_then(|topic| topic.groups().get(&id.into())) {
            Some(group) => format!("consumer group {:?}", group.name),
            None => format!("deleted consumer group {id}"),
        },
    }
}

impl Planes<'_> {
    /// Returns the stored offsets that pin segments, in all partitions.
    pub(super) fn retention_pins(self) -> impl Iterator<Item = Hold> {
        PartitionPlane::holds_of(&Vec::from_iter(self.partitions.planes())).into_iter()
    }

    pub(super) fn retention_check_interval(self) -> u64 {
        CHECK_TICKS + self.partitions.groups().count() as u64 / GROUPS_PER_TICK
    }

    /// Returns a warning for each of the consumers that pin the most bytes of a topic.
    pub(super) fn retention_warnings(self) -> Vec<OperatorWarning> {
        let mut bytes: BTreeMap<_, u64> = BTreeMap::new();
        for pin in self.retention_pins() {
            if let Some(at) = pin.group.unpack() {
                *bytes.entry((at.stream, at.topic, pin.key)).or_default() += pin.bytes;
            }
        }
        let mut consumers: Vec<_> = bytes.into_iter().collect();
        consumers.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let warning = |((stream, topic, key), bytes)| {
            let stream = self.metadata.state().streams().by_id().get(&stream)?;
            let topic = stream.topics().get(&topic)?;
            let who = consumer_name(Some(topic), key);
            let (flag, id, deleted) = match key {
                ConsumerKey::Consumer(id) => ("consumer", id, "that offset"),
                ConsumerKey::Group(id) => ("group", id, "the group"),
            };
            let size = ConfigSize(bytes).rounded();
            // Operators paste the command into a shell, so it contains ids, and no names that users
            // chose.
            let message = format!(
                "the stored offset of {who} keeps {size} of {:?}/{:?} from being deleted; \
                 `biplane release {} {} --{flag} {id} --by-id` deletes {deleted}, and frees them",
                stream.name, topic.name, stream.id, topic.id
            );
            Some(OperatorWarning::new("retention_blocked", message, ADVICE))
        };
        let warnings = consumers.into_iter().filter_map(warning);
        warnings.take(CONSUMERS_NAMED_MAX).collect()
    }
}
