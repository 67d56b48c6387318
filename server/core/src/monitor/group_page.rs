//! Lists the partition groups for operators, with their names, primaries and status. The list is
//! filtered and paginated, because a node may have thousands of groups.

use std::fmt::Write as _;

use biplane_metadata_plane::state::streams::Topic;
use biplane_vsr::{Status, StatusView, TransferStage};
use biplane_wire::GroupId;
use serde::Serialize;

use super::core_report::{GroupReport, group_report};
use super::planes::Planes;

/// The most groups on one page.
pub(crate) const GROUPS_PAGE_MAX: usize = 200;

/// The filter and the page of a request for groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupQuery {
    /// A substring that `stream/topic/partition`, by name, must contain.
    pub name: String,
    /// Selects only the groups that this replica leads.
    pub primary: Option<u8>,
    /// Selects only the groups that are not open or not healthy on this node.
    pub troubled: bool,
    /// Selects only the groups that wait for `biplane refill`.
    pub state_withheld: bool,
    /// The number of matching groups to skip.
    pub from: usize,
    /// The number of groups to return.
    pub count: usize,
}

/// A page of groups as this node knows them, ordered by stream, topic and partition.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct GroupPage {
    /// The number of all partitions.
    pub(crate) total: usize,
    /// The number of partitions that match the filter.
    pub(crate) matched: usize,
    /// The number of matching groups before this page.
    pub(crate) from: usize,
    /// The groups on this page.
    pub(crate) groups: Vec<NamedGroup>,
}

/// A partition group with the names of its stream and topic.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct NamedGroup {
    stream: String,
    topic: String,
    partition: u32,
    /// The group's status, or `None` while this node has not opened it.
    #[serde(flatten)]
    report: Option<GroupReport>,
}

/// Whether the group is in status Normal, runs no state transfer, and has applied all committed
/// ops.
fn is_healthy(status: &StatusView) -> bool {
    status.status == Status::Normal
        && status.transfer_stage == TransferStage::Idle
        && status.commit_min == status.commit_max
}

/// Matches a substring against the names of a topic's partitions, without an allocation for each.
struct PartitionNameMatcher {
    /// `stream/topic/` in lowercase, followed by the partition number that was tested last.
    text: String,
    /// The length of `stream/topic/`.
    prefix: usize,
    /// Whether `stream/topic/` alone contains the substring, so that all partitions match.
    all: bool,
}

impl PartitionNameMatcher {
    fn new(stream: &str, topic: &str, wanted: &str) -> Self {
        let text = format!("{stream}/{topic}/").to_lowercase();
        Self {
            prefix: text.len(),
            all: text.contains(wanted),
            text,
        }
    }

    fn contain(&mut self, wanted: &str, partition: u32) -> bool {
        self.all || {
            self.text.truncate(self.prefix);
            let _ = write!(self.text, "{partition}");
            self.text.contains(wanted)
        }
    }
}

impl GroupQuery {
    /// Whether a group passes the filters on its status. `None` is a group that is not open here.
    fn matches_status(&self, status: Option<&StatusView>) -> bool {
        let led = self.primary.is_none_or(|wanted| {
            status
                .is_some_and(|status| status.status == Status::Normal && status.primary.0 == wanted)
        });
        let troubled = !self.troubled || !status.is_some_and(is_healthy);
        led && troubled
    }

    /// Whether the query depends on a group's state.
    fn needs_state(&self) -> bool {
        self.primary.is_some() || self.troubled || self.state_withheld
    }
}

