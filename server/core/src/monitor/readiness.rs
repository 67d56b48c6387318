//! The reasons why a node is not ready, with advice for the operator. A node is *ready* when it has
//! all its data and a quorum; `Unready` says why one group does not. The HTTP health endpoints, the
//! status report, the metrics, the log and a process supervisor all show this one form, so they
//! agree.
//!
//! The health endpoints need no login, so a reason contains no stream or topic names: only codes,
//! counts and numeric group ids. Its size is bounded, however many groups there are.

use std::fmt;

use biplane_journal::DiskError;
use biplane_vsr::Unready;
use biplane_wire::GroupId;
use serde::Serialize;

use super::OperatorWarning;
use super::planes::group_number;

/// The most groups that are listed for one reason.
const GROUPS_LISTED_MAX: usize = 10;

/// What a reason is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Readiness has not been computed yet.
    Starting,
    /// The node was asked to stop.
    Stopping,
    /// The data folder has too little free space.
    DiskFull,
    /// The node's disk hangs or fails.
    DiskStalled,
    /// Another program has deleted or replaced a data file.
    FileLost,
    /// The node's settings differ from its peers', or its data folder is an old copy.
    Settings,
    /// The metadata group is not ready, or this node does not lead it.
    Metadata,
    /// Some partition groups are not ready.
    Partitions,
}

/// One reason for which a node is not ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reason {
    #[serde(skip)]
    cause: Cause,
    /// `node`, `metadata` or `partitions`.
    pub scope: &'static str,
    /// A stable identifier for programs.
    pub code: &'static str,
    /// The number of groups with this reason, or 1 for a reason of the node.
    pub count: u64,
    /// The first few of those groups, in the form that `biplane recover` accepts.
    pub(crate) groups: Vec<String>,
    /// An explanation for people.
    pub(crate) message: String,
    /// Whether the problem lasts until an operator acts.
    pub needs_operator: bool,
    /// What an operator can do.
    pub(crate) advice: Option<String>,
}

impl Reason {
    fn of_node(cause: Cause, code: &'static str, message: &str) -> Self {
        Self {
            cause,
            scope: "node",
            code,
            count: 1,
            groups: Vec::new(),
            message: message.to_owned(),
            needs_operator: false,
            advice: None,
        }
    }

    /// Returns the reason for a disk that fails with `failure`, or that hangs if there is none.
    fn of_stall(failure: Option<&DiskError>) -> Self {
        let (message, advice) = match failure {
            Some(error) => (
                format!("the disk of the data folder refuses what was acknowledged ({error})"),
                "let the node's user write that path (chown, chmod, a writable mount), or check \
                 the disk; the node tries again, and a stop would lose those messages",
            ),
            None => (
                "a write or a sync of the data folder's disk is overdue by a heartbeat timeout"
                    .to_owned(),
                "check the disk; the node goes on when it has caught up",
            ),
        };
        Self {
            needs_operator: failure.is_some(),
            advice: Some(advice.to_owned()),
            ..Self::of_node(Cause::DiskStalled, "disk_stalled", &message)
        }
    }

    fn of_groups(cause: Cause, why: Unready, count: u64, groups: &[GroupId]) -> Self {
        let groups: Vec<String> = groups.iter().copied().map(group_number).collect();
        Self {
            cause,
            scope: match cause {
                Cause::Metadata => "metadata",
                _ => "partitions",
            },
            code: why.code(),
            count,
            message: why.to_string(),
            needs_operator: why.needs_operator() || why == Unready::StateWithheld,
            advice: advice(why, count, &groups),
            groups,
        }
    }
}

