//! O7: what a node hands to polls and backups are the committed messages.

use biplane_wire::response::PolledMessages;
use biplane_wire::{Batch, Codec as _, Verify};

use super::{Epoch, Messages, Reading, Value, of_batch, of_stored};
use crate::oracle::{GroupKey, Violation};

fn violation(node: u8, key: GroupKey, text: &str) -> Violation {
    Violation::new("O7 polls", key.group, format!("n{node}: {text}"))
}

impl Messages {
    /// A node answers a poll.
    ///
    /// # Errors
    ///
    /// A message that is not the committed one, or an answer with a gap.
    pub(crate) fn served(
        &mut self,
        node: u8,
        key: GroupKey,
        body: &[u8],
        reading: Reading,
    ) -> Result<(), Violation> {
        let wrong = |text: String| Err(violation(node, key, &text));
        let Ok(answer) = PolledMessages::decode(body) else {
            return wrong("the answer does not decode".to_owned());
        };
        let mut read: Vec<(u64, Value)> = Vec::new();
        for batch in answer.batches(Verify::Checksums) {
            match batch {
                Ok(batch) => read.extend(of_batch(&batch, <[u8]>::to_vec)),
                Err(error) => return wrong(format!("a record does not verify: {error}")),
            }
        }
        let partition = self.partitions.get(&key);
        let epochs = partition.map_or(&[][..], |it| &it.epochs);
        let lost = partition
            .filter(|_| reading.has_lost_ops)
            .map(|it| &it.lost);
        let lost_end = lost
            .and_then(|it| it.keys().next_back())
            .map(|last| last + 1);
        let written = epochs.iter().map(|epoch| epoch.next).chain(lost_end).max();
        // Zero stands for a partition without messages as well.
        if answer.current_offset > written.unwrap_or(0).saturating_sub(1) {
            let said = answer.current_offset;
            let written = written.unwrap_or(0);
            return wrong(format!(
                "offset {said} is said to be there, {written} are committed"
            ));
        }
        if read.len() as u64 != u64::from(answer.messages_count) {
            let announced = answer.messages_count;
            return wrong(format!("{} messages, {announced} announced", read.len()));
        }
        self.compare(node, key, &read, reading)
    }

    /// A node hands stored batches to a backup.
    pub(crate) fn exported(
        &mut self,
        node: u8,
        key: GroupKey,
        mut batches: &[u8],
        reading: Reading,
    ) -> Result<(), Violation> {
        let mut read = Vec::new();
        while !batches.is_empty() {
            let (batch, rest) = Batch::decode_prefix(batches, Verify::Checksums)
                .map_err(|error| violation(node, key, &format!("a backup gets {error}")))?;
            read.extend(of_stored(&batch));
            batches = rest;
        }
        // A backup keeps the gap batches that polls skip.
        let partition = self.partitions.get(&key);
        let is_gap =
            |offset: u64| partition.is_some_and(|known| known.may_skip(offset..offset + 1));
        read.retain(|(offset, value)| value.id != 0 || !is_gap(*offset));
        self.compare(node, key, &read, reading)
    }

    fn compare(
        &mut self,
        node: u8,
        key: GroupKey,
        read: &[(u64, Value)],
        reading: Reading,
    ) -> Result<(), Violation> {
        let wrong = |text: String| Err(violation(node, key, &text));
        self.polled += read.len() as u64;
        let partition = self.partitions.get(&key);
        let epochs = partition.map_or(&[][..], |it| &it.epochs);
        let may_skip = |offsets| partition.is_some_and(|it| it.may_skip(offsets));
        if let Some(pair) = read.windows(2).find(|pair| {
            pair[1].0 <= pair[0].0
                || pair[1].0 > pair[0].0 + 1 && !may_skip(pair[0].0 + 1..pair[1].0)
        }) {
            return wrong(format!("offset {} follows {}", pair[1].0, pair[0].0));
        }
        let is_lost = |at, value| {
            let partition = partition.filter(|it| reading.has_lost_ops || at < it.adopted.1);
            partition
                .and_then(|it| it.lost.get(&at))
                .is_some_and(|it| it.contains(&value))
        };
        let all_in = |epoch: &Epoch| {
            read.iter()
                .all(|&(at, value)| epoch.get(at) == Some(value) || is_lost(at, value))
        };
        // A node that has not heard of a purge yet still serves what was there before.
        let mut unpurged = epochs.iter().filter(|it| it.generation >= reading.purges);
        if all_in(&Epoch::default()) || unpurged.any(all_in) {
            return Ok(());
        }
        if epochs.iter().any(all_in) {
            return wrong(format!("serves what purge {} has removed", reading.purges));
        }
        let present = epochs.last();
        let differs = read
            .iter()
            .find(|&&(at, value)| present.and_then(|epoch| epoch.get(at)) != Some(value));
        let committed = differs.and_then(|&(at, _)| present.and_then(|epoch| epoch.get(at)));
        wrong(format!("reads {differs:x?}; committed is {committed:x?}"))
    }
}
