//! The warning about topics that do not go with `cluster.front`.

use biplane_metadata_plane::MetadataPlane;

use crate::config::Front;
use crate::core::monitor::Notice;

/// Behind the front address clients reach only the leader, so spread topics gather there.
pub(in crate::core::agreement) fn warning(
    metadata: &MetadataPlane,
    front: Option<&Front>,
) -> Option<Notice> {
    front?;
    let streams = metadata.state().streams().by_id().values();
    let mut topics =
        streams.flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)));
    let (stream, topic) = topics.find(|(_, topic)| topic.options.spreads_primaries())?;
    Some(Notice::new(
        "spread_behind_front",
        format!(
            "topic {:?} of stream {:?} has primaries=spread, which has no effect",
            topic.name, stream.name
        ),
        "remove cluster.front, or create the topic without that option",
    ))
}