/// Returns what an operator can do about `count` groups that are not ready for this reason.
fn advice(why: Unready, count: u64, groups: &[String]) -> Option<String> {
    let command = match groups {
        // If the metadata group has lost its quorum, partitions may have lost theirs too without
        // being listed. So the advice is the command for all groups.
        [group] if group == "metadata" => "`biplane recover force-lead` (for this group alone: \
                                           `biplane recover force-lead metadata`)"
            .to_owned(),
        [group] if count == 1 => format!("`biplane recover force-lead {group}`"),
        _ => "`biplane recover force-lead GROUP` (without GROUP: for all such groups)".to_owned(),
    };
    match why {
        Unready::AwaitingPeers => Some("start the nodes that are down".to_owned()),
        // A node that kept its data may not know that its peers have lost theirs.
        Unready::NoPrimary | Unready::NoQuorum if groups == ["metadata"] => Some(
            "if this lasts, start the nodes that are down, check the network, and ask the other \
             nodes for their reasons"
                .to_owned(),
        ),
        Unready::DirectoryMissing => Some(format!(
            "start any nodes that are down; if this lasts, stop the node and put the directory \
             back (streams/STREAM/topics/TOPIC/partitions/PARTITION; is its disk mounted?), or \
             accept the loss of its messages with {command}; then start the node"
        )),
        Unready::StateWithheld => {
            Some("run `biplane refill` with the --address of this node".to_owned())
        }
        Unready::Unavailable => Some(
            "let the node's user read and write that path (chown, chmod, a writable mount); \
             nothing was moved, and the node tries again every 2 s"
                .to_owned(),
        ),
        Unready::Damaged => Some(
            "if this lasts, start the nodes that are down; `biplane status` names the offsets"
                .to_owned(),
        ),
        Unready::DamageUnrepaired => Some(format!(
            "`biplane status` names the offsets. Stop the node, put a good copy of the file back \
             or accept the loss with `biplane recover accept-damage {}`, and start it again",
            groups.join(" ")
        )),
        _ if why.needs_operator() => Some(format!(
            "stop the node that has the most data, run {command} there and start it again; writes \
             that it lacks are lost"
        )),
        _ => None,
    }
}

/// All reasons why a node is not ready at one moment. A ready node has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Readiness {
    reasons: Vec<Reason>,
}

/// The facts about the node itself that affect readiness, apart from its groups.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeConditions<'a> {
    pub(crate) stopping: bool,
    pub(crate) disk_full: bool,
    /// A sentence about a data file that another program has deleted or replaced.
    pub(crate) lost_file: Option<&'a str>,
    pub(crate) disk_stalled: bool,
    /// The error of a stalled disk, or `None` if the disk only hangs.
    pub(crate) disk_failure: Option<&'a DiskError>,
    /// A mismatch with the peers that makes this node unusable, such as a different setting or an
    /// old copy of the data folder.
    pub(crate) peer_mismatch: Option<&'a OperatorWarning>,
}

impl Default for Readiness {
    fn default() -> Self {
        let starting = Reason::of_node(Cause::Starting, "starting", "the node is starting");
        Self {
            reasons: vec![starting],
        }
    }
}

