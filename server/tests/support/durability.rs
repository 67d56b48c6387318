//! Creates topics that have exactly the durability in their options.
//!
//! A `replicated` topic needs the opt-out. An older release refuses that option and does not need
//! it, so the request is then repeated without it.

use biplane_metadata_plane::options::ACCEPT_LOSS_ON_CRASH;
use biplane_wire::ErrorCode;
use iggy::prelude::{
    Durability, Identifier, IggyClient, IggyError, TopicClient, TopicCreateOptions, TopicDetails,
};
use serde_json::Value;

use super::web::WebAnswer;

const UNKNOWN_KEY: u32 = ErrorCode::UnsupportedOptionKey.as_u32();

/// Creates a topic with the official client.
pub(crate) async fn create_topic(
    client: &IggyClient,
    stream: &Identifier,
    name: &str,
    options: &TopicCreateOptions,
) -> Result<TopicDetails, IggyError> {
    if options.durability == Durability::Replicated {
        let mut options = options.clone();
        options
            .raw
            .insert(ACCEPT_LOSS_ON_CRASH.into(), "true".into());
        match client.create_topic(stream, name, &options).await {
            Err(error) if error.as_code() == UNKNOWN_KEY => {}
            created => return created,
        }
    }
    client.create_topic(stream, name, options).await
}

/// Creates a topic over HTTP. `post` sends one request with this body.
pub(crate) fn post_topic(topic: &Value, mut post: impl FnMut(&Value) -> WebAnswer) -> WebAnswer {
    if topic["options"]["durability"] == "replicated" {
        let mut topic = topic.clone();
        topic["options"][ACCEPT_LOSS_ON_CRASH] = true.into();
        let answer = post(&topic);
        if answer.status != 400 || answer.error_id() != Some(UNKNOWN_KEY.into()) {
            return answer;
        }
    }
    post(topic)
}
