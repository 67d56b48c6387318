//! The keys that were moved or removed (chapter 09 section 1.1).

/// Each key, and what a file should say instead.
pub(in crate::config) const REMOVED: [(&str, &str); 13] = [
    (
        "system",
        "the keys of [system] are at the root of the file now: path, [runtime], [logging], \
         [sharding] and so on",
    ),
    (
        "partition.enforce_fsync",
        "is the topic option durability = replicated or persisted now",
    ),
    (
        "partition.consumer_offset_enforce_fsync",
        "is the topic option consumer_offset_durability now",
    ),
    (
        "partition.messages_required_to_save",
        "is the topic option messages_required_to_save now",
    ),
    (
        "partition.size_of_messages_required_to_save",
        "is the topic option size_of_messages_required_to_save now",
    ),
    (
        "partition.path",
        "the folders of partitions have fixed names; delete it",
    ),
    (
        "topic",
        "topic keys are topic options now: max_topic_size, message_expiry; delete the table",
    ),
    (
        "stream",
        "the folders of streams have fixed names; delete the table",
    ),
    ("extra", "was removed; delete it"),
    (
        "message_saver",
        "was removed; topics have messages_required_to_save; delete the table",
    ),
    ("segment.size", "is the topic option segment_size now"),
    (
        "segment.preallocate",
        "is the topic option preallocate_segments now",
    ),
    ("tcp.socket", "was removed; delete the table"),
];
