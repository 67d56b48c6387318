//! The constructors and setters of 0.2.0 and before, under which each rule is off until it is set.

use biplane_journal::DiskView;
use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::handovers::Lead;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{Config, GroupSpec};
use crate::node::arrears::DiskPace;
use crate::node::files::SharedFiles;
use crate::node::io::Outputs;
use crate::recovery;

impl PartitionPlane {
    /// A plane without groups.
    #[doc(hidden)]
    #[deprecated(note = "use `start`, on all nodes at once: \
                         this leaves off barriers, offset jumps and leases, logged \
                         retention, the majority's clock, the disk rule and the scrub")]
    pub fn new(config: Config) -> Self {
        Self::without_rules(config, RecoveryOptions::default())
    }

    /// The same, with what the host knows about this boot.
    #[doc(hidden)]
    #[deprecated(note = "use `start_with`, on all nodes at once: \
                         this leaves off barriers, offset jumps, logged \
                         retention, the majority's clock and the disk rule")]
    pub fn with_options(config: Config, options: RecoveryOptions) -> Self {
        Self::without_rules(config, options)
    }

    /// Reads the partition's folder and opens the group. Blocks on the disk.
    #[doc(hidden)]
    #[deprecated(
        note = "use `create` or `rejoin`, and `recover`: with this a wiped replica votes, \
                         and only full segments expire"
    )]
    pub fn open_group(&mut self, spec: GroupSpec, view: &dyn DiskView, out: &mut Outputs) {
        let cx = &mut self.cx;
        if !cx.files.is_loaded() {
            let files = SharedFiles::read(cx.identity, view);
            self.amnesia.adopt(files, cx);
        }
        let recovered =
            recovery::recover_with(cx.identity, (&cx.limits, &cx.options), &spec, None, view);
        self.act(out, |plane| plane.open(spec, recovered));
    }

    /// Lets a group wait for a job of [`Self::take_recovery_job`].
    #[doc(hidden)]
    #[deprecated(
        note = "use `create` or `rejoin`: with this a wiped replica votes, and only full \
                         segments expire"
    )]
    pub fn begin_open(&mut self, spec: GroupSpec, out: &mut Outputs) {
        self.queue_open(spec, out);
    }

    /// Partitions created up to this revision may have run here before the node lost its data.
    #[doc(hidden)]
    #[deprecated(note = "use `rejoin`; without either a wiped replica votes")]
    pub fn set_refilled_revision(&mut self, revision: u64) {
        self.amnesia.note_refilled(revision);
    }

    /// Whether the segments of a group also close by age and by the topic's size limit.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::has_prompt_retention`; unset, only full segments expire")]
    pub fn set_prompt_retention(&mut self, group: GroupId, is_prompt: bool) {
        self.mark_prompt(group, is_prompt);
    }

    /// Whether space for a whole segment of a group is reserved when that segment begins.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::is_preallocating`")]
    pub fn set_preallocating(&mut self, group: GroupId, is_preallocating: bool) {
        self.mark_preallocating(group, is_preallocating);
    }

    /// Whether a partition's topic has spread primaries.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::is_spread`")]
    pub fn set_spread(&mut self, group: GroupId, is_spread: bool) {
        self.mark_spread(group, is_spread);
    }

    /// Whether the node has heard no quorum for the heartbeat timeout.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, a primary that cannot receive is not replaced")]
    pub fn set_cut_off(&mut self, is_cut_off: bool, out: &mut Outputs) {
        self.act(out, |plane| plane.change_cut_off(is_cut_off));
    }

    /// What the host makes of the [arrears](Self::arrears).
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, sends are acknowledged while the disk hangs")]
    pub fn set_disk_pace(&mut self, pace: DiskPace) {
        self.cx.disk.pace = pace;
    }

    /// See [`biplane_vsr::Replica::set_linked_elsewhere`].
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, an election may give up on a running peer early")]
    pub fn set_linked_elsewhere(&mut self, peers: ReplicaSet) {
        self.change_linked_elsewhere(peers);
    }

    /// The time by which messages expire, in microseconds since the epoch.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, one wrong clock deletes messages")]
    pub fn set_retention_clock(&mut self, micros: u64) {
        self.cx.retention.set_clock(micros);
    }

    /// The `next` round of the host's read index, and the last one whose changes it has passed on.
    /// Returns whether it should start a round.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, retention goes by options that may be outdated")]
    #[must_use]
    pub fn set_read_index(&mut self, next: u64, confirmed: u64) -> bool {
        if self.cx.is_replicated() {
            self.cx.read_index.update(next, confirmed);
        }
        self.wants_round()
    }

    /// Whether every replica of the roster knows retention's markers.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, each replica deletes on its own belief")]
    pub fn set_logs_retention(&mut self, is_known_to_all: bool) {
        self.cx.retention.is_logged = is_known_to_all;
    }

    /// Whether every replica of the roster knows jumps.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, the offsets of lost messages are given out again")]
    pub fn set_logs_jumps(&mut self, is_known_to_all: bool) {
        self.change_jumps(is_known_to_all);
    }

    /// Whether the disk is too full for messages. Unless the host names a lead, the groups led
    /// here are handed over too.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::is_disk_full`")]
    pub fn set_disk_full(&mut self, is_full: bool, out: &mut Outputs) {
        self.act(out, |plane| plane.change_disk_full(is_full));
    }

    /// Whether the disk has so few inodes left that the first offset of a consumer is refused.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::lacks_inodes`")]
    pub fn set_lacks_inodes(&mut self, lacks_inodes: bool) {
        self.cx.disk.lacks_inodes = lacks_inodes;
    }

    /// The nodes whose primaries the host knows to work. Those that are no longer among them last
    /// vouched `age` ticks ago.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::vouching`")]
    pub fn set_vouching(&mut self, nodes: ReplicaSet, age: u32) {
        self.change_vouching(nodes, age);
    }

    /// What the host has measured of the links.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::delays`")]
    pub fn heed_delays(&mut self, delays: &Delays) {
        self.change_delays(delays);
    }

    /// See [`biplane_vsr::Replica::limit_pipeline`].
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::pipeline_depth`")]
    pub fn limit_pipelines(&mut self, depth: u16) {
        self.change_pipelines(depth);
    }

    /// Where the groups that this node leads belong.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::lead`")]
    pub fn set_lead(&mut self, lead: Lead) {
        self.steer(Some(lead));
    }

    /// The peers that are given their partitions of spread topics under [`Lead::Gather`].
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::spread_hosts`")]
    pub fn set_spread_hosts(&mut self, hosts: ReplicaSet) {
        self.change_spread_hosts(hosts);
    }

    /// How many other planes of the node scrub now.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::others_scrubbing`")]
    pub fn share_scrub(&mut self, others: u64) {
        self.scrub.share(others);
    }
}

#[cfg(test)]
mod tests;
