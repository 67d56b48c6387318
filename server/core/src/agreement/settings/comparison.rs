//! Compares this node's settings with its peers', and decides what a difference means.
//!
//! An empty node can still be kept out of the cluster or corrected. A node with data is needed for
//! quorums, so it gives up only what the difference makes unsafe.
//!
//! | What differs | An empty node | A node with data |
//! |---|---|---|
//! | number of nodes | treats that peer as down | the same |
//! | key | waits, unless half of the peers with data agree | serves no messages if outvoted |
//! | root user | stores that of a peer with data | warns |
//!
//! At a first boot, an empty node counts only the peers that agree in all three.
//!
//! The *key* is the one that encrypts messages, and a node is *outvoted* if a majority shares
//! another key. Root's *first* password is the one from a node's configuration, which is not
//! replicated.

use biplane_vsr::{Quorums, ReplicaSet};

use super::keys::Keys;
use super::root_user::RootCredentials;
use crate::Output;
use crate::agreement::peers::{Peer, Peers};
use crate::agreement::report::{Report, Settings};
use crate::monitor::OperatorWarning;

/// Which peers differ in each setting, and what this node does about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SettingsComparison {
    pub(super) other_node_count: ReplicaSet,
    other_key: ReplicaSet,
    other_root: ReplicaSet,
    /// The peers whose answers an empty replica counts, when it asks whether the cluster has data.
    pub(super) trusted: ReplicaSet,
    /// Whether an empty replica may act on those answers yet, by a first boot or a refill.
    pub(super) may_conclude: bool,
    /// Whether a majority has another key, or the key has changed to one that this node lacks. This
    /// node must then neither encrypt nor decrypt.
    pub(super) cluster_uses_other_key: bool,
    /// Whether this node, and not its peers, is the one that the operator should correct.
    is_misconfigured: bool,
}

impl SettingsComparison {
    /// The result before any report has arrived.
    pub(super) const NONE: Self = Self {
        other_node_count: ReplicaSet::EMPTY,
        other_key: ReplicaSet::EMPTY,
        other_root: ReplicaSet::EMPTY,
        trusted: ReplicaSet::EMPTY,
        may_conclude: true,
        cluster_uses_other_key: false,
        is_misconfigured: false,
    };

