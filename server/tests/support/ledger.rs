//! What the producers of one topic share: the plan and the numbers of their messages, their failed
//! attempts, and the checker that gets their acknowledgements.

use std::sync::{Mutex, MutexGuard};

use iggy::prelude::SendMessagesResponse;

use super::checker::{Checker, Duplicates, Jumps, Required};
use super::lock;
use super::messages::Plan;
use super::outages::Outages;

/// Message numbers of a partition start here, so that numbers differ between partitions.
const PARTITION_SHIFT: u32 = 40;

/// The sends to one topic, which has one producer for each partition.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) plan: Plan,
    pub(crate) outages: Outages,
    checker: Mutex<Checker>,
    partitions: Vec<Mutex<Attempts>>,
}

#[derive(Debug)]
struct Attempts {
    next_number: u64,
    failures: u32,
    last_failure: String,
}

impl Ledger {
    /// For a test that gives offsets no cause to jump.
    pub(crate) fn new(plan: Plan, partitions: u32) -> Self {
        Self::with_outages(plan, partitions, Outages::default())
    }

    pub(crate) fn with_outages(plan: Plan, partitions: u32, outages: Outages) -> Self {
        let attempts = |partition: u32| {
            Mutex::new(Attempts {
                next_number: (u64::from(partition) << PARTITION_SHIFT) + 1,
                failures: 0,
                last_failure: "none".to_owned(),
            })
        };
        // A producer repeats an unanswered batch as a new request, which the server stores again.
        let checker = Checker::new(Duplicates::Permitted, Jumps::After(outages.clone()));
        Self {
            plan,
            outages,
            checker: Mutex::new(checker),
            partitions: (0..partitions).map(attempts).collect(),
        }
    }

    pub(crate) fn checker(&self) -> MutexGuard<'_, Checker> {
        lock(&self.checker)
    }

    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("few partitions")
    }

    /// Numbers for a batch that is about to be sent; returns the first.
    pub(crate) fn begin(&self, partition: u32, count: u64) -> u64 {
        let mut attempts = lock(&self.partitions[partition as usize]);
        let first = attempts.next_number;
        attempts.next_number += count;
        self.checker()
            .on_send(Some(partition), first..first + count);
        first
    }

    pub(crate) fn failed(&self, partition: u32, reason: String) {
        let mut attempts = lock(&self.partitions[partition as usize]);
        attempts.failures += 1;
        attempts.last_failure = reason;
    }

    /// Takes the answer to a batch.
    ///
    /// # Errors
    /// The answer is for another partition, or the checker rejects it.
    pub(crate) fn acknowledge(
        &self,
        partition: u32,
        first: u64,
        count: u64,
        response: &SendMessagesResponse,
    ) -> Result<(), String> {
        let location = match response.confirmations.as_slice() {
            [] => None,
            [one] if one.partition_id == partition => Some((partition, one.base_offset)),
            other => {
                return Err(format!(
                    "confirmations for partition {partition}: {other:?}"
                ));
            }
        };
        self.checker()
            .on_acknowledged(first..first + count, location)
    }

    /// Acknowledged batches per partition.
    pub(crate) fn acknowledged(&self) -> Vec<usize> {
        let checker = self.checker();
        let count = |partition| checker.acknowledgements(partition);
        (0..self.partition_count()).map(count).collect()
    }

    /// How many messages a partition must have at least to hold all that is acknowledged.
    pub(crate) fn end(&self, partition: u32) -> u64 {
        self.checker().acknowledged_end(partition)
    }

    /// Failures and the last reason, per partition.
    pub(crate) fn failures(&self) -> String {
        let describe = |(partition, attempts): (usize, &Mutex<Attempts>)| {
            let attempts = lock(attempts);
            format!(
                "partition {partition}: {}, last: {}",
                attempts.failures, attempts.last_failure
            )
        };
        let lines: Vec<_> = self.partitions.iter().enumerate().map(describe).collect();
        lines.join("; ")
    }

    /// [`Checker::check_stored`] for the numbers of all messages of a partition, in their order.
    pub(crate) fn check_whole(&self, partition: u32, content: &[u64]) -> Result<usize, String> {
        let stored = (0..).zip(content.iter().copied()).collect();
        self.checker()
            .check_stored(partition, &stored, Required::All)
    }
}
