//! What a node knows about the rest of the cluster, and which frames it accepts from its peers.
//! This state belongs to no single partition, so the partition plane keeps it once for all groups.
//!
//! - `peers`: which peers are connected, and which features they support.
//! - `peer_record`: what one peer has announced: its topology revision, its clock and its links.
//! - `barriers`: lets frames pass only between replicas of one incarnation of a partition.
//! - `incarnation_guard`: tells incarnations apart by their views, for peers that send no barriers.
//! - `clock`: the time to use, derived from the clocks of a majority of the nodes.
//! - `folder_owners`: ties each partition folder to the cluster's history and to one incarnation.
//! - `read_index`: whether this node's topic options are up to date.
//! - `retention_policy`: the time that decides which messages have expired, and whether drop
//!   markers are in use.
//! - `topic_surveys`: what partitions have asked about the rest of their topic.

pub(crate) mod barriers;
pub(crate) mod clock;
pub(crate) mod folder_owners;
pub(crate) mod incarnation_guard;
pub(crate) mod peer_record;
pub(crate) mod peers;
pub(crate) mod read_index;
pub(crate) mod retention_policy;
pub(crate) mod topic_surveys;
