//! Defines the serialized records of a metadata snapshot. The order of their fields must not
//! change, because Apache Iggy and other Biplane releases read these snapshots.
//!
//! Every record is a positional array. Fields are only ever appended; a field that older
//! writers lack has a default (protocol specification, chapter 04, section 4.1).
//!
//! In this file a "token" is an access token, and a "group" or "member" is that of a consumer
//! group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::fields::{BigEndianU128, Bytes, OptionsRecord, Skipped};

/// The outermost record.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Top {
    pub(super) version: u32,
    pub(super) created_at: u64,
    /// The last op that the snapshot covers.
    pub(super) sequence_number: u64,
    pub(super) users: Option<UsersRecord>,
    pub(super) streams: Option<StreamsRecord>,
    pub(super) client_table: Option<ClientTableRecord>,
    /// The Apache Iggy release whose format the writer used.
    #[serde(default)]
    pub(super) writer_release: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct UsersRecord {
    /// The users, each with its id.
    pub(super) items: Vec<(u64, UserRecord)>,
    /// The access tokens, by user id and then by name.
    pub(super) tokens: Vec<(u32, Vec<(String, TokenRecord)>)>,
    /// Apache Iggy's index of permissions, which a reader can rebuild from the users. Biplane
    /// writes it empty, and ignores it when reading.
    pub(super) permissioner: [Skipped; 6],
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct UserRecord {
    pub(super) id: u32,
    pub(super) username: String,
    pub(super) password_hash: String,
    pub(super) status: String,
    pub(super) created_at: u64,
    pub(super) permissions: Option<PermissionsRecord>,
    #[serde(default)]
    pub(super) options: OptionsRecord,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PermissionsRecord {
    /// The flags of the permissions that apply to the whole server.
    pub(super) global: [bool; 10],
    pub(super) streams: Option<BTreeMap<u32, StreamPermissionsRecord>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StreamPermissionsRecord {
    pub(super) manage_stream: bool,
    pub(super) read_stream: bool,
    pub(super) manage_topics: bool,
    pub(super) read_topics: bool,
    pub(super) poll_messages: bool,
    pub(super) send_messages: bool,
    /// The permission flags of single topics, by topic id.
    pub(super) topics: Option<BTreeMap<u32, [bool; 4]>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct TokenRecord {
    pub(super) user_id: u32,
    pub(super) name: String,
    pub(super) hash: String,
    pub(super) expiry: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StreamsRecord {
    pub(super) items: Vec<(u64, StreamRecord)>,
    /// The topology revision.
    pub(super) revision: u64,
}

/// The size in bytes, the message count and the segment count. They are only informational, and
/// Biplane writes zeros.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StatsRecord(pub(super) u64, pub(super) u64, pub(super) u64);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StreamRecord {
    pub(super) id: u32,
    pub(super) name: String,
    pub(super) created_at: u64,
    pub(super) stats: StatsRecord,
    pub(super) topics: Vec<(u64, TopicRecord)>,
    #[serde(default)]
    pub(super) options: OptionsRecord,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct TopicRecord {
    pub(super) id: u32,
    pub(super) name: String,
    pub(super) created_at: u64,
    pub(super) message_expiry: u64,
    pub(super) compression: String,
    pub(super) max_topic_size: u64,
    pub(super) stats: StatsRecord,
    pub(super) partitions: Vec<PartitionRecord>,
    pub(super) groups: Vec<(u64, GroupRecord)>,
    #[serde(default)]
    pub(super) next_group_id: u64,
    #[serde(default)]
    pub(super) options: OptionsRecord,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PartitionRecord {
    pub(super) id: u32,
    /// A serial number that the primary allocated at the creation; routing does not use it.
    pub(super) consensus_group_id: u64,
    pub(super) created_at: u64,
    pub(super) created_revision: u64,
    /// A client has asked to delete the sealed segments that end at or before this offset; 0 means
    /// none.
    pub(super) deleted_up_to_offset: u64,
    pub(super) purge_generation: u64,
    /// The first view of the partition's consensus group.
    #[serde(default)]
    pub(super) created_view: u32,
}

/// A consumer group. `generation` rises with every change of its assignment.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GroupRecord {
    pub(super) id: u64,
    pub(super) generation: u64,
    pub(super) name: String,
    pub(super) members: Vec<(u64, MemberRecord)>,
}

/// A member of a consumer group. `id` is its number within the group.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct MemberRecord {
    pub(super) id: u32,
    pub(super) client: BigEndianU128,
    pub(super) partitions: Vec<u32>,
    /// The member's partitions that are moving to other members.
    pub(super) pending: Vec<RevocationRecord>,
}

/// A pending revocation: the partition, the `id` of the member that will get it, and the timestamp
/// of the join that caused the move.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct RevocationRecord(pub(super) u32, pub(super) u32, pub(super) u64);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ClientTableRecord {
    /// The sessions, each with its index in the table.
    pub(super) slots: Vec<(u32, SessionRecord)>,
    #[serde(default)]
    pub(super) fences: Vec<SessionRecord>,
}

/// A session or a fence, with its newest reply; a fence may have none.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SessionRecord {
    pub(super) client: BigEndianU128,
    pub(super) epoch: u64,
    pub(super) user_id: u32,
    pub(super) watermark: u64,
    /// The checksum of the request whose number is the watermark.
    pub(super) watermark_checksum: BigEndianU128,
    pub(super) reply: Bytes,
}
