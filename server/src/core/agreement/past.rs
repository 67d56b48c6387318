//! What a node makes of its data's past: the history, and in it the level, keys and old copies.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::History;
use biplane_vsr::Replica;

use super::features::Feature;
use super::freeze::hears_majority;
use super::history::stale_folder::StaleFolderAction;
use super::settings::keys::KeyPreconditions;
use super::{Agreement, history};
use crate::core::cluster_identity::ClusterIdentity;
use crate::core::monitor::Planes;
use crate::core::network::Moment;
use crate::core::used_keys::{KeyReport, UsedKeys};
use crate::core::{Output, shard};

impl Agreement {
    pub(in crate::core) fn history(&self) -> History {
        self.history.history()
    }

    /// For the shards, before any partition of that history.
    pub(in crate::core) fn new_history(&mut self) -> Option<shard::Input> {
        self.partition_folders.announce(self.history.history())
    }

    /// An empty node that has yet to choose goes by a peer's, so that commands can ask it why.
    #[inline]
    pub(in crate::core) fn cluster_identity(&self) -> Option<ClusterIdentity> {
        self.features.record().identity.or_else(|| {
            let mut peers = self.peers.iter();
            peers.find_map(|peer| peer.report.as_ref()?.levels.as_ref()?.identity)
        })
    }

    pub(super) fn classify_peers(&mut self, metadata: &MetadataPlane) {
        if (self.history).classify_peers(&mut self.peers, self.features.record(), metadata) {
            self.features.forget(self.peers.settings().nodes);
            self.stale_folder.forget();
        }
        self.blocked = history::blocked(&self.peers);
        self.barred = self.barred.union(self.blocked);
    }

    pub(in crate::core) fn update_features(
        &mut self,
        metadata: &MetadataPlane,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        let config = metadata.replica().config();
        self.features
            .merge_and_raise(&self.peers, self.condition, config);
        (self.history).advance(&mut self.peers, &mut self.features, metadata, now, out);
        self.features.update(&self.peers, config, now.tick, out);
        self.peers.set_levels(self.features.record());
        self.condition.logs_retention = self.has(Feature::RetentionMarkers);
        // A single node reserves its offsets ahead instead.
        self.condition.logs_jumps = self.has(Feature::Jumps) && config.replica_count > 1;
    }

    pub(super) fn update_keys(&mut self, metadata: &Replica, now: u64, out: &mut Vec<Output>) {
        if self.peers.settings().key.is_none() {
            return;
        }
        let preconditions = KeyPreconditions {
            is_informed: self.condition.has_data && hears_majority(&self.peers, metadata.config()),
            may_change: self.has(Feature::KeyChanges),
        };
        out.extend(
            self.keys
                .update(&self.peers, preconditions, now)
                .map(Output::Disk),
        );
        self.peers.set_used_keys(self.keys.used());
    }

    /// For a node that is ready.
    pub(super) fn review_keys(&mut self, planes: Planes<'_>, own: Moment) {
        if planes.metadata.replica().leads() {
            let now = Moment {
                micros: self.time(own.micros),
                ..own
            };
            self.keys.review(&self.peers, planes, now);
        }
    }

    /// Whether the node must take no send, because a peer might be unable to decrypt it.
    #[inline]
    pub(in crate::core) fn refuses_sends(&self) -> bool {
        self.is_outvoted() || !self.keys.may_encrypt()
    }

    pub(in crate::core) fn used_keys(&self) -> &UsedKeys {
        self.keys.used()
    }

    pub(in crate::core) fn key_report(&self) -> Vec<KeyReport> {
        self.keys.report(self.peers.settings())
    }

    pub(super) fn update_stale_folder(
        &mut self,
        metadata: &Replica,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Option<StaleFolderAction> {
        let levels = self.features.record();
        let action = self
            .stale_folder
            .update(&self.peers, levels, metadata, now, out);
        self.peers.set_counters(self.stale_folder.reported());
        self.condition.age = self.stale_folder.age();
        action
    }
}
