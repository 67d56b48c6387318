//! The deprecated constructors and setters of release 0.2.0 and earlier, kept for programs that
//! still call them.
//!
//! With this API each safety rule is off until the host calls its setter. [`PartitionPlane::start`]
//! and [`PartitionPlane::tick`] replace it, and enable all rules.
//!
//! In the deprecation notes, *logged retention* is retention by drop markers, and *the majority's
//! clock* is the time that most nodes agree on. A *wiped* replica has lost its disk. *Prompt
//! retention* also rolls segments before they are full, so that messages expire on time.

use biplane_journal::DiskView;
use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::handovers::Lead;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{Config, GroupSpec};
use crate::node::disk::write_backlog::DiskPace;
use crate::node::io::Outputs;
use crate::node::shared_files::bundle::SharedFiles;
use crate::recovery;

impl PartitionPlane {
    /// Returns a plane without groups.
    #[doc(hidden)]
    #[deprecated(note = "use `start`, on all nodes at once: \
                         this leaves off barriers, offset jumps and leases, logged \
                         retention, the majority's clock, the disk rule and the scrub")]
    pub fn new(config: Config) -> Self {
        Self::with_safety_rules_off(config, RecoveryOptions::default())
    }

    /// Returns a plane without groups, with the options for this start.
    #[doc(hidden)]
    #[deprecated(note = "use `start_with`, on all nodes at once: \
                         this leaves off barriers, offset jumps, logged \
                         retention, the majority's clock and the disk rule")]
    pub fn with_options(config: Config, options: RecoveryOptions) -> Self {
        Self::with_safety_rules_off(config, options)
    }

