//! Decides which key this node may encrypt with, and how long an earlier key is still needed.
//!
//! Every replica must be able to decrypt every message, also during a rolling change of the key. So
//! a new key enters the [record](UsedKeys) of used keys only once every peer has reported that it
//! can decrypt with it. From then on, a node that lacks the key counts as misconfigured, and an
//! absent peer no longer delays anything. Keys are named by their fingerprints, which are hashes.
//!
//! The record has a *period* of use for each key. A key is *current* until its period ends, and
//! *required* until the operator has retired it.
//!
//! To *retire* a key is to give up the messages under it, so that a node may start without it. A
//! key is *unneeded* once those messages are gone.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use biplane_journal::{DiskCompletion, DiskRequest, DiskView};
use biplane_vsr::ReplicaSet;
use biplane_vsr::constants::ticks_from_secs;
use tracing::info;

use crate::agreement::peers::{Peer, Peers};
use crate::agreement::report::{Report, Settings};
use crate::agreement::small_file::{FileQueue, SmallFile};
use crate::monitor::{OperatorWarning, Planes};
use crate::network::Moment;
use crate::used_keys::{KeyPeriod, KeyReport, OtherKeys, UsedKeys};

/// The pause between two scans of all partitions for messages under earlier keys.
const SCAN_TICKS: u64 = ticks_from_secs(1);

/// Why the node does not encrypt with its configured key yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// The node has several keys, and has not heard yet which of them its cluster uses.
    Cluster,
    /// These peers have not reported that they have the key.
    Peers(ReplicaSet),
    /// The feature level does not allow a change of the key.
    Level,
    /// The record with the key is not durable yet.
    Disk,
}

/// The facts about this node that decide whether it may begin to use a key.
#[derive(Clone, Copy)]
pub(super) struct KeyPreconditions {
    /// Whether the node has data and hears a majority, so that it would know of any key in use.
    pub(super) is_informed: bool,
    /// Whether the feature level allows a second key.
    pub(super) may_change: bool,
}

/// The keys that the cluster has used, and whether this node may encrypt.
#[derive(Debug)]
pub(in crate::agreement) struct Keys {
    used: UsedKeys,
    file: SmallFile<UsedKeys>,
    /// The keys that the operator has given up in `encryption.retired_keys`.
    retired: BTreeSet<String>,
    wait: Option<Wait>,
    /// The tick of the next scan of the partitions.
    scan_due: u64,
}

impl Keys {
    /// Reads the record at a start. `others` has the keys besides the one that encrypts.
    pub(super) fn read(disk: &dyn DiskView, own: &Settings, others: OtherKeys) -> Self {
        let stored = UsedKeys::read(disk);
        let mut used = stored.clone().with(&others.found);
        if used.is_empty() && own.previous_keys.is_empty() {
            used = used.with(&own.key);
        }
        for (key, usage) in &mut used.0 {
            // A used key that the node lacks must be retired, or the node would have refused to
            // start.
            usage.is_retired = !own.has_key(key);
        }
        let is_current = own.key.as_ref().is_none_or(|key| used.is_current(key));
        Self {
            used,
            file: SmallFile::new(UsedKeys::path(), FileQueue::UsedKeys, stored),
            retired: others.retired,
            scan_due: 0,
            wait: (!is_current).then_some(Wait::Cluster),
        }
    }

    pub(in crate::agreement) fn used(&self) -> &UsedKeys {
        &self.used
    }

    #[inline]
    pub(in crate::agreement) fn may_encrypt(&self) -> bool {
        self.wait.is_none()
    }

