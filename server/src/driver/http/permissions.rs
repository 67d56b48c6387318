//! Permissions as JSON, both ways: ids of streams and topics are the keys of objects (chapter 08
//! section 5.1).

use std::collections::BTreeMap;

use biplane_wire::{GlobalPermissions, Permissions, StreamFlags, StreamPermissions, TopicFlags};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(remote = "GlobalPermissions")]
struct GlobalJson {
    manage_servers: bool,
    read_servers: bool,
    manage_users: bool,
    read_users: bool,
    manage_streams: bool,
    read_streams: bool,
    manage_topics: bool,
    read_topics: bool,
    poll_messages: bool,
    send_messages: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TopicFlags")]
struct TopicFlagsJson {
    manage_topic: bool,
    read_topic: bool,
    poll_messages: bool,
    send_messages: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct Topic(#[serde(with = "TopicFlagsJson")] TopicFlags);

/// Permissions, both ways.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PermissionsJson {
    #[serde(with = "GlobalJson")]
    global: GlobalPermissions,
    #[serde(default)]
    streams: Option<BTreeMap<u32, StreamPermissionsJson>>,
}

/// Its flags are not a struct of their own: a flattened one could not hold a map by number.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct StreamPermissionsJson {
    manage_stream: bool,
    read_stream: bool,
    manage_topics: bool,
    read_topics: bool,
    poll_messages: bool,
    send_messages: bool,
    #[serde(default)]
    topics: Option<BTreeMap<u32, Topic>>,
}

impl From<&Permissions> for PermissionsJson {
    fn from(all: &Permissions) -> Self {
        let streams = all.streams.iter().map(|(id, stream)| {
            let topics = stream.topics.iter();
            let topics: BTreeMap<_, _> = topics.map(|(id, topic)| (*id, Topic(*topic))).collect();
            let flags = stream.flags;
            let stream = StreamPermissionsJson {
                manage_stream: flags.manage_stream,
                read_stream: flags.read_stream,
                manage_topics: flags.manage_topics,
                read_topics: flags.read_topics,
                poll_messages: flags.poll_messages,
                send_messages: flags.send_messages,
                topics: (!topics.is_empty()).then_some(topics),
            };
            (*id, stream)
        });
        let streams: BTreeMap<_, _> = streams.collect();
        Self {
            global: all.global,
            streams: (!streams.is_empty()).then_some(streams),
        }
    }
}

impl From<PermissionsJson> for Permissions {
    fn from(json: PermissionsJson) -> Self {
        let streams = json.streams.unwrap_or_default().into_iter();
        let streams = streams.map(|(id, stream)| {
            let topics = stream.topics.unwrap_or_default().into_iter();
            let topics = topics.map(|(id, topic)| (id, topic.0)).collect();
            let flags = StreamFlags {
                manage_stream: stream.manage_stream,
                read_stream: stream.read_stream,
                manage_topics: stream.manage_topics,
                read_topics: stream.read_topics,
                poll_messages: stream.poll_messages,
                send_messages: stream.send_messages,
            };
            let stream = StreamPermissions { flags, topics };
            (id, stream)
        });
        Self {
            global: json.global,
            streams: streams.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_come_back_as_they_went() {
        let json = r#"{"global":{"manage_servers":true,"read_servers":false,"manage_users":false,
            "read_users":true,"manage_streams":false,"read_streams":false,"manage_topics":false,
            "read_topics":false,"poll_messages":true,"send_messages":false},"streams":{"3":{
            "manage_stream":false,"read_stream":true,"manage_topics":false,"read_topics":false,
            "poll_messages":false,"send_messages":true,"topics":{"7":{"manage_topic":true,
            "read_topic":false,"poll_messages":false,"send_messages":false}}}}}"#;
        let read: PermissionsJson = serde_json::from_str(json).unwrap();
        let all = Permissions::from(read);
        assert!(all.streams[&3].topics[&7].manage_topic && all.streams[&3].flags.read_stream);
        let again = serde_json::to_string(&PermissionsJson::from(&all)).unwrap();
        let compact: String = json.chars().filter(|c| !c.is_whitespace()).collect();
        assert_eq!(again, compact);
    }
}
