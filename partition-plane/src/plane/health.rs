//! What the host needs to run a node safely: which groups cannot be relied on, what was lost, and
//! what the host knows of the other nodes.

use biplane_vsr::{ReplicaSet, Unready};
use biplane_wire::{GroupId, ReplicaId};

use super::PartitionPlane;
use crate::config::options::Loss;
use crate::group::Group;
use crate::node::arrears::{Arrears, DiskPace};
use crate::node::io::Outputs;

/// Losses kept for a host that does not take them, beyond one per group.
const LOSSES_SURPLUS: usize = 1024;

impl PartitionPlane {
    /// The groups that do not have their data and a primary now, and why. Costs what is under way,
    /// not a visit to thousands of idle groups. Whether the node is in contact with a quorum is
    /// the metadata plane's to say.
    pub fn unready(&self) -> impl Iterator<Item = (GroupId, Unready)> + '_ {
        let groups = [&self.refused, &self.unsettled, &self.reading, &self.active];
        let reason = |id: &GroupId| Some((*id, self.slots.get(id)?.unready(&self.cx)?));
        groups.into_iter().flatten().filter_map(reason)
    }

    /// The losses since the last call, for the host to log and count.
    pub fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.cx.losses)
    }

    /// Whether the node has heard no quorum for the heartbeat timeout: its primaries then fall
    /// silent and refuse requests, so that the other nodes elect and clients move.
    pub fn set_cut_off(&mut self, is_cut_off: bool, out: &mut Outputs) {
        if std::mem::replace(&mut self.cx.is_cut_off, is_cut_off) != is_cut_off {
            self.act(out, |plane| {
                for group in plane.led_groups() {
                    plane.visit(group, Group::on_cut_off);
                }
            });
        }
    }

    /// What the plane has acknowledged and a crash would take.
    pub fn arrears(&self) -> Arrears {
        self.cx.debts.arrears(self.cx.now)
    }

    /// What the host makes of the [arrears](Self::arrears); it says so before each tick.
    pub fn set_disk_pace(&mut self, pace: DiskPace) {
        self.cx.disk_pace = pace;
    }

    /// Whether the disk has so few inodes left that the first offset of a consumer is refused.
    pub fn set_lacks_inodes(&mut self, lacks_inodes: bool) {
        self.cx.lacks_inodes = lacks_inodes;
    }

    /// The nodes whose primaries the host knows to work; idle groups that they lead need few
    /// heartbeats. This node may be among them only if its peers are told so too. The nodes that
    /// are no longer among them last vouched `age` ticks ago.
    pub fn set_vouching(&mut self, nodes: ReplicaSet, age: u32) {
        let lapsed = std::mem::replace(&mut self.cx.vouching, nodes).minus(nodes);
        if lapsed.is_empty() {
            return;
        }
        let running = self
            .slots
            .values()
            .filter_map(|it| Some(it.running()?.part()));
        let led = running.filter(|it| lapsed.contains(it.replica.primary()));
        for group in led.map(|it| it.id()).collect::<Vec<_>>() {
            self.visit(group, |group, _| group.resume_heartbeats(age));
        }
    }

    /// See [`biplane_vsr::Replica::set_linked_elsewhere`].
    pub fn set_linked_elsewhere(&mut self, peers: ReplicaSet) {
        if std::mem::replace(&mut self.cx.linked_elsewhere, peers) != peers {
            for group in self.groups().collect::<Vec<_>>() {
                self.visit(group, Group::on_linked_elsewhere);
            }
        }
    }

    /// What the host has measured of the links; it says so before each tick.
    pub fn heed_delays(&mut self, delays: &biplane_vsr::Delays) {
        self.cx.delays = *delays;
        self.cx.provider.heed_delays(delays);
    }

    /// See [`biplane_vsr::Replica::limit_pipeline`].
    pub fn limit_pipelines(&mut self, depth: u16) {
        if std::mem::replace(&mut self.cx.depth_max, depth) != depth {
            for group in self.groups().collect::<Vec<_>>() {
                self.visit(group, |group, _| group.limit_pipeline(depth));
            }
        }
    }

    /// The time by which messages expire, in microseconds since the epoch, in place of the wall
    /// clock. A host of several nodes gives the latest time that a majority of them has reached.
    pub fn set_retention_clock(&mut self, micros: u64) {
        self.cx.retention_micros = Some(micros);
    }

    /// Makes retention wait until the topic options are known to be current. A host of several
    /// nodes calls it on every tick, with the number of the `next` round of its read index and the
    /// last one whose changes it has passed on. Returns whether it should start a round.
    #[must_use]
    pub fn set_read_index(&mut self, next: u64, confirmed: u64) -> bool {
        self.cx.is_replicated() && self.cx.read_index.update(next, confirmed)
    }

    /// Whether every replica of the roster knows retention's markers. Segments then go by an op of
    /// their partition's log. Until then each replica decides for itself.
    pub fn set_logs_retention(&mut self, is_known_to_all: bool) {
        self.cx.logs_retention = is_known_to_all;
    }

    /// Lets a simulated plane without groups begin where a real one is after years.
    #[doc(hidden)]
    pub fn set_first_tick(&mut self, tick: u64) {
        self.cx.now = tick;
        self.schedule.take(tick);
    }

    /// Whether every replica of the roster knows jumps. A view that may have lost messages then
    /// gives their offsets to no others. Until then transfers carry gaps as gap batches.
    pub fn set_logs_jumps(&mut self, is_known_to_all: bool) {
        if std::mem::replace(&mut self.cx.logs_jumps, is_known_to_all) == is_known_to_all {
            return;
        }
        for group in self.slots.values().filter_map(|slot| slot.running()) {
            if group.part().gaps().next().is_some() {
                self.cx.provider.forget(group.part().id());
            }
        }
    }

    /// Whether a prepare says which login sent its request, with a hash of the content. Replicas
    /// otherwise compute that hash themselves, which they cannot for encrypted messages.
    pub fn set_logs_fingerprints(&mut self, is_known_to_all: bool) {
        self.cx.fingerprints.are_logged = is_known_to_all;
    }

    /// Whether the segments of a group also close by age and by the topic's size limit, so that
    /// retention need not wait until they are full. It needs [`Self::set_logs_retention`].
    pub fn set_prompt_retention(&mut self, group: GroupId, is_prompt: bool) {
        match is_prompt {
            true => self.cx.prompt.insert(group),
            false => self.cx.prompt.remove(&group),
        };
    }

    /// The peers that take the state at the first `RangeEvicted`, and serve several segments at
    /// once. It only saves time.
    #[doc(hidden)]
    pub fn set_eager_peers(&mut self, peers: ReplicaSet) {
        self.cx.eager_peers = peers;
    }

    /// Only groups created up to `revision` exchange frames with `peer`; with `None` all do. The
    /// host names a revision that each end has announced on this link behind all frames of the
    /// partitions that were deleted by then.
    pub fn set_shared_revision(
        &mut self,
        peer: ReplicaId,
        revision: Option<u64>,
        out: &mut Outputs,
    ) {
        self.cx.barriers.set(peer, revision, out);
    }

    pub(super) fn bound_losses(&mut self) {
        self.cx.losses.truncate(self.slots.len() + LOSSES_SURPLUS);
    }
}
