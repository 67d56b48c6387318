//! Reads the partitions of a server of protocol 0.11, whose answers cannot be taken as they are:
//!
//! - Apache Iggy answers a failed read with an empty poll, or with later messages (chapter 06,
//!   sections 11.2 and 11.4). So an answer that lacks the requested offset must fit the topic's
//!   message counts exactly.
//! - A poll is limited by its count alone, so the count follows the size of the messages.
//! - Nothing shows a purge. So each poll begins with the last message of the poll before it, which
//!   must not have changed.

use std::collections::HashMap;
use std::ops::Range;

use super::client::Polled;
use super::failure::{Failure, Result};
use super::page::{Fingerprint, Page};
use super::source::{Amount, Bounds, Partition, Reader};

/// The count of a poll grows by at most this factor, since later messages may be larger.
const COUNT_GROWTH_MAX: u64 = 2;
const COUNT_MAX: u64 = 10_000;
/// A poll that fails is repeated with this many times fewer messages.
const COUNT_DIVISOR: u64 = 8;
/// The size of a page while a partition is searched for its gaps.
const SEARCH_BYTES: usize = 1 << 20;

/// What `GetTopic` reports of a partition.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) end: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// The requests of a reader.
pub(super) trait Requests: Send {
    /// With `retries`, it lasts through a failover.
    fn poll(&mut self, partition: u32, from: u64, count: u64, retries: bool) -> Result<Polled>;

    /// Returns counts that the server has made after this call began.
    fn counts(&mut self, partition: u32) -> Result<Counts>;

    /// Returns the counts that were read last.
    fn earlier_counts(&self, partition: u32) -> Counts;

    /// Waits before a request is repeated. Returns false if `attempts` are enough.
    fn pause(&mut self, attempts: u32) -> bool;

    /// See [`Reader::pin`].
    fn pin(&mut self, partition: u32, consumer: u32, last_read: Option<u64>) -> Result<bool>;
}

/// What a reader remembers of a partition.
#[derive(Default)]
struct History {
    /// The newest message that it has read, with its offset.
    newest: Option<(u64, Fingerprint)>,
    /// The count of the next poll, less one.
    count: u64,
    /// The gaps in the offsets that the counts have confirmed.
    gaps: Vec<Range<u64>>,
}

/// Returns the count of the poll after one of `count` that has returned `page`.
fn next_count(page: &Page, count: u64, bytes: usize, whole: Counts) -> u64 {
    let size = page.bytes().len().div_ceil(page.records().count().max(1)) as u64;
    // The average of the whole partition warns of larger messages ahead.
    let size = size.max(whole.bytes / whole.messages.max(1)).max(1);
    (bytes as u64 / size).clamp(1, COUNT_MAX.min(count * COUNT_GROWTH_MAX))
}

pub(super) struct IggyReader<R> {
    requests: R,
    partitions: HashMap<u32, History>,
}

impl<R: Requests> IggyReader<R> {
    pub(super) fn new(requests: R) -> Self {
        Self {
            requests,
            partitions: HashMap::new(),
        }
    }

    /// Polls for `count` messages beyond `from - start`, or for fewer if that fails, since its size
    /// may be the cause. Returns the count that has worked too.
    fn try_poll(
        &mut self,
        id: u32,
        start: u64,
        from: u64,
        mut count: u64,
    ) -> Result<(Polled, u64)> {
        loop {
            match self
                .requests
                .poll(id, start, count + from - start, count == 1)
            {
                Err(_) if count > 1 => count = count.div_ceil(COUNT_DIVISOR),
                polled => return Ok((polled?, count)),
            }
        }
    }

    /// Repeats [`Self::try_poll`] until the server shows what it has at or after `from`.
    fn poll(&mut self, id: u32, start: u64, from: u64, count: u64) -> Result<(Polled, u64)> {
        let mut attempts = 0;
        loop {
            let (mut polled, count) = self.try_poll(id, start, from, count)?;
            let first = polled.page.records().find(|it| it.offset >= from);
            let first = first.map(|it| it.offset);
            if first == Some(from) {
                return Ok((polled, count));
            }
            let counts = self.requests.counts(id)?;
            let is_confirmed = match first {
                None => counts.messages == 0 || counts.end <= from,
                // The first contradiction may be the work of retention, and a search takes long.
                Some(first) => self.confirm_absent(id, from..first, counts, attempts > 0)?,
            };
            if is_confirmed {
                polled.end = polled.end.max(counts.end);
                return Ok((polled, count));
            }
            attempts += 1;
            if !self.requests.pause(attempts) {
                return Err(Failure::of_source(format!(
                    "partition {id} does not return its messages from offset {from} on, although \
                     it counts {}; see the server's log",
                    counts.messages
                )));
            }
        }
    }

