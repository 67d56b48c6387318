//! Handles the settings that all nodes must share, but that each node gets from its own
//! configuration: the number of nodes, the encryption keys and the root user.
//!
//! A node with another roster would count quorums differently, one with another key could not
//! decrypt messages, and one with another root user would have different metadata. `comparison`
//! finds such differences in the peers' reports. `keys` coordinates a change of the key,
//! `root_user` compares root users and lets an empty node take over (*adopt*) its cluster's root
//! user, and `root_reset` resets root's password.

mod comparison;
mod keys;
mod root_reset;
mod root_user;

use biplane_journal::{DiskCompletion, DiskRequest, DiskView};
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_metadata_plane::{MetadataPlane, io};
use biplane_vsr::{Config, ReplicaSet};

use self::comparison::{OwnState, SettingsComparison};
use self::keys::{KeyPreconditions, Keys};
use self::root_reset::RootReset;
pub(crate) use self::root_user::Password;
pub use self::root_user::ROOT_FILE;
use self::root_user::RootCredentials;
use super::features::{Feature, Features};
use super::history::ClusterHistory;
use super::peers::Peers;
use super::report::{Condition, Settings};
use crate::audit::Audit;
use crate::monitor::{OperatorWarning, Planes};
use crate::network::Moment;
use crate::used_keys::OtherKeys;
use crate::{JobResult, Output};

/// Tells an empty metadata replica which peers it may rely on, since their settings match.
pub(super) struct Trust {
    /// The peers whose answers to its peer queries the replica may count.
    pub(super) peers: ReplicaSet,
    /// Whether the replica may act on those answers (*conclude*) yet, by a first boot or a refill.
    pub(super) may_conclude: bool,
}

/// The state of all checks on shared settings.
pub(super) struct SharedSettings {
    /// The result of the last comparison.
    comparison: SettingsComparison,
    keys: Keys,
    root: RootCredentials,
    root_reset: RootReset,
}

impl SharedSettings {
    pub(super) fn read(
        disk: &dyn DiskView,
        own: &Settings,
        other_keys: OtherKeys,
        password: Option<Password>,
    ) -> Self {
        Self {
            comparison: SettingsComparison::NONE,
            keys: Keys::read(disk, own, other_keys),
            root: RootCredentials::new(password),
            root_reset: RootReset::read(disk),
        }
    }

    #[inline]
    pub(super) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the peers whose roster has another number of nodes.
    pub(super) fn other_node_count(&self) -> ReplicaSet {
        self.comparison.other_node_count
    }

    /// Whether the cluster uses another key, so that this node must neither encrypt nor decrypt.
    pub(super) fn cluster_uses_other_key(&self) -> bool {
        self.comparison.cluster_uses_other_key
    }

    /// Whether this node must give up its primaries because of its encryption key.
    pub(super) fn has_key_mismatch(&self) -> bool {
        self.cluster_uses_other_key() || self.keys.must_leave()
    }

    /// Compares the settings with the peers'. If the result has changed, returns what the metadata
    /// replica must be told.
    pub(super) fn compare(
        &mut self,
        peers: &Peers,
        own: &mut Condition,
        history: &ClusterHistory,
        metadata: &MetadataPlane,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Option<Trust> {
        let root = metadata.state().users().by_id().get(&ROOT_USER_ID);
        let state = OwnState {
            is_empty: metadata.is_empty(),
            has_first_root: root.is_some_and(|it| metadata.is_first_root_hash(&it.password_hash)),
        };
        own.has_first_root = state.has_first_root;
        let mut comparison =
            SettingsComparison::of(peers, &self.keys, &mut self.root, state, now, out);
        // An empty node must store its history before it accepts any data of that history.
        comparison.may_conclude &= !state.is_empty || history.is_decided(peers);
        let has_changed = std::mem::replace(&mut self.comparison, comparison) != comparison;
        has_changed.then_some(Trust {
            peers: comparison.trusted,
            may_conclude: comparison.may_conclude,
        })
    }

    /// Decides whether this node may encrypt with its key, and stores and reports the used keys.
    pub(super) fn update_keys(
        &mut self,
        peers: &mut Peers,
        features: &Features,
        own: Condition,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) {
        if peers.settings().key.is_none() {
            return;
        }
        let preconditions = KeyPreconditions {
            // A node that has data and hears a majority would know of any key that is in use.
            is_informed: own.has_data && peers.hears_majority(config),
            may_change: features.has(Feature::KeyChanges),
        };
        let write = self.keys.update(peers, preconditions, now);
        out.extend(write.map(Output::Disk));
        peers.set_used_keys(self.keys.used());
    }

    /// Finds the earlier keys that are no longer needed. Only a metadata primary that passes its
    /// readiness check may call it.
    pub(super) fn scan_for_unneeded_keys(
        &mut self,
        peers: &Peers,
        planes: Planes<'_>,
        now: Moment,
    ) {
        self.keys.scan_for_unneeded_keys(peers, planes, now);
    }

    /// Continues a reset of root's password for one tick. The operator requests one by a file in
    /// the data folder, and this returns the disk request that removes the file, when that is due.
    pub(super) fn advance_root_reset(
        &mut self,
        own: &mut Condition,
        peers: &Peers,
        metadata: &mut MetadataPlane,
        audit: &mut Audit,
        now: u64,
        out: &mut Vec<io::Output>,
    ) -> Option<DiskRequest> {
        let removal = self.root_reset.advance(peers, metadata, audit, now, out);
        // Only the metadata primary can reset the password, so the node asks to become it.
        own.wants_lead = self.root_reset.wants_lead();
        removal
    }

    /// Returns whether `done` has stored the cluster's root user. The metadata plane and this
    /// node's report then get that user too.
    #[inline]
    pub(super) fn on_completion(
        &mut self,
        done: &DiskCompletion,
        peers: &mut Peers,
        metadata: &mut MetadataPlane,
        now: u64,
    ) -> bool {
        self.keys.on_completion(done, now);
        self.root_reset.on_completion(done, now);
        let Some(root) = self.root.on_completion(done, now) else {
            return false;
        };
        metadata.adopt_root(root);
        let root = metadata.first_root();
        let settings = peers.settings_mut();
        settings.root_name.clone_from(&root.username);
        settings.root_hash.clone_from(&root.password_hash);
        true
    }

    /// Whether the job with this token is a check of root's password.
    pub(super) fn owns_job(token: u64) -> bool {
        RootCredentials::owns(token)
    }

    pub(super) fn on_job_done(&mut self, token: u64, result: &JobResult) {
        self.root.on_job_done(token, result);
    }

    /// Returns why this node fails its readiness check, if one of its settings is the cause.
    pub(super) fn reason(&self, peers: &Peers) -> Option<OperatorWarning> {
        self.comparison.reason(peers).or(self.keys.reason())
    }

    /// Returns a warning for each setting that differs between this node and a linked peer, and
    /// those about encryption keys.
    pub(super) fn warnings(&self, peers: &Peers) -> Vec<OperatorWarning> {
        let mut found = self.comparison.warnings(peers);
        found.extend(self.keys.warnings(peers));
        found
    }

    pub(super) fn check_invariants(&self, own: &Settings) {
        self.root_reset.check_invariants();
        self.keys.check_invariants(own);
    }
}
