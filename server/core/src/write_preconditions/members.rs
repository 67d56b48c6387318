//! Finds the consumer group members that keep a topic or stream from being deleted over HTTP.
//!
//! Offsets begin at 0 again in a new topic with the same name, and a running member skips those
//! that it has seen.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_wire::Identifier;

/// The most members that are named.
const NAMED_MAX: usize = 20;

/// Names the members in the stream and perhaps topic of `path`. Returns `None` if there are none,
/// or if the deletion will be refused anyway: for a missing right, or for another `created_at`.
pub fn describe(
    metadata: &MetadataPlane,
    user: u32,
    path: &[Identifier<'_>],
    created_at: Option<u64>,
) -> Option<String> {
    let state = metadata.state();
    let stream = state.streams().stream(path.first()?)?;
    let (topics, action, created) = match path.get(1) {
        Some(name) => {
            let topic = stream.topic(name)?;
            let action = Action::ManageTopic(stream.id, topic.id);
            (vec![topic], action, topic.created_at)
        }
        None => {
            let topics = stream.topics().values().collect();
            (topics, Action::ManageStream(stream.id), stream.created_at)
        }
    };
    if !state.is_allowed(user, action) || created_at.is_some_and(|it| it != created) {
        return None;
    }
    let may_list_clients = state.is_allowed(user, Action::ReadServers);
    let groups = topics
        .into_iter()
        .flat_map(|topic| topic.groups().values().map(move |group| (topic, group)));
    let mut members = groups.flat_map(|(topic, group)| {
        group.members().iter().map(move |(number, member)| {
            let who = if may_list_clients {
                format!("client {:#034x}", member.client.0)
            } else {
                format!("member {number}")
            };
            format!("{who} in group {:?} of topic {:?}", group.name, topic.name)
        })
    });
    let named = Vec::from_iter(members.by_ref().take(NAMED_MAX)).join(", ");
    match members.count() {
        0 => Some(named).filter(|it| !it.is_empty()),
        more => Some(format!("{named} and {more} more")),
    }
}
