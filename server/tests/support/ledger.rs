//! What producers were promised, and whether the content of a partition keeps the promises.
//!
//! A send that got no answer may be in the partition or not, and its repetition may be there too.
//! An acknowledged one must be where the acknowledgement put it, once and for good. Content is
//! indexed as if no jump had been made. No offset names two messages, even if the first was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use iggy::prelude::SendMessagesResponse;

use crate::support::messages::Plan;
use crate::support::outages::Outages;

/// Message numbers of a partition start here, so that numbers differ between partitions.
const PARTITION_SHIFT: u32 = 40;

/// Everything promised so far.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) plan: Plan,
    pub(crate) outages: Outages,
    partitions: Vec<Mutex<Page>>,
}

#[derive(Debug)]
struct Page {
    next: u64,
    acknowledged: Vec<Acknowledged>,
    /// Acknowledged as a repetition, without an offset: there, but anywhere.
    unplaced: BTreeSet<u64>,
    /// The number at every offset that a client was told; `None` once offsets may be reused.
    given_out: Option<BTreeMap<u64, u64>>,
    failures: u32,
    failure_last: String,
}

impl Page {
    fn give_out(&mut self, offset: u64, number: u64) -> Result<(), String> {
        let given_out = self.given_out.as_mut();
        match given_out.map(|numbers| *numbers.entry(offset).or_insert(number)) {
            Some(known) if known != number => Err(format!(
                "offset {offset} was given to the messages {known} and {number}"
            )),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Acknowledged {
    base_offset: u64,
    /// What jumps have added to it in the answer.
    skipped: u64,
    first: u64,
    count: u64,
}

impl Ledger {
    pub(crate) fn new(plan: Plan, partitions: u32) -> Self {
        let page = |partition: u32| {
            Mutex::new(Page {
                next: (u64::from(partition) << PARTITION_SHIFT) + 1,
                acknowledged: Vec::new(),
                unplaced: BTreeSet::new(),
                given_out: Some(BTreeMap::new()),
                failures: 0,
                failure_last: "none".to_owned(),
            })
        };
        Self {
            plan,
            outages: Outages::default(),
            partitions: (0..partitions).map(page).collect(),
        }
    }

    fn page(&self, partition: u32) -> MutexGuard<'_, Page> {
        self.partitions[partition as usize]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("few partitions")
    }

    /// Numbers for a batch that is about to be sent; returns the first.
    pub(crate) fn begin(&self, partition: u32, count: u64) -> u64 {
        let mut page = self.page(partition);
        let first = page.next;
        page.next += count;
        first
    }

    pub(crate) fn failed(&self, partition: u32, reason: String) {
        let mut page = self.page(partition);
        page.failures += 1;
        page.failure_last = reason;
    }

    /// Takes the answer to a batch.
    ///
    /// # Errors
    /// An answer that is for another partition, or that promises an offset twice.
    pub(crate) fn acknowledge(
        &self,
        partition: u32,
        first: u64,
        count: u64,
        response: &SendMessagesResponse,
    ) -> Result<(), String> {
        let mut page = self.page(partition);
        let told = match response.confirmations.as_slice() {
            [] => {
                page.unplaced.extend(first..first + count);
                return Ok(());
            }
            [one] if one.partition_id == partition => one.base_offset,
            other => {
                return Err(format!(
                    "confirmations for partition {partition}: {other:?}"
                ));
            }
        };
        let base_offset = self.outages.position(told)?;
        let skipped = told - base_offset;
        if let Some(last) = page.acknowledged.last()
            && (base_offset < last.base_offset + last.count || skipped < last.skipped)
        {
            return Err(format!(
                "partition {partition}: offset {told} acknowledged after {last:?}"
            ));
        }
        (0..count).try_for_each(|index| page.give_out(told + index, first + index))?;
        page.acknowledged.push(Acknowledged {
            base_offset,
            skipped,
            first,
            count,
        });
        Ok(())
    }

    /// A node has served message `number` at `offset`.
    ///
    /// # Errors
    /// The offset was that of another message, or a jump has moved this one.
    pub(crate) fn served(&self, partition: u32, offset: u64, number: u64) -> Result<(), String> {
        let position = self.outages.position(offset)?;
        let mut page = self.page(partition);
        let promises = &page.acknowledged;
        let begun = promises.partition_point(|promise| promise.base_offset <= position);
        if let Some(promise) = promises[..begun].last()
            && position - promise.base_offset < promise.count
            && position - promise.base_offset + promise.first == number
            && position + promise.skipped != offset
        {
            return Err(format!("{promise:?} is served at offset {offset}"));
        }
        page.give_out(offset, number)
    }

    /// After a restore, or the loss of a majority of disks.
    pub(crate) fn permit_reuse(&self, partition: u32) {
        self.page(partition).given_out = None;
    }

    /// Gives up the promises at offset `end` and above, after a fault that may lose them. Returns
    /// them as offset and number. No producer may be running.
    pub(crate) fn withdraw_from(&self, partition: u32, end: u64) -> Vec<(u64, u64)> {
        let mut page = self.page(partition);
        let kept = page
            .acknowledged
            .partition_point(|promise| promise.base_offset < end);
        let withdrawn = page.acknowledged.split_off(kept);
        let last_kept = page.acknowledged.last().map_or(0, |last| last.first);
        page.unplaced.retain(|number| *number < last_kept);
        let messages = |promise: Acknowledged| {
            (promise.base_offset..).zip(promise.first..promise.first + promise.count)
        };
        withdrawn.into_iter().flat_map(messages).collect()
    }

    /// Acknowledged batches per partition.
    pub(crate) fn acknowledged(&self) -> Vec<usize> {
        let count = |partition| {
            let page = self.page(partition);
            page.acknowledged.len() + page.unplaced.len()
        };
        (0..self.partition_count()).map(count).collect()
    }

    /// How many messages a partition must have at least to hold all that is promised.
    pub(crate) fn end(&self, partition: u32) -> u64 {
        self.page(partition)
            .acknowledged
            .last()
            .map_or(0, |last| last.base_offset + last.count)
    }

    /// Failures and the last reason, per partition.
    pub(crate) fn failures(&self) -> String {
        let one = |partition| {
            let page = self.page(partition);
            format!(
                "partition {partition}: {}, last: {}",
                page.failures, page.failure_last
            )
        };
        (0..self.partition_count())
            .map(one)
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// Checks the numbers a partition holds, in order of offset, against the promises that end
    /// within them.
    ///
    /// # Errors
    /// The first promise that is not kept, or a message that nobody sent.
    pub(crate) fn check(&self, partition: u32, content: &[u64]) -> Result<(), String> {
        let page = self.page(partition);
        let sent = (u64::from(partition) << PARTITION_SHIFT) + 1..page.next;
        if let Some(offset) = content.iter().position(|number| !sent.contains(number)) {
            let number = content[offset];
            return Err(format!(
                "offset {offset} holds {number}, which was not sent ({sent:?})"
            ));
        }
        for promise in &page.acknowledged {
            let Acknowledged {
                base_offset,
                first,
                count,
                ..
            } = *promise;
            let end = base_offset + count;
            let Some(found) = content.get(base_offset as usize..end as usize) else {
                continue;
            };
            if !found.iter().copied().eq(first..first + count) {
                return Err(format!(
                    "{promise:?} is not kept, the offsets hold {found:?}"
                ));
            }
        }
        Ok(())
    }

    /// As [`Ledger::check`] for the whole content of a partition: every promise is within it.
    ///
    /// # Errors
    /// As there, and promises beyond the content.
    pub(crate) fn check_whole(&self, partition: u32, content: &[u64]) -> Result<(), String> {
        let end = self.end(partition);
        if (content.len() as u64) < end {
            return Err(format!("{} messages, {end} were promised", content.len()));
        }
        self.check(partition, content)?;
        let held: BTreeSet<u64> = content.iter().copied().collect();
        match self.page(partition).unplaced.difference(&held).next() {
            Some(lost) => Err(format!(
                "message {lost} was acknowledged as a repetition and is lost"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use iggy::prelude::SendMessagesConfirmationResponse;

    use super::*;

    fn response(base_offset: u64) -> SendMessagesResponse {
        let confirmation = SendMessagesConfirmationResponse {
            stream_id: 0,
            topic_id: 0,
            partition_id: 0,
            base_offset,
        };
        SendMessagesResponse {
            confirmations: vec![confirmation],
        }
    }

    #[test]
    fn a_jump_needs_a_cause_and_a_loss_frees_no_offset() {
        use crate::support::outages::JUMP;
        let plan = Plan {
            seed: 1,
            payload_max: 1,
        };
        let ledger = Ledger::new(plan, 1);
        let acknowledge = |number, offset| ledger.acknowledge(0, number, 1, &response(offset));
        acknowledge(1, 0).expect("a new offset");
        ledger.withdraw_from(0, 0);
        acknowledge(2, 0).expect_err("a consumer may have read that offset");
        ledger.outages.note_forgetting();
        ledger.outages.note_down(0..1, 3);
        acknowledge(2, JUMP).expect_err("a majority remembers");
        ledger.outages.note_down(1..2, 3);
        acknowledge(2, JUMP).expect("a jump");
        ledger.served(0, JUMP, 2).expect("as promised");
        ledger.served(0, 2 * JUMP, 2).expect_err("it has moved");
    }

    #[test]
    fn a_ledger_notices_what_is_lost_moved_foreign_or_promised_twice() {
        let ledger = Ledger::new(
            Plan {
                seed: 1,
                payload_max: 1,
            },
            1,
        );
        assert_eq!(
            (ledger.begin(0, 2), ledger.begin(0, 1), ledger.begin(0, 1)),
            (1, 3, 4)
        );
        ledger
            .acknowledge(0, 1, 2, &response(0))
            .expect("a new offset");
        ledger
            .acknowledge(0, 3, 1, &response(3))
            .expect("a later offset");
        assert_eq!(ledger.end(0), 4);
        // Message 4 got no answer: it may be there, be there twice, or not at all.
        for kept in [&[1, 2, 4, 3][..], &[1, 2, 4, 3, 4], &[1, 2, 2, 3]] {
            ledger.check_whole(0, kept).expect("all promises are kept");
        }
        for broken in [
            &[1, 2, 4][..],
            &[1, 4, 2, 3],
            &[2, 1, 4, 3],
            &[1, 2, 5, 3],
            &[1, 2, 3, 4],
        ] {
            ledger
                .check_whole(0, broken)
                .expect_err("a promise is broken");
        }
        ledger
            .acknowledge(0, 4, 1, &response(3))
            .expect_err("offset 3 is taken");
        ledger
            .acknowledge(
                0,
                4,
                1,
                &SendMessagesResponse {
                    confirmations: Vec::new(),
                },
            )
            .expect("no offset is legal");
        ledger
            .check_whole(0, &[1, 2, 2, 3])
            .expect_err("message 4 was acknowledged");
        assert_eq!(ledger.withdraw_from(0, 2), [(3, 3)]);
        ledger
            .check_whole(0, &[1, 2])
            .expect("only the first batch is still promised");
        ledger
            .check_whole(0, &[1])
            .expect_err("the first batch is still promised");
    }
}