    /// Reads the partition's folder through `view`, which blocks, and opens the group.
    #[doc(hidden)]
    #[deprecated(
        note = "use `create` or `rejoin`, and `recover`: with this a wiped replica votes, \
                         and only full segments expire"
    )]
    pub fn open_group(&mut self, spec: GroupSpec, view: &dyn DiskView, out: &mut Outputs) {
        let cx = &mut self.cx;
        if !cx.files.is_loaded() {
            let files = SharedFiles::read(cx.identity, view);
            self.loss_detector.load_shared_files(files, cx);
        }
        let recovered =
            recovery::recover_with(cx.identity, (&cx.limits, &cx.options), &spec, None, view);
        self.with_outputs(out, |plane| plane.open(spec, recovered));
    }

    /// Opens a group once a job of [`Self::take_recovery_job`] has read its folder.
    #[doc(hidden)]
    #[deprecated(
        note = "use `create` or `rejoin`: with this a wiped replica votes, and only full \
                         segments expire"
    )]
    pub fn begin_open(&mut self, spec: GroupSpec, out: &mut Outputs) {
        self.queue_open(spec, out);
    }

    /// Declares that partitions created up to this revision may have run here before the node lost
    /// its data. A replica of those that finds no files must be refilled before it votes.
    #[doc(hidden)]
    #[deprecated(note = "use `rejoin`; without either a wiped replica votes")]
    pub fn set_refilled_revision(&mut self, revision: u64) {
        self.loss_detector.record_may_have_run(revision);
    }

    /// Sets whether the segments of a group are also sealed by age and by the topic's size limit.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::has_prompt_retention`; unset, only full segments expire")]
    pub fn set_prompt_retention(&mut self, group: GroupId, is_prompt: bool) {
        self.record_early_rolls(group, is_prompt);
    }

    /// Sets whether a group reserves the space for a whole segment when that segment begins.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::is_preallocating`")]
    pub fn set_preallocating(&mut self, group: GroupId, is_preallocating: bool) {
        self.record_preallocating(group, is_preallocating);
    }

    /// Sets whether a partition's topic spreads its primaries over the nodes.
    #[doc(hidden)]
    #[deprecated(note = "use `Log::is_spread`")]
    pub fn set_spread(&mut self, group: GroupId, is_spread: bool) {
        self.record_spread(group, is_spread);
    }

    /// Sets whether the node has heard no quorum for the heartbeat timeout.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, a primary that cannot receive is not replaced")]
    pub fn set_cut_off(&mut self, is_cut_off: bool, out: &mut Outputs) {
        self.with_outputs(out, |plane| plane.change_cut_off(is_cut_off));
    }

    /// Sets whether the disk keeps up (its *pace*), as the host concludes from the [write
    /// backlog](Self::arrears).
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, sends are acknowledged while the disk hangs")]
    pub fn set_disk_pace(&mut self, pace: DiskPace) {
        self.cx.disk.pace = pace;
    }

    /// Sets the disconnected peers that may have a link to another node. An election that may lose
    /// ops waits for them.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, an election may give up on a running peer early")]
    pub fn set_linked_elsewhere(&mut self, peers: ReplicaSet) {
        self.change_linked_elsewhere(peers);
    }

    /// Sets the time by which messages expire, in microseconds since the epoch.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, one wrong clock deletes messages")]
    pub fn set_retention_clock(&mut self, micros: u64) {
        self.cx.retention.set_clock(micros);
    }

    /// Sets the `next` round (one run) of the host's read index, and the last round whose changes
    /// the host has passed on. Returns whether the host should start a round.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, retention goes by options that may be outdated")]
    #[must_use]
    pub fn set_read_index(&mut self, next: u64, confirmed: u64) -> bool {
        if self.cx.has_peers() {
            self.cx.read_index.update(next, confirmed);
        }
        self.wants_round()
    }

    /// Sets whether every replica in the cluster understands drop markers, so that retention may
    /// log them.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, each replica deletes on its own belief")]
    pub fn set_logs_retention(&mut self, is_known_to_all: bool) {
        self.cx.retention.uses_drop_markers = is_known_to_all;
    }

    /// Sets whether every replica in the cluster understands offset jumps, so that a primary may
    /// log them.
    #[doc(hidden)]
    #[deprecated(note = "use `tick`; unset, the offsets of lost messages are given out again")]
    pub fn set_logs_jumps(&mut self, is_known_to_all: bool) {
        self.change_jumps(is_known_to_all);
    }

    /// Sets whether the disk is too full for messages. Unless the host names a successor itself, a
    /// full disk also makes this node hand over the groups that it leads.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::is_disk_full`")]
    pub fn set_disk_full(&mut self, is_full: bool, out: &mut Outputs) {
        self.with_outputs(out, |plane| plane.change_disk_full(is_full));
    }

    /// Sets whether the disk has so few inodes left that a consumer's first stored offset, which
    /// needs a new file, is refused.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::lacks_inodes`")]
    pub fn set_lacks_inodes(&mut self, lacks_inodes: bool) {
        self.cx.disk.lacks_inodes = lacks_inodes;
    }

    /// Sets the nodes that send coalesced heartbeats ("vouch" for their primaries). Those that are
    /// no longer listed sent their last one `age` ticks ago.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::vouching`")]
    pub fn set_vouching(&mut self, nodes: ReplicaSet, age: u32) {
        self.change_coalesced_heartbeats(nodes, age);
    }

    /// Sets the network delays that the host has measured, by which replicas lengthen their
    /// timeouts.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::delays`")]
    pub fn heed_delays(&mut self, delays: &Delays) {
        self.change_delays(delays);
    }

    /// Limits the prepares in flight of each group, for a cluster whose nodes differ in that limit.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::pipeline_depth`")]
    pub fn limit_pipelines(&mut self, depth: u16) {
        self.change_pipelines(depth);
    }

    /// Sets which node should take over the groups that this node leads.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::lead`")]
    pub fn set_lead(&mut self, lead: Lead) {
        self.apply_host_lead(Some(lead));
    }

    /// Sets the peers that may lead the partitions of spread topics that prefer them, while
    /// [`Lead::Gather`] moves all other groups to one node.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::spread_hosts`")]
    pub fn set_spread_hosts(&mut self, hosts: ReplicaSet) {
        self.change_spread_hosts(hosts);
    }

    /// Sets how many other planes of the node are scrubbing. They all share the configured rate.
    #[doc(hidden)]
    #[deprecated(note = "use `Conditions::others_scrubbing`")]
    pub fn share_scrub(&mut self, others: u64) {
        self.scrub.set_others_scrubbing(others);
    }
}

#[cfg(test)]
mod tests;
