//! Lists topics with their sizes and traffic, and consumers with their lag, one page at a time, so
//! that operators can see what uses the disk and who is behind.
//!
//! Building a page blocks the node's event loop. So it visits each partition and each stored offset
//! once, and not each pair of a partition and a consumer.
//!
//! "Group" means a consumer group here, except in a `GroupId`, which names a partition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_metadata_plane::state::streams::{Stream, Topic};
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, PartitionStats};
use biplane_vsr::Unready;
use biplane_wire::{ErrorCode, GroupId, Identifier};
use serde::Serialize;

use super::planes::Planes;
use super::traffic::{TopicTraffic, Traffic};
use crate::copy_records;

/// The most topics or consumers on one page.
pub const ROWS_MAX: usize = 2_000;
/// A page ends with the consumer that brings it to this many partitions.
const PARTITION_ROWS_MAX: usize = 50_000;

/// The filter, the order and the page of a request for topics or consumers.
#[derive(Debug, Clone, Default)]
pub struct UsageQuery {
    /// Selects only this stream, by id or name.
    pub stream: Option<String>,
    /// Selects only this topic, by id or name.
    pub topic: Option<String>,
    /// A substring that `stream/topic`, or `stream/topic/consumer`, must contain.
    pub name: String,
    /// Whether to sort the largest topics or the greatest lag first. Otherwise the order is by id,
    /// which is stable across pages.
    pub top: bool,
    /// The index of the first row of the page.
    pub from: usize,
    /// The most rows on the page.
    pub count: usize,
    /// The number of partitions to list for each consumer, the greatest lag first.
    pub partitions: usize,
}

/// One page of topics or consumers.
#[derive(Debug, Serialize)]
pub struct UsagePage<T> {
    /// The number of matching rows on all pages.
    pub matched: usize,
    /// The number of partitions that this node is opening or refilling. The figures leave them out.
    pub partitions_unknown: usize,
    /// Whether the figures may be outdated, because this node is cut off or is catching up in one
    /// of the partitions.
    pub stale: bool,
    pub rows: Vec<T>,
}

#[derive(Debug, Default, Clone, Serialize)]
pub struct TopicName {
    pub stream: String,
    pub topic: String,
    pub stream_id: u32,
    pub topic_id: u32,
}

#[derive(Debug, Default, Serialize)]
pub struct TopicRow {
    #[serde(flatten)]
    pub of: TopicName,
    pub partitions: usize,
    pub messages: u64,
    pub bytes: u64,
    #[serde(flatten)]
    pub traffic: TopicTraffic,
}

/// A consumer or consumer group of one topic.
#[derive(Debug, Default, Serialize)]
pub struct ConsumerRow {
    #[serde(flatten)]
    pub of: TopicName,
    /// `group` or `consumer`.
    pub kind: &'static str,
    pub id: u32,
    /// A group's name, or a consumer's id. Only a consumer's id is stored, and it may be the hash
    /// of a name.
    pub consumer: String,
    /// The number of consumers in a group, or `None` for a single consumer.
    pub members: Option<usize>,
    /// The number of retained messages after the stored offsets.
    pub lag: u64,
    /// How long a group has had unread messages in a partition without advancing its offset there.
    pub stalled_seconds: Option<u64>,
    #[serde(skip)]
    pub group: Option<GroupKey>,
    /// The bytes that retention would delete if the offsets did not pin them.
    pub held_bytes: u64,
    /// Whether a partition of the topic is stale or unknown here, so that the lag may be wrong.
    #[serde(skip)]
    pub is_doubtful: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<PartitionLag>,
}

/// The offsets and the lag of a consumer or consumer group in one partition.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct PartitionLag {
    pub partition: u32,
    pub stored_offset: Option<u64>,
    /// Whether a group was moved to the start. It then has no offset, but retention waits for it.
    pub at_start: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_offset: Option<u64>,
    pub current_offset: u64,
    pub lag: u64,
    /// The number of offsets after the stored one that were deleted before they were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passed_over: Option<NonZeroU64>,
    pub held_bytes: u64,
}

