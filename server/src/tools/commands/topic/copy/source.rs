//! What a copy needs from its source, which is a cluster, a backup, or a server of protocol 0.11.

use biplane_metadata_plane::state::streams;
use biplane_wire::ErrorCode;

use super::description::Description;
use super::failure::{Failure, Result};
use super::page::Page;
use super::positions::Positions;
use crate::tools::connect::Outcome;
use crate::tools::names::{Entry, Kind, Resolver, Target};

/// The most partitions that are copied at the same time.
pub(super) const READERS_MAX: usize = 16;

/// One incarnation of a partition. Offsets have a meaning only within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Partition {
    pub(super) id: u32,
    pub(super) incarnation: u64,
}

impl Partition {
    pub(super) fn was_purged(self) -> bool {
        self.incarnation >> streams::Partition::REVISION_BITS > 0
    }
}

/// Where the messages of a partition lie.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// The offset of the oldest message, or `end` if there is none.
    pub(super) oldest: u64,
    /// The offset after the last message, even if retention has deleted it. A server also reports 0
    /// if its only message, at offset 0, is deleted.
    pub(super) end: u64,
}

impl Bounds {
    /// From a poll at offset 0.
    pub(super) fn of(page: &Page, end: u64) -> Self {
        let oldest = page.first().map_or(end, |first| first.offset);
        Self { oldest, end }
    }
}

/// How much a read returns.
#[derive(Debug, Clone, Copy)]
pub(super) enum Amount {
    /// At least the first message.
    One,
    /// About this many bytes.
    Bytes(usize),
}

pub(super) trait Source: Sync {
    /// The topic as it is now. It is a mismatch if the topic has been deleted.
    fn describe(&self) -> Result<Description>;

    fn positions(&self) -> Result<Positions>;

    /// The readers that may work at the same time. Each connects at its first request.
    fn readers(&self) -> Result<Vec<Box<dyn Reader + '_>>>;

    /// Makes sure that each partition can be read from its offset on, before the copy changes
    /// anything.
    fn check(&self, _starts: &[(Partition, u64)]) -> Result<()> {
        Ok(())
    }

    /// Whether the source is a topic that a server has now, and so could be the target itself.
    fn is_live(&self) -> bool {
        true
    }

    /// Whether a purge changes the incarnations, so that an offset never names two messages.
    fn reports_purges(&self) -> bool {
        true
    }

    /// Tells the user how to delete the offsets of the consumer with this id.
    fn release_advice(&self, _consumer: u32) -> Option<String> {
        None
    }
}

pub(super) trait Reader: Send {
    fn bounds(&mut self, partition: Partition) -> Result<Bounds>;

    /// The first messages at or after `from`. The page is empty only if there is none.
    fn read(&mut self, partition: Partition, from: u64, amount: Amount) -> Result<Page>;

    /// Stores `last_read` for the consumer with this id, so that retention keeps the later
    /// messages, or deletes its offset. Returns false if the partition has no such offset.
    fn pin(
        &mut self,
        _partition: Partition,
        _consumer: u32,
        _last_read: Option<u64>,
    ) -> Result<bool> {
        Ok(false)
    }
}

/// Turns a server's answer to a store or a deletion into the result of [`Reader::pin`].
pub(super) fn is_pinned(answer: Outcome<()>) -> Outcome<bool> {
    use ErrorCode::{ConsumerOffsetNotFound, InvalidOffset};
    match answer {
        Err(error) if matches!(error.code(), Some(InvalidOffset | ConsumerOffsetNotFound)) => {
            Ok(false)
        }
        answer => answer.map(|()| true),
    }
}

pub(super) fn deleted() -> Failure {
    Failure::Mismatch("the source was deleted, or deleted and created again".to_owned())
}

/// Returns the id of the entry that `word` means.
pub(super) fn choose(
    resolver: Resolver<'_>,
    kind: Kind,
    word: &str,
    entries: impl Iterator<Item = (u32, String)>,
) -> Result<u32> {
    let entries = Vec::from_iter(entries.map(|(id, name)| Entry {
        id,
        name: Some(name),
    }));
    let target = resolver
        .among(kind, word, &entries)
        .map_err(Failure::Source)?;
    let found = entries.iter().find(|entry| match &target {
        Target::Name(name) => entry.name.as_ref() == Some(name),
        Target::Id(id) | Target::Found { id, .. } => entry.id == *id,
    });
    let missing = || Failure::of_source(format!("there is no {kind} {target}"));
    Ok(found.ok_or_else(missing)?.id)
}