impl Readiness {
    /// Collects the reasons of the node, the metadata group and the partitions. Partitions with the
    /// same reason share one entry.
    pub(crate) fn of(
        node: NodeConditions<'_>,
        metadata: Option<Unready>,
        partitions: impl Iterator<Item = (GroupId, Unready)>,
    ) -> Self {
        let mut reasons = Vec::new();
        if node.stopping {
            let message = "the node is stopping";
            reasons.push(Reason::of_node(Cause::Stopping, "stopping", message));
        }
        if let Some(loss) = node.lost_file {
            let advice = "the node refuses writes until it restarts. Keep cleanup jobs out of the \
                data folder, and see docs/operations.md, \"Files are deleted while a node runs\"";
            reasons.push(Reason {
                needs_operator: true,
                advice: Some(advice.to_owned()),
                ..Reason::of_node(Cause::FileLost, "file_lost", loss)
            });
        }
        if node.disk_full {
            let message =
                "the disk of the data folder has too little free space, or too few inodes";
            reasons.push(Reason {
                needs_operator: true,
                advice: Some("delete or purge topics, or grow the file system".to_owned()),
                ..Reason::of_node(Cause::DiskFull, Unready::DiskFull.code(), message)
            });
        }
        reasons.extend(
            node.disk_stalled
                .then(|| Reason::of_stall(node.disk_failure)),
        );
        if let Some(setting) = node.peer_mismatch {
            reasons.push(Reason {
                needs_operator: true,
                advice: Some(setting.advice.to_owned()),
                ..Reason::of_node(Cause::Settings, setting.code, &setting.message)
            });
        }
        if let Some(why) = metadata {
            let group = [GroupId::METADATA];
            reasons.push(Reason::of_groups(Cause::Metadata, why, 1, &group));
        }
        let mut found: Vec<(Unready, u64, Vec<GroupId>)> = Vec::new();
        for (group, why) in partitions {
            match found.iter_mut().find(|(known, ..)| *known == why) {
                Some((_, count, groups)) => {
                    *count += 1;
                    if groups.len() < GROUPS_LISTED_MAX {
                        groups.push(group);
                    }
                }
                None => found.push((why, 1, vec![group])),
            }
        }
        found.sort_by_key(|(why, ..)| (!why.needs_operator(), why.code()));
        for (why, count, groups) in found {
            reasons.push(Reason::of_groups(Cause::Partitions, why, count, &groups));
        }
        Self { reasons }
    }

    /// Adds the path and the error to the reason of partitions that are unavailable, which means
    /// that their files cannot be accessed.
    pub(super) fn with_unavailable(mut self, cause: Option<&str>) -> Self {
        let is_unavailable = |reason: &&mut Reason| reason.code == Unready::Unavailable.code();
        if let Some((reason, cause)) = self.reasons.iter_mut().find(is_unavailable).zip(cause) {
            reason.message = format!("{} ({cause})", reason.message);
            reason.needs_operator = true;
        }
        self
    }

    /// Rewords the reason for missing directories, if `count` of them exist but are *foreign*: they
    /// belong to another history or partition. The advice names `biplane recover adopt`, which
    /// makes the node accept a directory of the same partition from another history.
    pub(super) fn with_foreign(mut self, count: u64) -> Self {
        let is_missing = |reason: &&mut Reason| reason.code == Unready::DirectoryMissing.code();
        let Some(reason) = self
            .reasons
            .iter_mut()
            .find(is_missing)
            .filter(|_| count > 0)
        else {
            return self;
        };
        let why = "of another history or partition, such as one from a restored node";
        reason.message = if count < reason.count {
            format!("{}, and for {count} of them it is {why}", reason.message)
        } else {
            format!("the partition's directory is {why}")
        };
        let advice = "start any nodes that are down; if this lasts, stop the node, and see what \
                      `biplane verify` says of each directory. Put the node's own back, or keep a \
                      copy of the same partition with `biplane recover adopt`";
        reason.advice = Some(advice.to_owned());
        self
    }

    /// Adds why a replica link fails to the reason of a metadata group that lacks its peers. That
    /// `advice` replaces the general one about stopped nodes and the network.
    pub fn with_link_failure(mut self, failure: &str, advice: &str) -> Self {
        let codes = [
            Unready::NoPrimary,
            Unready::NoQuorum,
            Unready::AwaitingPeers,
        ];
        let codes = codes.map(|why| why.code());
        let lacks_peers =
            |it: &&mut Reason| it.cause == Cause::Metadata && codes.contains(&it.code);
        if let Some(reason) = self.reasons.iter_mut().find(lacks_peers) {
            reason.message = format!("{}; {failure}", reason.message);
            reason.advice = Some(advice.to_owned());
        }
        self
    }

    pub fn reasons(&self) -> &[Reason] {
        &self.reasons
    }