/// Identifies a consumer group by its topic's creation time and its own id. This pair is never
/// reused.
pub(crate) type GroupKey = (u64, u32);

/// How far a consumer group has read in a part of its topic. It changes when the group advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConsumerPosition {
    /// One partition in which the group has stored an offset.
    Stored {
        partition: u32,
        offset: Option<u64>,
        external_offset: Option<u64>,
    },
    /// All partitions in which the group has no offset. `offsets` counts the others, so the
    /// position changes when the group stores its first offset in a further partition.
    Untouched { offsets: usize },
}

/// A topic with its stream.
type TopicRef<'a> = (&'a Stream, &'a Topic);

/// A consumer or consumer group with its lag. It becomes a full row only if it is on the page.
struct Reader<'a> {
    topic_ref: TopicRef<'a>,
    key: ConsumerKey,
    lag: u64,
    /// Whether the lag may be wrong, because this node lacks a partition of the topic or is behind
    /// in one.
    is_uncertain: bool,
    /// The partitions in which it has an offset or pins segments, ascending by id.
    stored: Vec<PartitionLag>,
    /// The lag that a group without offsets has in each partition of the topic, the greatest first.
    unread: Rc<[PartitionLag]>,
}

impl TopicName {
    fn of((stream, topic): TopicRef<'_>) -> Self {
        Self {
            stream: stream.name.clone(),
            topic: topic.name.clone(),
            stream_id: stream.id,
            topic_id: topic.id,
        }
    }
}

/// The topics, by stream id and topic id, with a partition in which this node may lag behind its
/// peers.
struct LaggingTopics(BTreeSet<(u32, u32)>);

impl LaggingTopics {
    fn of(planes: Planes<'_>) -> Self {
        // A full disk or damaged files do not make the figures outdated.
        let unready = planes.partitions.unready().filter(|(group, why)| {
            let is_about_files = matches!(
                why,
                Unready::DiskFull | Unready::Damaged | Unready::DamageUnrepaired
            );
            !is_about_files && planes.partitions.of(*group).has_data(*group)
        });
        let keys = unready.filter_map(|(group, _)| group.unpack());
        Self(keys.map(|key| (key.stream, key.topic)).collect())
    }

    fn has(&self, (stream, topic): TopicRef<'_>) -> bool {
        self.0.contains(&(stream.id, topic.id))
    }
}

impl UsageQuery {
    /// Whether the query names a single topic, and this user may read that topic.
    pub fn is_readable_by(&self, metadata: &MetadataPlane, user_id: u32) -> bool {
        fn identifier(text: Option<&str>) -> Option<Identifier<'_>> {
            let number = text?.parse().ok().map(Identifier::Numeric);
            number.or(Identifier::named(text?).ok())
        }
        let state = metadata.state();
        let names = identifier(self.stream.as_deref()).zip(identifier(self.topic.as_deref()));
        let found = names.and_then(|(stream, topic)| state.streams().topic(&stream, &topic).ok());
        found.is_some_and(|(stream, topic)| {
            let action = Action::ReadTopic(stream.id, topic.id);
            state.authorize(user_id, action).is_ok()
        })
    }

    /// Whether a topic or consumer passes the filter on names.
    fn matches_name(
        &self,
        (stream, topic): TopicRef<'_>,
        consumer: impl FnOnce() -> String,
    ) -> bool {
        self.name.is_empty() || {
            let name = format!("{}/{}/{}", stream.name, topic.name, consumer());
            name.to_lowercase().contains(&self.name.to_lowercase())
        }
    }

    fn page_of<T>(&self, all: Vec<T>) -> impl Iterator<Item = T> {
        let count = self.count.min(ROWS_MAX);
        all.into_iter().skip(self.from).take(count)
    }
}