    /// Whether the node should give up its primaries, because it may not encrypt, and its wait may
    /// need an operator to end.
    pub(super) fn must_leave(&self) -> bool {
        matches!(self.wait, Some(Wait::Peers(_) | Wait::Level))
    }

    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.on_completion(done, now);
    }

    /// Whether either node lacks a key that the other one uses.
    pub(super) fn differs(&self, own: &Settings, peer: &Report) -> bool {
        let theirs = &peer.settings;
        let (Some(own_key), Some(their_key)) = (&own.key, &theirs.key) else {
            return own.key != theirs.key;
        };
        let is_theirs_used = peer
            .used_keys
            .as_ref()
            .is_none_or(|used| used.is_current(their_key));
        is_theirs_used && !own.has_key(their_key)
            || self.used.is_current(own_key) && !theirs.has_key(own_key)
            || self.lacks_required(own, peer)
    }

    /// Whether the peer shows that this node's own cluster has used a key which the node lacks.
    pub(super) fn has_missed_change(&self, own: &Settings, peer: &Report) -> bool {
        // Two records are related if they share a key, or neither has any.
        peer.used_keys
            .as_ref()
            .is_some_and(|used| used.is_related(&self.used))
            && self.lacks_required(own, peer)
    }

    /// Whether the peer's record requires a key that this node neither has, has retired nor knows.
    fn lacks_required(&self, own: &Settings, peer: &Report) -> bool {
        let mut required = peer.used_keys.iter().flat_map(UsedKeys::required);
        required.any(|key| {
            !own.has_key(key) && !self.retired.contains(key) && !self.used.0.contains_key(key)
        })
    }

    /// Merges the peers' records, and begins to use the configured key if that is allowed. Returns
    /// the write of the record, if one is due.
    pub(super) fn update(
        &mut self,
        peers: &Peers,
        node: KeyPreconditions,
        now: u64,
    ) -> Option<DiskRequest> {
        let own = peers.settings();
        let key = own.key.as_ref()?;
        // Only the reports of peers with the same history and the same roster count.
        for report in peers.iter().filter_map(Peer::same_history_report) {
            if report.condition.has_data && report.settings.nodes == own.nodes {
                self.merge(own, report);
            }
        }
        // Forget the oldest retired keys, so that the record fits into a node report.
        self.used.trim();
        let has_encrypted = self.may_encrypt() && self.used.is_current(key);
        self.wait = self.obstacle(key, peers, node);
        if self.wait.is_none() && !self.used.is_current(key) {
            info!(
                fingerprint = key,
                "the node begins to encrypt with this key; standby hosts need it too"
            );
            // A key gets a period with a higher `number` when the cluster returns to it, so that
            // the new period wins a merge with the ended one.
            let period = &mut self.used.0.entry(key.clone()).or_default().period;
            *period = KeyPeriod {
                number: period
                    .number
                    .saturating_add(period.ended_at.is_some().into()),
                ..KeyPeriod::default()
            };
        }
        // A cluster that has only ever used one key (`is_unchanged`) needs no file.
        if self.used.is_unchanged() {
            return None;
        }
        // The record must be durable before the first message under a new key exists.
        if !has_encrypted && !self.file.stored().is_current(key) {
            self.wait = self.wait.or(Some(Wait::Disk));
        }
        self.file.store(&self.used, UsedKeys::encode, now)
    }

    /// Merges a peer's record. A key that this node lacks stays out unless it is retired, so that a
    /// peer's wrong key cannot make this node refuse its next start.
    fn merge(&mut self, own: &Settings, peer: &Report) {
        let only_key;
        let theirs = match &peer.used_keys {
            Some(used) => used,
            None => {
                only_key = UsedKeys::default().with(&peer.settings.key);
                &only_key
            }
        };
        for (key, usage) in &theirs.0 {
            let is_retired = usage.is_retired || self.retired.contains(key);
            if own.has_key(key) || is_retired || self.used.0.contains_key(key) {
                let known = self.used.0.entry(key.clone()).or_default();
                known.period = known.period.max(usage.period);
                known.is_retired = !own.has_key(key);
            }
        }
    }

    /// Returns why `key` may not enter the record yet.
    fn obstacle(&self, key: &str, peers: &Peers, node: KeyPreconditions) -> Option<Wait> {
        if self.used.is_current(key) {
            return None;
        }
        if self.used.is_empty() {
            return (!node.is_informed).then_some(Wait::Cluster);
        }
        let has_key = |report: &Report| report.settings.has_key(key);
        let lacking = peers.matching(|peer| !peer.same_history_report().is_some_and(has_key));
        if lacking.is_empty() {
            (!node.may_change).then_some(Wait::Level)
        } else {
            Some(Wait::Peers(lacking))
        }
    }

    /// Ends the period of each key that is no node's `encryption.key` any more, and marks an ended
    /// key as unneeded once all its messages are gone. The caller must be the metadata primary and
    /// pass its readiness check, since only then does it know enough about all partitions.
    pub(super) fn scan_for_unneeded_keys(
        &mut self,
        peers: &Peers,
        planes: Planes<'_>,
        now: Moment,
    ) {
        if self.used.is_unchanged() || now.tick < self.scan_due {
            return;
        }
        self.scan_due = now.tick + SCAN_TICKS;
        let of_peers = peers
            .iter()
            .map(|peer| Some(&peer.same_history_report()?.settings));
        // While a node is absent or waits, its operator may still go back to the earlier key. This
        // is then `None`, and no period ends.
        let chosen: Option<Vec<&String>> = of_peers
            .chain([Some(peers.settings())])
            .map(|node| node?.key.as_ref().filter(|key| self.used.is_current(key)))
            .collect();
        for (key, usage) in &mut self.used.0 {
            let period = &mut usage.period;
            if let Some(end) = period.ended_at {
                period.is_unneeded =
                    period.is_unneeded || retained(planes).all(|times| *times.start() > end);
            } else if chosen.as_ref().is_some_and(|keys| !keys.contains(&key)) {
                // A clock that was ahead may have left timestamps in the future.
                let newest = retained(planes).map(|times| *times.end());
                period.ended_at = Some(newest.fold(now.micros, u64::max));
            }
        }
    }

    /// Returns why this node is not ready, if it waits for its peers or for the feature level.
    pub(super) fn reason(&self) -> Option<OperatorWarning> {
        let (why, advice) = match self.wait? {
            Wait::Cluster | Wait::Disk => return None,
            Wait::Peers(lacking) => {
                let ids = Vec::from_iter(lacking.iter().map(|id| id.to_string()));
                let subject = match &ids[..] {
                    [id] => format!("replica {id} has"),
                    _ => format!("replicas {} have", ids.join(", ")),
                };
                (
                    format!("{subject} not reported it"),
                    "start the nodes that are down; if one lacks the key, swap this node's keys \
                     back, and first add the new key to encryption.previous_keys on every node",
                )
            }
            Wait::Level => (
                "a change of the key needs feature level 3".to_owned(),
                "swap this node's keys back; upgrade and start all nodes",
            ),
        };
        let message =
            format!("the node neither leads nor encrypts: its encryption.key is new, and {why}");
        Some(OperatorWarning::new("key_not_shared", message, advice))
    }

    /// Returns the warnings about keys. None is serious, because a change of the key and the
    /// retirement of a lost one pass through these states, and wait for a healthy cluster there.
    pub(super) fn warnings(&self, peers: &Peers) -> Vec<OperatorWarning> {
        let keys = self.used.0.iter();
        let needed = keys.filter(|(_, usage)| usage.is_retired && !usage.period.is_unneeded);
        let retired = needed.map(|(key, _)| {
            let message = format!(
                "retained messages may need the retired encryption key {key}; polls fail at them"
            );
            let advice = "add the key to encryption.previous_keys again; if it is lost, move \
                          consumers past its messages, or purge their topics";
            OperatorWarning::new("retired_key_needed", message, advice)
        });
        retired.chain(self.old_key_warning(peers)).collect()
    }

    /// Warns if new messages may get a key that another one was meant to replace.
    fn old_key_warning(&self, peers: &Peers) -> Option<OperatorWarning> {
        let own = peers.settings();
        let key = own.key.as_ref().filter(|_| self.may_encrypt())?;
        let warning = |message, advice| OperatorWarning::new("old_key_in_use", message, advice);
        if self.used.has_returned_to(key) {
            return Some(warning(
                format!("this node encrypts with the key {key} again, which had been replaced"),
                "restart the node with the newer key as encryption.key, and this one in \
                 encryption.previous_keys; if you meant to go back, retire the newer key",
            ));
        }
        // The record does not say which of two current keys is the older one. A peer's key that
        // this node lacks is a difference in the settings, which has its own warning.
        let is_other = |other: &String| other != key && own.has_key(other);
        let others = peers.matching(|peer| {
            let theirs = peer
                .same_history_report()
                .and_then(|it| it.settings.key.as_ref());
            theirs.is_some_and(|theirs| is_other(theirs) && self.used.is_current(theirs))
        });
        let ids = Vec::from_iter(others.iter().map(|id| id.to_string())).join(", ");
        (!others.is_empty()).then(|| {
            warning(
                format!(
                    "this node encrypts with the key {key}, and replica {ids} with another; new \
                     messages get the key of the node that leads"
                ),
                "complete the change of the key: give all nodes the same encryption.key, and \
                 give standby hosts both keys",
            )
        })
    }

    /// Describes each configured or used key, for `biplane status`.
    pub(in crate::agreement) fn report(&self, own: &Settings) -> Vec<KeyReport> {
        let configured = own.key.iter().chain(&own.previous_keys);
        let all: BTreeSet<&String> = configured.chain(self.used.0.keys()).collect();
        let describe = |key: &String| KeyReport {
            fingerprint: key.clone(),
            role: if own.key.as_ref() == Some(key) {
                if self.may_encrypt() {
                    "encrypts"
                } else {
                    "waits"
                }
            } else if own.has_key(key) {
                "decrypts"
            } else {
                "retired"
            },
            was_used: self.used.0.contains_key(key),
            may_be_needed: self
                .used
                .0
                .get(key)
                .is_some_and(|usage| !usage.period.is_unneeded),
        };
        all.into_iter().map(describe).collect()
    }

    pub(super) fn check_invariants(&self, own: &Settings) {
        assert!(
            self.used.required().all(|key| own.has_key(key)),
            "a node can start again with the keys that it has"
        );
        assert!(
            !self.may_encrypt() || own.key.iter().all(|key| self.used.is_current(key)),
            "a node encrypts only with a recorded key"
        );
    }
}

/// Returns bounds on the timestamps of each partition that has messages. A partition whose data
/// this node lacks counts as having messages of time 0, so that it keeps every key needed.
fn retained(planes: Planes<'_>) -> impl Iterator<Item = RangeInclusive<u64>> {
    planes.metadata.state().topology().filter_map(move |spec| {
        let plane = planes.partitions.of(spec.group);
        if plane.has_data(spec.group) {
            plane.retained_timestamps(spec.group)
        } else {
            Some(0..=0)
        }
    })
}