    /// Whether `counts` prove that the partition has no message at `offsets`. They do if all its
    /// other offsets have one, apart from the known gaps.
    fn confirm_absent(
        &mut self,
        id: u32,
        offsets: Range<u64>,
        counts: Counts,
        may_search: bool,
    ) -> Result<bool> {
        let oldest = match offsets.start {
            0 => offsets.end,
            _ => self.bounds_of(id)?.oldest,
        };
        if offsets.start > 0 && offsets.start < oldest {
            return Ok(offsets.end == oldest);
        }
        let History { newest, gaps, .. } = self.partitions.entry(id).or_default();
        let follows_a_message = newest.is_some_and(|(offset, _)| offset + 1 == offsets.start);
        if gaps
            .iter()
            .any(|it| it.contains(&offsets.start) && it.end == offsets.end)
        {
            return Ok(true);
        }
        let new_gap = offsets.start.max(oldest)..offsets.end;
        let later = gaps
            .iter()
            .chain([&new_gap])
            .filter(|it| it.start >= oldest);
        let absent: u64 = later.map(|it| it.end.saturating_sub(it.start)).sum();
        let expected = counts.end.saturating_sub(oldest + absent);
        // If the gap began earlier, that part could make up for messages that were left out.
        let is_proven = counts.messages == expected && (new_gap.is_empty() || follows_a_message);
        if is_proven {
            gaps.extend(Some(new_gap).filter(|it| !it.is_empty()));
        } else if counts.messages <= expected && may_search {
            self.search_gaps(id, counts)?;
        }
        Ok(is_proven)
    }

    /// Reads the whole partition, and notes its gaps if no counted message was left out.
    fn search_gaps(&mut self, id: u32, counts: Counts) -> Result<()> {
        let (mut gaps, mut next, mut found, mut count) = (Vec::new(), 0, 0, 1);
        while next < counts.end {
            let (Polled { page, .. }, used) = self.try_poll(id, next, next, count)?;
            for record in page.records().take_while(|it| it.offset < counts.end) {
                if found > 0 && record.offset > next {
                    gaps.push(next..record.offset);
                }
                (next, found) = (record.offset + 1, found + 1);
            }
            if next != page.next || page.first().is_none() {
                break;
            }
            count = next_count(&page, used, SEARCH_BYTES, counts);
        }
        if found == counts.messages {
            self.partitions.entry(id).or_default().gaps = gaps;
        }
        Ok(())
    }

    fn bounds_of(&mut self, id: u32) -> Result<Bounds> {
        let (polled, _) = self.poll(id, 0, 0, 1)?;
        Ok(Bounds::of(&polled.page, polled.end))
    }
}

impl<R: Requests> Reader for IggyReader<R> {
    fn bounds(&mut self, partition: Partition) -> Result<Bounds> {
        self.bounds_of(partition.id)
    }

    fn read(&mut self, Partition { id, .. }: Partition, from: u64, amount: Amount) -> Result<Page> {
        let history = self.partitions.entry(id).or_default();
        let overlap = history.newest.filter(|(offset, _)| offset + 1 == from);
        let count = match amount {
            Amount::One => 1,
            Amount::Bytes(_) => history.count + 1,
        };
        let start = overlap.map_or(from, |(offset, _)| offset);
        let (Polled { page, .. }, count) = self.poll(id, start, from, count)?;
        if let Some(((offset, expected), first)) = overlap.zip(page.first())
            && first.offset == offset
            && first.fingerprint() != expected
        {
            return Err(Failure::Mismatch(format!(
                "the source was purged: partition {id} has another message at offset {offset}"
            )));
        }
        let history = self.partitions.entry(id).or_default();
        if let Some(last) = page.records().last() {
            if history
                .newest
                .is_none_or(|(offset, _)| offset < last.offset)
            {
                history.newest = Some((last.offset, last.fingerprint()));
            }
            if let Amount::Bytes(bytes) = amount {
                let whole = self.requests.earlier_counts(id);
                history.count = next_count(&page, count, bytes, whole) - 1;
            }
        }
        Ok(page.starting_at(from))
    }

    fn pin(&mut self, partition: Partition, consumer: u32, last_read: Option<u64>) -> Result<bool> {
        self.requests.pin(partition.id, consumer, last_read)
    }
}
