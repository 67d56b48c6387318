//! What a node does for peers that are behind, or will be: reads for those it serves, and digests
//! for those that are down.
//!
//! Before an older peer can be offered the segments of a partition, each must have been read once.
//! A peer that is down comes back with little or nothing, so its primaries hash what they hold
//! while they have nothing else to do, group by group: then the peer is served from its first
//! request on.

use std::ops::Bound;

use biplane_state_transfer::ProvideOutput;
use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::group::Group;
use crate::log::partition::Partition;
use crate::node::io::Output;

/// Groups checked in one tick.
const CHECKED_MAX: usize = 64;
/// Ticks between two searches through all groups.
const REST_TICKS: u64 = 3_000;
/// Ticks for which a peer that came back counts as down: by then it has asked for what it lacks.
const BACK_TICKS: u64 = 1_000;

/// The search for groups with segments whose digests are not known.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// It goes on behind this group.
    cursor: Option<GroupId>,
    /// Tick before which it does not begin again.
    rest: u64,
    /// Tick until which it goes on when all peers are there.
    until: u64,
}

impl Ahead {
    /// A peer came or went.
    pub(super) fn note_peer(&mut self, connected: bool, now: u64) {
        match connected {
            true => self.until = now.saturating_add(BACK_TICKS),
            false => (self.cursor, self.rest) = (None, now),
        }
    }
}

impl PartitionPlane {
    /// A tick of what peers are served.
    pub(super) fn tick_serving(&mut self) {
        let mut effects = Vec::new();
        let is_busy = self.load.sample(self.cx.now);
        self.cx.provider.tick(is_busy.then_some(0), &mut effects);
        for effect in effects {
            match effect {
                // It answers a request that has passed the barrier.
                ProvideOutput::Send { to, message } => {
                    self.cx.out.push(Output::Send { to, message })
                }
                ProvideOutput::Read { group, .. } => {
                    self.visit(group, |group, cx| {
                        group.serve(|offers, part| offers.carry_out(vec![effect], part, cx));
                    });
                }
            }
        }
        if self.cx.limits.transfer_hash_ahead {
            self.hash_ahead(is_busy);
        }
    }

    /// Searches for the next group whose segments should be hashed before a peer asks.
    fn hash_ahead(&mut self, is_busy: bool) {
        let now = self.cx.now;
        let are_all_here = self.cx.peers.absent().is_empty() && now >= self.ahead.until;
        if are_all_here || self.cx.peers.know_sums {
            return self.cx.provider.stop_hashing_ahead();
        }
        let has_time = !is_busy
            && now >= self.ahead.rest
            && !self.cx.provider.is_hashing_ahead()
            && self.cx.provider.groups_served().is_empty();
        if !has_time {
            return;
        }
        let from = self.ahead.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let mut groups = self.slots.range((from, Bound::Unbounded));
        let mut found = None;
        for _ in 0..CHECKED_MAX {
            let Some((id, slot)) = groups.next() else {
                self.ahead.cursor = None;
                self.ahead.rest = now + REST_TICKS;
                break;
            };
            self.ahead.cursor = Some(*id);
            let offers =
                |it: &Partition| it.replica.is_primary() && it.stored_segments().next().is_some();
            if slot.running().map(Group::part).is_some_and(offers) {
                found = Some(*id);
                break;
            }
        }
        if let Some(id) = found {
            self.visit(id, |group, cx| {
                group.serve(|offers, part| offers.hash_ahead(part, cx))
            });
        }
    }
}
