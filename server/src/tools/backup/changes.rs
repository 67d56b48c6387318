//! What clients have changed between two runs. A cluster can be resized by backup and restore only
//! if they have changed nothing.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::streams::{Stream, Topic};
use biplane_metadata_plane::state::users::{User, Users};
use serde::Serialize;

use crate::tools::archive::Part;

/// The metadata and the partitions of one run.
pub(super) type Content<'a> = (&'a MetadataState, &'a BTreeMap<u64, Part>);

/// A kind of thing that differs between two runs.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Messages,
    ConsumerOffsets,
    Streams,
    Users,
}

impl Change {
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::ConsumerOffsets => "consumer offsets",
            Self::Streams => "streams, topics or consumer groups",
            Self::Users => "users or access tokens",
        }
    }
}

/// Returns the kinds of changes between two runs. Removals by retention do not count, because they
/// happen without clients.
pub(super) fn between(
    then: Content<'_>,
    now: Content<'_>,
    is_first_root_hash: impl Fn(&str) -> bool,
) -> Vec<Change> {
    let (old_state, old_parts) = then;
    let (new_state, new_parts) = now;
    let (old_streams, new_streams) = (old_state.streams(), new_state.streams());
    let kinds = [
        (Change::Messages, ends(old_parts).eq(ends(new_parts))),
        (
            Change::ConsumerOffsets,
            consumer_offsets(old_parts).eq(consumer_offsets(new_parts)),
        ),
        (
            Change::Streams,
            agree(old_streams.by_id(), new_streams.by_id(), is_same_stream),
        ),
        (
            Change::Users,
            are_same_users(old_state.users(), new_state.users(), is_first_root_hash),
        ),
    ];
    let changed = kinds.into_iter().filter(|(_, is_same)| !is_same);
    changed.map(|(kind, _)| kind).collect()
}

fn agree<K: Ord, V>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    is_same: impl Fn(&V, &V) -> bool,
) -> bool {
    let mut pairs = old.values().zip(new.values());
    old.keys().eq(new.keys()) && pairs.all(|(old, new)| is_same(old, new))
}

fn ends(parts: &BTreeMap<u64, Part>) -> impl Iterator<Item = (u64, u64)> {
    let all = parts.iter().map(|(group, part)| (*group, part.end));
    all.filter(|(_, end)| *end > 0)
}

fn consumer_offsets(parts: &BTreeMap<u64, Part>) -> impl Iterator<Item = impl PartialEq> {
    let stored = parts
        .iter()
        .map(|(group, part)| (*group, part.offsets.by_key()));
    stored.filter(|(_, offsets)| !offsets.is_empty())
}

/// Until a client changes root's password, every node has a hash of it with a salt of its own.
fn are_same_users(old: &Users, new: &Users, is_first_root_hash: impl Fn(&str) -> bool) -> bool {
    let without_hash = |user: &User| User {
        password_hash: String::new(),
        ..user.clone()
    };
    agree(old.by_id(), new.by_id(), |then, now| {
        without_hash(then) == without_hash(now)
            && (then.password_hash == now.password_hash || is_first_root_hash(&now.password_hash))
            && old.tokens_of(then.id).eq(new.tokens_of(now.id))
    })
}

fn is_same_stream(old: &Stream, new: &Stream) -> bool {
    (&old.name, old.created_at, &old.options) == (&new.name, new.created_at, &new.options)
        && agree(old.topics(), new.topics(), |old, new| {
            before_retention(old) == before_retention(new)
        })
}

fn before_retention(topic: &Topic) -> Topic {
    let mut topic = topic.clone();
    for partition in &mut topic.partitions {
        partition.deleted_up_to_offset = 0;
    }
    topic
}