/// Counts the offsets from `first` to `last` that lie in no gap.
fn messages_between(first: u64, last: u64, gaps: &[Range<u64>]) -> u64 {
    let unread = first..last.saturating_add(1);
    let within = |offsets: &Range<u64>| {
        let start = offsets.start.max(unread.start);
        offsets.end.min(unread.end).saturating_sub(start)
    };
    within(&unread) - gaps.iter().map(within).sum::<u64>()
}

/// Whether a filter selects this id or name. As in the paths of the HTTP API, a number is an id.
fn matches_id_or_name(wanted: Option<&String>, id: u32, name: &str) -> bool {
    wanted.is_none_or(|it| it.parse().map_or(it == name, |number: u32| number == id))
}

impl Reader<'_> {
    fn name(&self) -> String {
        match self.key {
            ConsumerKey::Consumer(id) => id.to_string(),
            ConsumerKey::Group(id) => self.topic_ref.1.groups()[&id.into()].name.clone(),
        }
    }

    fn group(&self) -> Option<GroupKey> {
        match self.key {
            ConsumerKey::Group(id) => Some((self.topic_ref.1.created_at, id)),
            ConsumerKey::Consumer(_) => None,
        }
    }

    fn into_row(self, partitions_max: usize) -> ConsumerRow {
        let group = self.group();
        let consumer = self.name();
        let mut partitions = self.stored;
        let held_bytes = partitions.iter().map(|it| it.held_bytes).sum();
        let (kind, id, members) = match self.key {
            ConsumerKey::Consumer(id) => ("consumer", id, None),
            ConsumerKey::Group(id) => {
                let find = |id| partitions.binary_search_by_key(&id, |it| it.partition);
                let unread = self.unread.iter().filter(|it| find(it.partition).is_err());
                let unread: Vec<_> = unread.take(partitions_max).collect();
                partitions.extend(unread);
                let members = self.topic_ref.1.groups()[&id.into()].members();
                ("group", id, Some(members.len()))
            }
        };
        partitions.sort_by_key(|it| (Reverse(it.lag), it.partition));
        partitions.truncate(partitions_max);
        ConsumerRow {
            of: TopicName::of(self.topic_ref),
            kind,
            id,
            consumer,
            members,
            lag: self.lag,
            stalled_seconds: None,
            group,
            is_doubtful: self.is_uncertain,
            held_bytes,
            partitions,
        }
    }
}

