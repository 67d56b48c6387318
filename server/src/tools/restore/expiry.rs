//! What retention will delete from a restored node. Messages keep their timestamps, so an old
//! backup may have outlived the expiry of its topics.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::GroupSpec;
use biplane_partition_plane::batch::BatchHeader;
use biplane_partition_plane::offline::Contents;
use biplane_partition_plane::segments::Segment;

use crate::config::Config;
use crate::driver::os::clock;
use crate::tools::words;

/// The messages that have expired by the first pass of retention.
pub(super) struct Forecast {
    /// Of a node that starts now, in microseconds since the epoch.
    first_pass_at: u64,
    is_cleaner_enabled: bool,
    /// By the names of stream and topic.
    topics: BTreeMap<(String, String), Counts>,
}

#[derive(Default)]
struct Counts {
    all: u64,
    expired: u64,
    /// Those of the expired ones that neither their segment nor a consumer offset holds.
    due: u64,
}

/// What a restore has written of one partition.
#[derive(Default)]
pub(super) struct Ages {
    /// Messages with an earlier timestamp have expired.
    cutoff: u64,
    expired: u64,
    segments: Vec<SegmentAge>,
    held_from: Option<u64>,
}

struct SegmentAge {
    next: u64,
    messages: u64,
    has_expired: bool,
}

impl Ages {
    pub(super) fn note_batch(&mut self, header: &BatchHeader) {
        if header.base_timestamp < self.cutoff {
            self.expired += u64::from(header.count);
        }
    }

    pub(super) fn note_segment(&mut self, segment: &Segment) {
        self.segments.push(SegmentAge {
            next: segment.next,
            messages: segment.messages,
            has_expired: segment.max_timestamp < self.cutoff,
        });
    }

    pub(super) fn note_consumers(&mut self, contents: &Contents) {
        let held = (contents.offsets.iter()).filter_map(|(key, offset)| key.holds_from(*offset));
        self.held_from = held.min();
    }
}

impl Forecast {
    pub(super) fn new(config: &Config) -> Self {
        let cleaner = &config.data_maintenance.messages;
        let interval = u64::try_from(cleaner.interval.0.as_micros()).unwrap_or(u64::MAX);
        Self {
            first_pass_at: clock::wall_micros().saturating_add(interval),
            is_cleaner_enabled: cleaner.cleaner_enabled,
            topics: BTreeMap::new(),
        }
    }

    /// For a partition that is about to be written.
    pub(super) fn ages(&self, spec: &GroupSpec) -> Ages {
        let cutoff = match spec.options.message_expiry {
            0 => 0,
            expiry => self.first_pass_at.saturating_sub(expiry),
        };
        Ages {
            cutoff,
            ..Ages::default()
        }
    }

    pub(super) fn add(&mut self, state: &MetadataState, spec: &GroupSpec, ages: &Ages) {
        let streams = state.streams();
        let stream = (spec.group.unpack()).and_then(|key| streams.by_id().get(&key.stream));
        let Some((stream, (topic, _))) = stream.zip(streams.partition(spec.group)) else {
            return;
        };
        let names = (stream.name.to_string(), topic.name.to_string());
        let counts = self.topics.entry(names).or_default();
        let unread_from = ages.held_from.unwrap_or(u64::MAX);
        let mut is_due = true;
        for (index, segment) in ages.segments.iter().enumerate() {
            let may_go = index + 1 < ages.segments.len() || topic.options.has_prompt_retention();
            is_due &= may_go && segment.has_expired && segment.next <= unread_from;
            counts.all += segment.messages;
            counts.due += if is_due { segment.messages } else { 0 };
        }
        counts.expired += ages.expired;
    }

    /// Names the topics with expired messages, and how to keep those.
    pub(super) fn tell(mut self) {
        self.topics.retain(|_, counts| counts.expired > 0);
        if self.topics.is_empty() {
            return;
        }
        for ((stream, topic), Counts { all, expired, due }) in &self.topics {
            words::say(format_args!(
                "expired: stream {stream:?}, topic {topic:?}: {expired} of {}; retention deletes \
                 {due} at once",
                words::messages(*all)
            ));
        }
        let hold = match self.is_cleaner_enabled {
            true => {
                "To keep them, start every node with \
                 IGGY_DATA_MAINTENANCE_MESSAGES_CLEANER_ENABLED=false"
            }
            false => "Retention is off here, so they stay if it is off on every node",
        };
        words::say(format_args!(
            "{hold}. Run `biplane topic alter STREAM TOPIC --retention forever`, or name a longer \
             time, before you turn it on again."
        ));
    }
}