    /// Whether the node has all its data and a quorum.
    pub fn is_ready(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Whether the node has finished starting, and has opened all its groups.
    pub(super) fn has_opened_groups(&self) -> bool {
        let opens = |it: &Reason| it.cause == Cause::Starting || it.code == Unready::Opening.code();
        !self.reasons.iter().any(opens)
    }

    /// Keeps only the reasons for which a load balancer should avoid the node. Partitions and disks
    /// do not count, because one stuck partition, or full disks, would take all nodes out at once.
    pub fn for_serving(&self) -> Self {
        let counts = |reason: &&Reason| {
            !matches!(reason.cause, Cause::Partitions | Cause::DiskStalled)
                && reason.code != Unready::DiskFull.code()
        };
        Self {
            reasons: self.reasons.iter().filter(counts).cloned().collect(),
        }
    }

    /// Adds the reason of a node that does not lead the metadata group.
    pub fn for_leading(mut self, leads: bool) -> Self {
        let message = "the node does not lead the metadata group";
        let backup = (!leads).then(|| Reason::of_node(Cause::Metadata, "not_primary", message));
        self.reasons.extend(backup);
        self
    }

    /// Whether both have the same reasons, ignoring which groups they affect.
    pub(crate) fn has_codes_of(&self, other: &Self) -> bool {
        let key = |reason: &Reason| (reason.cause, reason.code);
        let (own, theirs) = (self.reasons.iter(), other.reasons.iter());
        own.map(key).eq(theirs.map(key))
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, reason) in self.reasons.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{} {}", reason.scope, reason.code)?;
            if reason.cause == Cause::Partitions {
                write!(f, " ({})", reason.count)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partitions(count: u32, why: Unready) -> impl Iterator<Item = (GroupId, Unready)> {
        (0..count).map(move |partition| (GroupId::partition(1, 2, partition).unwrap(), why))
    }

    fn none() -> impl Iterator<Item = (GroupId, Unready)> {
        std::iter::empty()
    }

    #[test]
    fn many_groups_make_few_reasons() {
        let groups = partitions(5000, Unready::Refilling).chain(partitions(1, Unready::QuorumLost));
        let readiness = Readiness::of(NodeConditions::default(), None, groups);
        assert_eq!(
            readiness.to_string(),
            "partitions quorum_lost (1), partitions refilling (5000)"
        );
        let [lost, refilling] = readiness.reasons() else {
            panic!("{readiness:?}");
        };
        assert_eq!(refilling.groups.len(), GROUPS_LISTED_MAX);
        assert_eq!(refilling.advice, None);
        let advice = lost.advice.as_deref().unwrap();
        assert!(advice.contains("`biplane recover force-lead 1/2/0`"));
    }

    #[test]
    fn only_metadata_and_a_stop_keep_a_node_from_serving() {
        let well = NodeConditions::default();
        assert!(Readiness::of(well, None, none()).is_ready());
        assert!(!Readiness::default().for_serving().is_ready());
        let disk_full = NodeConditions {
            disk_full: true,
            ..well
        };
        let degraded = Readiness::of(disk_full, None, partitions(1, Unready::NoPrimary));
        assert!(!degraded.is_ready() && degraded.for_serving().is_ready());
        let stopping = NodeConditions {
            stopping: true,
            ..well
        };
        for (node, metadata) in [(stopping, None), (well, Some(Unready::NoQuorum))] {
            assert!(
                !Readiness::of(node, metadata, none())
                    .for_serving()
                    .is_ready()
            );
        }
    }

    #[test]
    fn every_reason_that_needs_an_operator_names_the_command() {
        for why in [Unready::QuorumLost, Unready::DirectoryMissing] {
            let readiness = Readiness::of(NodeConditions::default(), Some(why), partitions(3, why));
            for reason in readiness.reasons() {
                let advice = reason.advice.as_deref().unwrap();
                assert!(reason.needs_operator && advice.contains("biplane recover force-lead"));
            }
        }
    }
}