impl<'a> Planes<'a> {
    /// Returns the topics that the query's stream and topic select, or an error if one is missing.
    fn selected_topics(self, query: &UsageQuery) -> Result<Vec<TopicRef<'a>>, ErrorCode> {
        let streams = self.metadata.state().streams().by_id().values();
        let streams =
            streams.filter(|it| matches_id_or_name(query.stream.as_ref(), it.id, &it.name));
        let lacks_stream = query.stream.is_some() && streams.clone().next().is_none();
        let selected_topics: Vec<_> = streams
            .flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)))
            .filter(|(_, it)| matches_id_or_name(query.topic.as_ref(), it.id, &it.name))
            .collect();
        if lacks_stream || query.topic.is_some() && selected_topics.is_empty() {
            Err(ErrorCode::ResourceNotFound)
        } else {
            Ok(selected_topics)
        }
    }

    /// Calls `each` for the topic's partitions whose data is on this node. Returns the number of
    /// other partitions.
    fn visit(
        self,
        (stream, topic): TopicRef<'_>,
        mut each: impl FnMut(u32, GroupId, PartitionStats),
    ) -> usize {
        let known = topic.partitions.iter().filter_map(|it| {
            let group = GroupId::partition(stream.id, topic.id, it.id)?;
            let plane = self.partitions.of(group);
            let stats = plane.stats(group).filter(|_| plane.has_data(group))?;
            each(it.id, group, stats);
            Some(())
        });
        topic.partitions.len() - known.count()
    }

    /// Builds one page of topics.
    pub fn topic_page(
        self,
        query: &UsageQuery,
        traffic: &Traffic,
    ) -> Result<UsagePage<TopicRow>, ErrorCode> {
        let mut all = Vec::new();
        let mut partitions_unknown = 0;
        for topic_ref in self.selected_topics(query)? {
            if query.matches_name(topic_ref, String::new) {
                let (mut messages, mut bytes) = (0, 0);
                partitions_unknown += self.visit(topic_ref, |_, _, stats| {
                    messages += stats.messages_count;
                    bytes += stats.size_bytes;
                });
                all.push((
                    topic_ref,
                    traffic.get(topic_ref.0.id, topic_ref.1.id),
                    messages,
                    bytes,
                ));
            }
        }
        let behind = LaggingTopics::of(self);
        let stale = all.iter().any(|(topic_ref, ..)| behind.has(*topic_ref));
        if query.top {
            all.sort_by_key(|(_, traffic, _, bytes)| Reverse((*bytes, traffic.is_some())));
        }
        let row =
            |(topic_ref, traffic, messages, bytes): (_, Option<&TopicTraffic>, _, _)| TopicRow {
                of: TopicName::of(topic_ref),
                partitions: topic_ref.1.partitions.len(),
                messages,
                bytes,
                traffic: traffic.copied().unwrap_or_default(),
            };
        Ok(UsagePage {
            matched: all.len(),
            partitions_unknown,
            stale,
            rows: query.page_of(all).map(row).collect(),
        })
    }

    /// Builds one page of consumers and consumer groups.
    pub fn consumer_page(self, query: &UsageQuery) -> Result<UsagePage<ConsumerRow>, ErrorCode> {
        let pinned_bytes = self
            .retention_pins()
            .map(|it| ((it.group, it.key), it.bytes));
        let pinned_bytes = pinned_bytes.collect();
        let mut all = Vec::new();
        let mut partitions_unknown = 0;
        let behind = LaggingTopics::of(self);
        let mut stale = false;
        for topic_ref in self.selected_topics(query)? {
            stale |= behind.has(topic_ref);
            partitions_unknown += self.add_readers(topic_ref, &pinned_bytes, &behind, &mut all);
        }
        all.retain(|it| query.matches_name(it.topic_ref, || it.name()));
        if query.top {
            all.sort_by_key(|it| Reverse(it.lag));
        }
        let matched = all.len();
        let mut listed = 0;
        let rows = query.page_of(all).map_while(|reader| {
            let row = (listed < PARTITION_ROWS_MAX).then(|| reader.into_row(query.partitions))?;
            listed += row.partitions.len();
            Some(row)
        });
        Ok(UsagePage {
            matched,
            partitions_unknown,
            stale,
            rows: rows.collect(),
        })
    }

    /// Calls `each` for every position at which a consumer group has unread messages, with whether
    /// its lag is uncertain. Returns the number of partitions and offsets visited, as a measure of
    /// the cost.
    pub(super) fn visit_unread(
        self,
        mut each: impl FnMut(GroupKey, ConsumerPosition, bool),
    ) -> usize {
        let selected_topics = self
            .selected_topics(&UsageQuery::default())
            .unwrap_or_default();
        let mut visits = selected_topics.len();
        let mut behind = None;
        let mut readers = Vec::new();
        for topic_ref in selected_topics
            .into_iter()
            .filter(|(_, topic)| !topic.groups().is_empty())
        {
            let behind = behind.get_or_insert_with(|| LaggingTopics::of(self));
            self.add_readers(topic_ref, &BTreeMap::new(), behind, &mut readers);
            visits += topic_ref.1.partitions.len();
        }
        for reader in readers {
            visits += 1 + reader.stored.len();
            let Some(group) = reader.group() else {
                continue;
            };
            for row in reader.stored.iter().filter(|row| row.lag > 0) {
                let position = ConsumerPosition::Stored {
                    partition: row.partition,
                    offset: row.stored_offset,
                    external_offset: row.external_offset,
                };
                each(group, position, reader.is_uncertain);
            }
            // The rest of the lag is in partitions where the group has no offset.
            if reader.lag > reader.stored.iter().map(|row| row.lag).sum::<u64>() {
                let offsets = reader.stored.len();
                each(
                    group,
                    ConsumerPosition::Untouched { offsets },
                    reader.is_uncertain,
                );
            }
        }
        visits
    }

    /// Appends the topic's *readers*, its consumers and consumer groups, to `all`. A group's lag
    /// covers the whole topic, and a consumer's only the partitions in which it has an offset.
    /// Returns the number of partitions whose data is not on this node.
    fn add_readers(
        self,
        topic_ref: TopicRef<'a>,
        pinned_bytes: &BTreeMap<(GroupId, ConsumerKey), u64>,
        behind: &LaggingTopics,
        all: &mut Vec<Reader<'a>>,
    ) -> usize {
        let groups = topic_ref.1.groups();
        // For each reader: the number of retained messages that it has read, and its offsets.
        let mut readers: BTreeMap<_, (u64, Vec<PartitionLag>)> = groups
            .iter()
            .filter(|(_, group)| copy_records::subject(&group.name).is_none())
            .filter_map(|(id, _)| {
                Some((ConsumerKey::Group((*id).try_into().ok()?), <_>::default()))
            })
            .collect();
        let mut unread = Vec::new();
        let unknown = self.visit(topic_ref, |partition, group, stats| {
            let whole = PartitionLag {
                partition,
                current_offset: stats.current_offset,
                lag: stats.messages_count,
                ..PartitionLag::default()
            };
            unread.extend((!groups.is_empty()).then_some(whole));
            let gaps = self.partitions.of(group).gaps(group);
            let mut rows = BTreeMap::new();
            // The keys ascend, so a group's own offset comes before its external offset, and
            // determines the lag.
            for (key, offset) in self.partitions.of(group).stored_offsets(group) {
                // An external offset itself names the next message, as in Kafka.
                let next = key.holds_from(offset).unwrap_or(offset);
                let after = messages_between(next, stats.current_offset, &gaps);
                let row = rows.entry(key.owner()).or_insert_with(|| PartitionLag {
                    lag: after.min(whole.lag),
                    held_bytes: pinned_bytes
                        .get(&(group, key.owner()))
                        .copied()
                        .unwrap_or(0),
                    ..whole
                });
                match key.meaning() {
                    Meaning::LastRead => {
                        row.stored_offset = Some(offset);
                        row.passed_over = NonZeroU64::new(after.saturating_sub(whole.lag));
                    }
                    Meaning::NothingRead => row.at_start = true,
                    Meaning::External => row.external_offset = Some(offset),
                    _ => {}
                }
            }
            // A group also pins the partitions in which it has no offset.
            let of_group = |id| (group, ConsumerKey::Group(id));
            for ((_, key), bytes) in pinned_bytes.range(of_group(0)..=of_group(u32::MAX)) {
                rows.entry(*key).or_insert(PartitionLag {
                    held_bytes: *bytes,
                    ..whole
                });
            }
            for (key, row) in rows {
                // Skip the leftover offsets of deleted groups, and the records of copies.
                if matches!(key, ConsumerKey::Group(_)) && !readers.contains_key(&key) {
                    continue;
                }
                let (read, stored) = readers.entry(key).or_default();
                *read += whole.lag - row.lag;
                stored.push(row);
            }
        });
        unread.sort_by_key(|it| Reverse(it.lag));
        let sum = |partitions: &[PartitionLag]| partitions.iter().map(|it| it.lag).sum::<u64>();
        let retained = sum(&unread);
        let unread = Rc::from(unread);
        all.extend(readers.into_iter().map(|(key, (read, stored))| Reader {
            topic_ref,
            key,
            lag: match key {
                ConsumerKey::Group(_) => retained - read,
                ConsumerKey::Consumer(_) => sum(&stored),
            },
            is_uncertain: unknown > 0 || behind.has(topic_ref),
            stored,
            unread: Rc::clone(&unread),
        }));
        unknown
    }
}
