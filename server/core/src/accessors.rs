//! The accessors of `Core`, through which the driver and the simulator read its state between two
//! steps. They serve status pages, metrics and the simulator's checks, and do not step the core.
//! Only `set_identity` changes anything.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::PartitionPlane;
use biplane_wire::{ErrorCode, GroupId, Identifier, ReplicaId};

use super::agreement::Feature;
use super::monitor::Planes;
use super::network::{LinkStats, RoundTrips};
use super::{Account, ConnectionId, Core, ExpiringToken, JobOwner, MemberRow, clients, shard};

impl Core {
    /// Returns the number of ticks since the start.
    pub fn tick(&self) -> u64 {
        self.tick
    }

    /// Whether the readiness check is overdue because a shard is still lent to another thread, as a
    /// [`ShardJob`](super::ShardJob). If that lasts, the thread hangs.
    pub fn waits_for_shard(&self) -> bool {
        self.is_health_check_due
    }

    /// Whether a stop ended with acknowledged data that is not durable.
    pub fn has_unsaved(&self) -> bool {
        self.stop.has_unsaved()
    }

    /// Whether the cluster has agreed on a feature level with compressed segments, and this node
    /// has stored it. Builds that cannot read such segments then refuse the folder.
    pub fn has_compression_level(&self) -> bool {
        self.agreement.has_feature(Feature::Compression)
    }

    /// Returns for whom the [`Output::Job`](super::Output::Job) with this token runs: for a client
    /// connection, or for a check of credentials that the driver has requested.
    pub fn job_owner(&self, token: u64) -> Option<JobOwner> {
        self.pending.owner(token)
    }

    /// Returns the metadata plane, for inspection.
    pub fn metadata(&self) -> &MetadataPlane {
        &self.metadata
    }

    /// Returns the partition plane of the first shard. With one shard it has all groups.
    pub fn partitions(&self) -> &PartitionPlane {
        self.shards.first().plane()
    }

    /// Returns the partition planes that are not lent to another thread.
    pub fn partition_planes(&self) -> impl Iterator<Item = &PartitionPlane> {
        self.shards.not_lent().map(shard::Shard::plane)
    }

    /// Returns the plane that has this partition, or would have it. Returns `None` while its shard
    /// is lent to another thread.
    pub fn partition_plane(&self, group: GroupId) -> Option<&PartitionPlane> {
        self.shards.plane_of(group)
    }

    /// Returns a read-only view of the metadata plane and all partition planes, for status reports,
    /// or `None` while a shard is lent.
    pub fn planes(&self) -> Option<Planes<'_>> {
        Planes::of(&self.metadata, &self.shards)
    }

    /// Returns the core's part of `biplane status --json`, or `None` while a shard is lent.
    pub fn status_json(&self) -> Option<String> {
        serde_json::to_string(&self.report(self.planes()?)).ok()
    }

    /// Returns a row for every member of every consumer group.
    pub fn members(&self) -> Vec<MemberRow> {
        clients::members(&self.metadata, &self.sessions)
    }

    /// Returns the access tokens in use at this node that have an expiry, the earliest first.
    pub fn expiring_tokens(&self) -> Vec<ExpiringToken> {
        clients::expiring_tokens(&self.metadata, &self.sessions)
    }

    /// Counts the sessions of `user` by their credentials, if `caller` may ask that.
    pub fn count_logins(
        &self,
        caller: Account,
        user: Identifier<'_>,
    ) -> Result<clients::LoginCounts, ErrorCode> {
        clients::count_logins(&self.metadata, &self.sessions, caller, user)
    }

    /// Returns the number of sessions that this node has evicted.
    pub fn sessions_evicted(&self) -> u64 {
        self.clients.eviction.evicted()
    }

    /// Returns the user that a connection has logged in as.
    pub fn user_on(&self, connection: ConnectionId) -> Option<u32> {
        self.sessions.user_of(connection)
    }

    /// Returns the measurements of the link to a peer, including its round trip time in
    /// microseconds, which the agreement measures.
    pub fn link_stats(&self, peer: ReplicaId) -> LinkStats {
        self.network.stats(
            peer,
            self.agreement
                .round_trips(peer)
                .and_then(RoundTrips::micros),
        )
    }

    /// Replaces this node's id and the roster that clients are told, once the roster has the ports
    /// on which the driver really listens.
    pub fn set_identity(&mut self, identity: crate::config::Identity) {
        self.policy.identity = identity;
    }
}
