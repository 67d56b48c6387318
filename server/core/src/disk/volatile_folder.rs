//! Warns about a `persisted` topic in a data folder that exists only in memory. Syncs succeed
//! there, so nothing else would show that a reboot takes all messages.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::options::Durability;

use crate::Policy;
use crate::monitor::OperatorWarning;

pub(crate) fn warning(metadata: &MetadataPlane, policy: &Policy) -> Option<OperatorWarning> {
    if !policy.is_folder_in_memory {
        return None;
    }
    let streams = metadata.state().streams().by_id().values();
    let mut topics =
        streams.flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)));
    let (stream, topic) = topics.find(|(_, topic)| {
        let settings = topic.settings();
        [settings.durability, settings.consumer_offset_durability].contains(&Durability::Persisted)
    })?;
    let message = format!(
        "topic {:?} of stream {:?} is persisted, but the data folder is on a tmpfs or ramfs, which \
         a reboot empties",
        topic.name, stream.name
    );
    let advice = "stop the node, and move its data folder to a disk";
    Some(OperatorWarning::new("folder_in_memory", message, advice))
}