    /// Compares the settings. It starts any password checks that it needs, and does not trust the
    /// peers concerned at a first boot until those have ended.
    pub(super) fn of(
        peers: &Peers,
        keys: &Keys,
        root: &mut RootCredentials,
        own: OwnState,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Self {
        let settings = peers.settings();
        let other_node_count = peers.with_report(|it| it.settings.nodes != settings.nodes);
        let same = peers.with_report(|_| true).minus(other_node_count);
        let with_data = peers.with_report(|it| it.condition.has_data);
        let is_first_boot = own.is_empty && with_data.is_empty();
        let other_key = peers
            .with_report(|report| {
                if is_first_boot {
                    report.settings.key != settings.key
                } else {
                    // Keys can be rotated, so later they differ only if either node lacks one that
                    // the other uses.
                    keys.differs(settings, report)
                }
            })
            .minus(other_node_count);
        // These are the peers from which an empty node could be refilled.
        let donors = with_data.minus(other_node_count);
        let mut comparison = Self {
            other_node_count,
            other_key,
            trusted: same,
            ..Self::NONE
        };
        let reports = |set: ReplicaSet| {
            let of_set = peers.iter().filter(move |it| set.contains(it.id));
            of_set.filter_map(|it| Some((it.id, it.report.as_ref()?)))
        };
        if own.is_empty && !donors.is_empty() {
            comparison.is_misconfigured = 2 * donors.minus(other_key).len() < donors.len();
            let has_root = root.adopt(settings, reports(donors).map(|it| &it.1.settings), now, out);
            comparison.may_conclude = has_root && !comparison.is_misconfigured;
            return comparison;
        }
        let mut undecided = ReplicaSet::EMPTY;
        for (id, report) in reports(same) {
            // Only first passwords can differ. A changed password is replicated, and an empty peer
            // adopts the root user of this node if this node has data.
            let is_first = report.condition.has_first_root && own.has_first_root;
            if is_first && (own.is_empty || report.condition.has_data) {
                match root.differs(settings, &report.settings, out) {
                    Some(false) => {}
                    Some(true) => _ = comparison.other_root.insert(id),
                    None => _ = undecided.insert(id),
                }
            }
        }
        if own.is_empty {
            let differing = other_key.union(comparison.other_root);
            comparison.trusted = same.minus(differing).minus(undecided);
            // A peer with data, also a foreign one, prevents a first boot. An Apache Iggy peer
            // sends no reports, so the replica is left to judge by its answers.
            let is_first = with_data.is_empty() && !peers.iter().any(Peer::is_foreign);
            comparison.may_conclude = is_first || peers.iter().any(|it| it.is_older());
            comparison.is_misconfigured = !differing.union(other_node_count).is_empty();
        } else {
            let shares_key = |one: &Report| {
                reports(other_key)
                    .filter(|(_, other)| other.settings.key == one.settings.key)
                    .count()
            };
            let majority = Quorums::new(settings.nodes).view_change;
            let is_majority = |report: &Report| shares_key(report) >= majority.into();
            comparison.cluster_uses_other_key = reports(other_key)
                .any(|(_, report)| is_majority(report) || keys.has_missed_change(settings, report));
            comparison.is_misconfigured =
                comparison.cluster_uses_other_key || other_node_count.len() > same.len() + 1;
        }
        comparison
    }

    /// Returns why this node is not ready, if it is the misconfigured one.
    pub(super) fn reason(&self, peers: &Peers) -> Option<OperatorWarning> {
        self.is_misconfigured.then(|| {
            self.differences(peers, ReplicaSet::EMPTY)
                .into_iter()
                .next()
        })?
    }

    /// Returns a warning for each setting that differs between this node and a linked peer.
    pub(super) fn warnings(&self, peers: &Peers) -> Vec<OperatorWarning> {
        let absent = peers.matching(|_| true).minus(peers.linked());
        let mut found = self.differences(peers, absent);
        // All nodes use the lowest limit on prepares in flight, so a difference in it does no harm.
        let limits = peers.settings().limits.iter();
        for (key, own) in limits.filter(|(key, _)| *key != Settings::PIPELINE_DEPTH) {
            let differs = |it: &Report| it.settings.limits.get(key).is_some_and(|it| it != own);
            let advice = "give all nodes the same value, and restart them one by one";
            found.extend(notice(
                key,
                peers.with_report(differs).minus(absent),
                advice,
            ));
        }
        let differs = |it: &Report| it.settings.compresses != peers.settings().compresses;
        found.extend(notice(
            "partition.compress",
            peers.with_report(differs).minus(absent),
            "give all nodes the same value: a node without it needs more disk space than its peers",
        ));
        let differs = |it: &Report| it.settings.persists != peers.settings().persists;
        found.extend(notice(
            "partition.default_durability",
            peers.with_report(differs).minus(absent),
            "give all nodes the same value: a new topic gets that of the metadata primary",
        ));
        found
    }

    /// Describes the differences in roster, key and root user, ignoring the peers in `left_out`.
    fn differences(&self, peers: &Peers, left_out: ReplicaSet) -> Vec<OperatorWarning> {
        let count = format!(
            "the number of nodes in cluster.nodes ({} here)",
            peers.settings().nodes
        );
        let rows = [
            (
                count.as_str(),
                self.other_node_count,
                "stop no other node; start the node that has the wrong roster with the right one \
                 and --fresh",
            ),
            (
                "encryption.enabled, encryption.key or encryption.previous_keys",
                self.other_key,
                "restart the node that lacks a key of its cluster with the keys of the others; if \
                 it refuses, with --fresh too",
            ),
        ];
        let serious = rows.into_iter().filter_map(|(what, nodes, advice)| {
            let notice = notice(what, nodes.minus(left_out), advice)?;
            Some(OperatorWarning {
                is_serious: true,
                ..notice
            })
        });
        let advice = "in a running cluster change root's password once, which replicates it; for \
                      another name, or before the first boot, start the node that is wrong with \
                      the right IGGY_ROOT_USERNAME and IGGY_ROOT_PASSWORD and --fresh";
        serious
            .chain(notice(
                "the root user",
                self.other_root.minus(left_out),
                advice,
            ))
            .collect()
    }
}

/// The facts about this node that the comparison uses.
#[derive(Clone, Copy)]
pub(super) struct OwnState {
    /// Whether the metadata replica has neither log nor state.
    pub(super) is_empty: bool,
    /// Whether root's password has never been changed.
    pub(super) has_first_root: bool,
}

/// Builds the warning that `what` differs from these nodes, or returns `None` if there are none.
fn notice(what: &str, nodes: ReplicaSet, advice: &'static str) -> Option<OperatorWarning> {
    let ids: Vec<String> = nodes.iter().map(|it| it.0.to_string()).collect();
    let message = format!(
        "{what} differs between this node and replica {}",
        ids.join(", ")
    );
    (!ids.is_empty()).then(|| OperatorWarning::new("settings_differ", message, advice))
}