impl Planes<'_> {
    /// Builds one page. It reads as little as possible of the groups on other pages, because it
    /// blocks the node's event loop.
    pub fn group_page(&self, query: &GroupQuery) -> GroupPage {
        let wanted = query.name.to_lowercase();
        let mut page = GroupPage {
            total: 0,
            matched: 0,
            from: query.from,
            groups: Vec::new(),
        };
        for stream in self.metadata.state().streams().by_id().values() {
            for topic in stream.topics().values() {
                self.add_topic(stream.id, &stream.name, topic, query, &wanted, &mut page);
            }
        }
        page
    }

    fn add_topic(
        &self,
        stream_id: u32,
        stream: &str,
        topic: &Topic,
        query: &GroupQuery,
        wanted: &str,
        page: &mut GroupPage,
    ) {
        let count = query.count.min(GROUPS_PAGE_MAX);
        let mut names = PartitionNameMatcher::new(stream, &topic.name, wanted);
        for partition in &topic.partitions {
            page.total += 1;
            if !names.contain(wanted, partition.id) {
                continue;
            }
            let on_page = page.matched >= query.from && page.groups.len() < count;
            if !on_page && !query.needs_state() {
                page.matched += 1;
                continue;
            }
            let group = GroupId::partition(stream_id, topic.id, partition.id);
            let found =
                group.and_then(|group| Some((group, self.partitions.of(group).replica(group)?)));
            let status = found.map(|(_, replica)| replica.status());
            let is_withheld = |group| self.partitions.of(group).is_state_withheld(group);
            if !query.matches_status(status.as_ref())
                || query.state_withheld && !group.is_some_and(is_withheld)
            {
                continue;
            }
            page.matched += 1;
            if on_page {
                let report = found.map(|(group, replica)| {
                    let catch_up = self.partition_catch_up(group);
                    let name = format!("{stream}/{}/{}", topic.name, partition.id);
                    group_report(name, replica, catch_up)
                });
                page.groups.push(NamedGroup {
                    stream: stream.to_owned(),
                    topic: topic.name.clone(),
                    partition: partition.id,
                    report,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Op, ReplicaId, View};

    use super::*;

    fn status(status: Status, primary: u8, lag: u64) -> StatusView {
        StatusView {
            status,
            view: View(1),
            log_view: View(1),
            view_durable: View(1),
            log_view_durable: View(1),
            op_head: Op(9),
            commit_min: Op(9 - lag),
            commit_max: Op(9),
            primary: ReplicaId(primary),
            is_primary: false,
            // The filters read none of the remaining fields but `transfer_stage`.
            ceded: false,
            recovery_barrier: Op(0),
            transfer_stage: TransferStage::Idle,
            prepares_in_flight: 0,
            requests_queued: 0,
            halted: None,
        }
    }

    #[test]
    fn names_are_matched_in_part_and_without_regard_to_capitals() {
        for (wanted, seven, eight) in [
            ("", true, true),
            ("ders/eu", true, true),
            ("eu/7", true, false),
            ("orders/eu/8", false, true),
            ("/78", false, false),
            ("payments", false, false),
        ] {
            let mut names = PartitionNameMatcher::new("Orders", "EU", wanted);
            assert_eq!(names.contain(wanted, 7), seven, "{wanted}");
            assert_eq!(names.contain(wanted, 8), eight, "{wanted}");
        }
    }

    #[test]
    fn groups_are_told_apart_by_primary_and_by_state() {
        let fine = status(Status::Normal, 2, 0);
        let behind = status(Status::Normal, 2, 4);
        let choosing = status(Status::ViewChange, 2, 0);
        let led = GroupQuery {
            primary: Some(2),
            ..GroupQuery::default()
        };
        assert!(led.matches_status(Some(&fine)) && led.matches_status(Some(&behind)));
        assert!(!led.matches_status(Some(&choosing)), "nobody leads it");
        assert!(
            !led.matches_status(Some(&status(Status::Normal, 1, 0))) && !led.matches_status(None)
        );
        let troubled = GroupQuery {
            troubled: true,
            ..GroupQuery::default()
        };
        let fetching = StatusView {
            transfer_stage: TransferStage::Fetching,
            ..fine
        };
        assert!(!troubled.matches_status(Some(&fine)));
        for status in [Some(&behind), Some(&choosing), Some(&fetching), None] {
            assert!(troubled.matches_status(status), "{status:?}");
        }
    }

    #[test]
    fn a_group_that_is_not_open_has_names_only() {
        let group = NamedGroup {
            stream: "s".to_owned(),
            topic: "t".to_owned(),
            partition: 3,
            report: None,
        };
        let text = serde_json::to_string(&group).unwrap();
        assert_eq!(text, r#"{"stream":"s","topic":"t","partition":3}"#);
    }
}
