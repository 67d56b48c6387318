//! A running cluster of Biplane as the source of a copy.

use super::client::{Client, OffsetKey};
use super::description::Description;
use super::failure::{Failure, Result};
use super::live_topic::LiveTopic;
use super::page::Page;
use super::positions::Positions;
use super::source::{self, Amount, Bounds, Partition, READERS_MAX, Reader, Source};
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::{Attempts, Cluster};
use crate::tools::names::Target;

/// A source with a full disk refuses every store, and must still be copied.
const PIN_ATTEMPTS: usize = 4;

pub(super) struct ClusterSource<'a> {
    topic: LiveTopic<'a>,
    address: TopicAddress,
    /// The flags that lead another command to this cluster.
    flags: String,
}

impl<'a> ClusterSource<'a> {
    pub(super) fn open(cluster: &'a Cluster, address: TopicAddress, flags: String) -> Result<Self> {
        let topic = LiveTopic::find(cluster, &address).map_err(Failure::Source)?;
        Ok(Self {
            topic: topic.ok_or_else(|| Failure::of_source(format!("there is no {address}")))?,
            address,
            flags,
        })
    }
}

impl Source for ClusterSource<'_> {
    fn describe(&self) -> Result<Description> {
        let record = self.topic.read().map_err(Failure::Source)?;
        Ok(self
            .topic
            .description_of(&record.ok_or_else(source::deleted)?))
    }

    fn positions(&self) -> Result<Positions> {
        self.topic.positions().map_err(Failure::Source)
    }

    fn readers(&self) -> Result<Vec<Box<dyn Reader + '_>>> {
        let reader = |_| match Client::new(self.topic.cluster, self.topic.ids()) {
            Ok(client) => Ok(Box::new(client) as Box<dyn Reader>),
            Err(error) => Err(Failure::Source(error)),
        };
        (0..READERS_MAX).map(reader).collect()
    }

    fn release_advice(&self, consumer: u32) -> Option<String> {
        // A shell or the command itself could misread other names, so they are given as ids.
        let is_plain = |name: &String| {
            let is_safe = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
            name.starts_with(char::is_alphabetic) && name.chars().all(is_safe)
        };
        let names = [&self.address.stream, &self.address.topic].map(Target::word);
        let topic = if names.iter().all(is_plain) {
            names.join(" ")
        } else {
            let (stream, topic) = self.topic.ids();
            format!("{stream} {topic} --by-id")
        };
        let flags = &self.flags;
        Some(format!(
            "run `biplane release {topic} --consumer {consumer}{flags}`"
        ))
    }
}

impl Reader for Client<'_> {
    fn bounds(&mut self, partition: Partition) -> Result<Bounds> {
        let polled = self.first_from(partition, 0).map_err(Failure::Source)?;
        Ok(Bounds::of(&polled.page, polled.end))
    }

    fn read(&mut self, partition: Partition, from: u64, amount: Amount) -> Result<Page> {
        self.page(partition, from, amount).map_err(Failure::Source)
    }

    fn pin(&mut self, partition: Partition, consumer: u32, last_read: Option<u64>) -> Result<bool> {
        let (mut attempts, mut retries) = (Attempts::default(), 1..PIN_ATTEMPTS);
        let key = OffsetKey::Consumer(consumer);
        loop {
            match source::is_pinned(self.write_offset(partition, key, last_read, None)) {
                Err(error) if retries.next().is_some() => {
                    let recovered = self.session.recover(error, &mut attempts);
                    recovered.map_err(Failure::Source)?;
                }
                outcome => return outcome.map_err(Failure::Source),
            }
        }
    }
}
