//! The node-wide part of serving state transfers: it runs the provider's tick, and hashes segments
//! in advance.
//!
//! An offer to a peer that cannot compare segments by their sums needs a digest of each segment,
//! which means reading all of it. A peer that is down may come back with little or no data. So
//! while the node is idle, it hashes the segments of the groups that it leads, one group at a time.
//! The peer's first request can then be answered at once.

use std::ops::Bound;

use biplane_state_transfer::ProvideOutput;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::group::Group;
use crate::log::partition::Partition;
use crate::node::io::Output;

/// The maximum number of groups that a scan checks in one tick.
const CHECKED_MAX: usize = 64;
/// The pause between two scans of all groups.
const SCAN_PAUSE_TICKS: u64 = ticks_from_secs(30);
/// How long a peer that came back still counts as down. By then it has asked for what it lacks.
const RECONNECT_GRACE_TICKS: u64 = ticks_from_secs(10);

/// The progress of the scan for groups whose segments are to be hashed in advance ("ahead").
#[derive(Debug, Default)]
pub(super) struct HashScan {
    /// The scan continues after this group.
    cursor: Option<GroupId>,
    /// The tick before which no new scan begins.
    paused_until: u64,
    /// The tick until which the scan continues although all peers are connected.
    until: u64,
}

impl HashScan {
    /// Handles a peer that connected or disconnected.
    pub(super) fn on_peer(&mut self, connected: bool, now: u64) {
        if connected {
            self.until = now.saturating_add(RECONNECT_GRACE_TICKS)
        } else {
            (self.cursor, self.paused_until) = (None, now)
        }
    }
}

impl PartitionPlane {
    /// Runs one tick of the state transfer provider, and of hashing in advance.
    pub(super) fn tick_transfer_provider(&mut self) {
        let mut effects = Vec::new();
        // The provider pauses its hashing in advance if its tick gets `Some`, whatever the number.
        let is_busy = self.load.sample(self.cx.now);
        self.cx
            .transfer_provider
            .tick(is_busy.then_some(0), &mut effects);
        for effect in effects {
            match effect {
                // The receiver is known to have this incarnation of the partition, because its
                // request was accepted. So the frame need not wait for a barrier.
                ProvideOutput::Send { to, message } => {
                    self.cx.out.push(Output::Send { to, message })
                }
                // The provider needs data from the disk, which the group reads.
                ProvideOutput::Read { group, .. } => {
                    self.call_group(group, |group, cx| {
                        group.with_offers(|offers, part| offers.carry_out(vec![effect], part, cx));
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
        let are_all_here = self.cx.peers.disconnected().is_empty() && now >= self.hash_scan.until;
        // No digests are needed if all peers are connected and past their grace period, or if they
        // all compare segments by sums.
        if are_all_here || self.cx.peers.all_support_sums {
            return self.cx.transfer_provider.stop_hashing_ahead();
        }
        let has_time = !is_busy
            && now >= self.hash_scan.paused_until
            && !self.cx.transfer_provider.is_hashing_ahead()
            && self.cx.transfer_provider.groups_served().is_empty();
        if !has_time {
            return;
        }
        let from = self
            .hash_scan
            .cursor
            .map_or(Bound::Unbounded, Bound::Excluded);
        let mut groups = self.slots.range((from, Bound::Unbounded));
        let mut found = None;
        for _ in 0..CHECKED_MAX {
            let Some((id, slot)) = groups.next() else {
                self.hash_scan.cursor = None;
                self.hash_scan.paused_until = now + SCAN_PAUSE_TICKS;
                break;
            };
            self.hash_scan.cursor = Some(*id);
            let offers =
                |it: &Partition| it.replica.is_primary() && it.stored_segments().next().is_some();
            if slot.running().map(Group::part).is_some_and(offers) {
                found = Some(*id);
                break;
            }
        }
        if let Some(id) = found {
            self.call_group(id, |group, cx| {
                group.with_offers(|offers, part| offers.hash_ahead(part, cx))
            });
        }
    }
}
