//! Which messages `--key` and `--latest` select.
//!
//! `--latest` reads twice, so that it keeps no payload in memory. The first pass finds the place of
//! each key's last message, and the second prints the messages at those places.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::ConsumeArgs;
use super::output::Delivery;
use crate::driver::messages::keys;
use crate::tools::commands::values::{TIMESTAMPS, Timestamps};
use crate::tools::words;

/// The last message of a key in one partition.
#[derive(Clone, Copy)]
struct Last {
    partition: u32,
    offset: u64,
    /// Orders the messages of different partitions.
    time: (u64, u64),
}

enum Pass {
    /// Prints each message that has the right key.
    Only,
    /// By key. A key is in several partitions after their number has changed.
    Search(BTreeMap<Box<[u8]>, Vec<Last>>),
    /// Prints the messages with these partitions and offsets.
    Print(BTreeSet<(u32, u64)>),
}

pub(super) struct KeyFilter<'a> {
    args: &'a ConsumeArgs,
    pass: Pass,
    without_key: u64,
}

impl<'a> KeyFilter<'a> {
    pub(super) fn of(args: &'a ConsumeArgs) -> Self {
        let search = args.latest.then(BTreeMap::new);
        Self {
            args,
            pass: search.map_or(Pass::Only, Pass::Search),
            without_key: 0,
        }
    }

    /// Whether to print the message. Those of a partition must come in order.
    pub(super) fn admits(&mut self, message: &Delivery<'_>) -> bool {
        let (partition, offset) = (message.partition, message.offset);
        let found = match &mut self.pass {
            Pass::Only if self.args.key.is_none() => return true,
            Pass::Print(places) => return places.contains(&(partition, offset)),
            Pass::Only => None,
            Pass::Search(found) => Some(found),
        };
        let Some(key) = keys::of(message.frame.user_headers) else {
            self.without_key += 1;
            return false;
        };
        let wanted = self.args.key.as_ref();
        let is_wanted = wanted.is_none_or(|it| it.as_bytes() == key);
        let Some(found) = found.filter(|_| is_wanted) else {
            return is_wanted;
        };
        // A copy stores the partitions in any order, but keeps the origin timestamps.
        let (stored, origin) = (message.timestamp, message.origin_timestamp);
        let is_by_origin =
            self.args.timestamps != Some(Timestamps::Server) && TIMESTAMPS.contains(&origin);
        let all = found.entry(key.into()).or_default();
        all.retain(|it| it.partition != partition);
        all.reserve_exact(1);
        all.push(Last {
            partition,
            offset,
            time: (if is_by_origin { origin } else { stored }, stored),
        });
        false
    }

    /// Ends the first pass of `--latest`. Returns the offsets that the second must read, by
    /// partition.
    pub(super) fn end_search(&mut self) -> BTreeMap<u32, Range<u64>> {
        let mut ranges = BTreeMap::new();
        if let Pass::Search(found) = &mut self.pass {
            let newest = |all: Vec<Last>| all.into_iter().max_by_key(|it| it.time);
            let newest = std::mem::take(found).into_values().filter_map(newest);
            let places = BTreeSet::from_iter(newest.map(|it| (it.partition, it.offset)));
            for &(partition, offset) in &places {
                ranges.entry(partition).or_insert(offset..offset).end = offset + 1;
            }
            self.pass = Pass::Print(places);
        }
        ranges
    }

    pub(super) fn report(&self) {
        if self.without_key > 0 {
            words::complain(format_args!(
                "{} had no key; an SDK stores one only if its program sets the header {}",
                words::messages(self.without_key),
                keys::HEADER
            ));
        }
    }
}
