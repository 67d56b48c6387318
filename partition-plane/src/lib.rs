//! The partition plane: one replicated log of messages per topic partition.
//!
//! ```text
//!                 Input                                             Output
//!   tick, Peer ─────────┐                                     ┌───► Send (frame to a peer)
//!   Frame (peer) ───────┤    ┌──────── PartitionPlane ──────┐ ├───► Reply, PollReply, OffsetReply
//!   Disk (completion) ──┼───►│ Group Group Group Group ...  │─┼───► Disk (request)
//!   create, rejoin, .. ─┤    └──────────────────────────────┘ ├───► Role, Fenced
//!   Submit, Poll, .. ───┘                                     └───► Halt
//!
//!   Group:  admission ► vsr::Replica ► apply commits ► in memory ► flush ► segments
//!                       repair, state-transfer         polls ◄──┴──────────┘
//! ```
//!
//! `Role` reports a change of a group's view or role, and `Fenced` a partition whose files are
//! unusable, so that it was quarantined or refuses requests.
//!
//! A group combines one consensus core with the meaning of its operations. A batch gets its offsets
//! when the primary stamps it, becomes visible when it commits, and is written to a segment file
//! later. Consumer offsets are replicated through the same log.
//!
//! The crate keeps a batch in one buffer: it turns the request into a prepare in place, and the
//! log, replication, the segment write and poll replies share that buffer. The host's disk layer
//! may still copy it, as the server does for a large direct write.
//!
//! # What a host must do
//!
//! The *host* is the program that embeds the plane and does its I/O. It decides which logs exist.
//! It numbers each creation, update and deletion with the next *revision*, and gives all nodes the
//! same changes in that order. A node may get them late, and accepts no sends while a majority is
//! ahead of it. After a restart, a node must get the logs as of the last revision that it had, or a
//! later one.
//!
//! 1. Call [`PartitionPlane::start`], with a seed in the [`Config`] that is new at each start.
//! 2. Give it each [`Log`], which describes a partition: by [`PartitionPlane::create`] at the
//!    moment of its creation, and by [`PartitionPlane::rejoin`] at every later start. Pass changes
//!    on by [`PartitionPlane::update`], and deletions as [`Input::CloseGroup`]. For a deletion that
//!    the node has missed, rejoin the log and close it, or its files stay.
//! 3. Carry out the outputs of every call in order. Give the completion of each disk request to
//!    [`PartitionPlane::step`], failures included. A frame may be dropped, a completion never.
//! 4. Give it the frames of authenticated peers, in the order of their link, and [`Input::Peer`]
//!    when a link comes or goes. At the start it assumes that all peers are connected.
//! 5. Every 10 ms call [`PartitionPlane::recover`], which reads the folders of the logs that wait
//!    to be opened, and [`PartitionPlane::tick`] with the [`Conditions`], which name the revision
//!    that this node has reached.
//! 6. Submit a [`send_request`] at the primary, which [`PartitionPlane::route`] names, and read a
//!    poll with [`PollReply::messages`]. The next section says which [`status`] to retry.
//! 7. Show operators [`PartitionPlane::take_losses`], the acknowledged messages that may be lost,
//!    and [`PartitionPlane::unready`], the logs that lack their data or a primary. Poll no log that
//!    is unready: its messages may be stale.
//! 8. Stop at [`Output::Halt`]. The process may also end at any other time. The log's
//!    [`DurabilityPolicy`] says what can be lost then. The README has the steps of a clean stop.
//!
//! The example `partition_node` is such a host, on TCP and real files.
//!
//! # Which statuses a caller retries
//!
//! A retry repeats the client id, the request number and the payloads, so the log stores it once.
//!
//! | `status` of the reply | Meaning | The caller |
//! |---|---|---|
//! | 0 | The write has committed. | goes on |
//! | `NOT_ACCEPTED` (58) | This attempt did nothing. | retries at the node that `route` names |
//! | `NOT_COMMITTED` (57), or no reply | The write may yet commit. | retries in the same way |
//! | any other | The request is refused. | reports the error |
//!
//! A send to a deleted log waits and then gets `NOT_ACCEPTED`, so retry only while the log exists.
//! A session of Apache Iggy's client protocol 0.12, or a request with preconditions ([`Terms`]),
//! can get that protocol's statuses too.
//!
//! # Updating and deleting a log
//!
//! Give every node the same change, and name its revision in the ticks that follow. A log's
//! durability is fixed: `update` refuses a change, and so does a start on the files of a replica
//! with peers.
//!
//! ```rust
//! # use biplane_journal::{Disk, MemoryDisk};
//! # use biplane_partition_plane::*;
//! # use biplane_wire::{ClientId, ClusterId, GroupId, ReplicaId, RequestNumber};
//! # const NOW_MICROS: u64 = 1_700_000_000_000_000;
//! # let config = Config {
//! #     cluster: ClusterId(1),
//! #     replica: ReplicaId(0),
//! #     replica_count: 1,
//! #     limits: Limits::default(),
//! #     timers: biplane_vsr::Timers::default(),
//! #     view_probe_attempts_max: 5,
//! #     seed: 1,
//! # };
//! # let plane = &mut PartitionPlane::start(config, NOW_MICROS);
//! # let out = &mut Vec::new();
//! # let mut disk = MemoryDisk::new();
//! # let mut run = |plane: &mut PartitionPlane, topology_revision, out: &mut Outputs| {
//! #     // The plane itself, and not the host, watches the peers and the disk.
//! #     let coordination = Coordination::ByPlane { topology_revision };
//! #     plane.recover(&disk, out);
//! #     plane.tick(&Conditions::new(NOW_MICROS, coordination), out);
//! #     let mut statuses = Vec::new();
//! #     loop {
//! #         for output in out.drain(..) {
//! #             match output {
//! #                 Output::Disk(request) => disk.submit(request),
//! #                 Output::Reply { status, .. } => statuses.push(status),
//! #                 _ => {}
//! #             }
//! #         }
//! #         let Some(done) = disk.poll() else { return statuses };
//! #         plane.step(Input::Disk(done), out);
//! #     }
//! # };
//! // `run` ticks once at a revision, runs the disk, and returns the statuses of the replies.
//! let group = GroupId::partition(0, 0, 0).unwrap();
//! let send = |token| {
//!     let request = send_request(group, ClientId(7), RequestNumber(1), &["hello"]).unwrap();
//!     Input::Submit { token, group, request }
//! };
//!
//! // Revision 1 creates the log. A send and its retry store one message.
//! let mut log = Log::new(group, 1, TopicOptions::persisted());
//! plane.create(log.clone(), out);
//! run(plane, 1, out);
//! for token in [1, 2] {
//!     plane.step(send(token), out);
//!     assert_eq!(run(plane, 1, out), [0]);
//! }
//! assert_eq!(plane.stats(group).unwrap().messages_count, 1);
//!
//! // Revision 2 sets an expiry of one hour and purges the log. `created_revision` stays 1.
//! log.options.message_expiry = 3_600_000_000;
//! log.purge_generation += 1;
//! plane.update(log, out).expect("the durability is unchanged");
//! run(plane, 2, out);
//! assert_eq!(plane.stats(group).unwrap().messages_count, 0);
//!
//! // Revision 3 deletes the log with its files.
//! plane.step(Input::CloseGroup { group }, out);
//! run(plane, 3, out);
//! assert_eq!(plane.groups().count(), 0);
//! ```
//!
//! # Scope
//!
//! **What this crate does not do.** It uses no sockets, files, clocks or threads: every effect is
//! an output value. It resolves no names and checks no permissions or group membership; the host
//! does that before it submits a request. It has no encryption key: the host supplies a
//! [`cipher::Cipher`].
//!
//! **Invariants.**
//!
//! - No offset of a partition is given to two committed messages, and none is skipped unless
//!   messages were lost.
//! - Consumers see only committed messages.
//! - A committed message that is not on disk yet is in memory.
//! - A replica sends a frame of a view only when that view is durable. Under a `persisted` policy,
//!   it acknowledges an op only when the op is durable.
//! - Segment boundaries depend only on committed ops, never on the timing of flushes. The exception
//!   is retention on a full disk, which may remove the beginning of a segment before its end.
//! - Damaged data is never served, and data that has to be discarded is quarantined.
//!
//! The rules are chapters 03, 04 and 06 of the protocol specification; `docs/protocol` has the
//! pages on the normal case, storage and state transfer.
#![forbid(unsafe_code)]

// Unit tests share `tests/support`, which names this crate as its users do.
#[cfg(test)]
extern crate self as biplane_partition_plane;

// The modules are layered: each imports only modules declared before it (`tests/layers.rs`).

/// Limits, options and the metadata of a partition.
mod config {
    pub(crate) mod cipher;
    pub(crate) mod conversion;
    pub(crate) mod history;
    pub(crate) mod limits;
    pub(crate) mod log;
    pub(crate) mod options;
    pub(crate) mod spec;
}
/// Encodings on the wire and on disk.
mod format {
    pub mod batch;
    pub(crate) mod checkpoint;
    pub mod cipher;
    pub(crate) mod commit_mark;
    mod consumer_key;
    pub mod consumer_offsets;
    pub(crate) mod conversion;
    pub(crate) mod fingerprint;
    pub mod gap;
    pub(crate) mod gap_runs;
    pub(crate) mod index_search;
    pub(crate) mod marker;
    pub mod offset_request;
    pub(crate) mod own_request;
    pub(crate) mod owner;
    pub(crate) mod paths;
    pub(crate) mod payload_api;
    pub mod poll;
    pub(crate) mod poll_reply;
    pub(crate) mod purge_record;
    pub(crate) mod range_request;
    pub(crate) mod removal;
    pub(crate) mod reply;
    pub mod restore_jump;
    mod segment;
    pub(crate) mod segment_manifest;
    pub mod segments;
    pub(crate) mod staged;
    pub mod status;
    pub(crate) mod sums;
    pub(crate) mod tail_log;
    #[cfg(test)]
    pub(crate) mod testing;
    pub(crate) mod walk;
}
pub mod recovery;
/// State that all groups of a node share.
mod node {
    pub(crate) mod cluster;
    pub(crate) mod context;
    pub(crate) mod disk;
    pub(crate) mod io;
    pub(crate) mod limits;
    pub(crate) mod problems;
    pub(crate) mod requests;
    pub(crate) mod shared_files;
}
/// The replicated log of one partition and what its operations mean.
mod log {
    pub(crate) mod acks;
    pub(crate) mod admission;
    mod client_table;
    pub(crate) mod commit;
    pub(crate) mod dedup;
    mod gaps;
    pub(crate) mod lease;
    pub(crate) mod login_window;
    mod manifest;
    pub(crate) mod message_status;
    pub(crate) mod partition;
    pub(crate) mod receipts;
    pub(crate) mod references;
    pub(crate) mod resident;
    pub(crate) mod stamp_times;
    pub(crate) mod state;
    pub(crate) mod stats;
    #[cfg(test)]
    pub(crate) mod testing;
    pub(crate) mod unapplied;
}
mod shared_commits;
mod storage;
/// Requests and polls that wait for an answer.
mod clients {
    mod bookmarks;
    mod confirmations;
    pub(crate) mod decryption;
    pub(crate) mod offset_stores;
    mod poll_job;
    pub(crate) mod polls;
    pub(crate) mod possible_duplicate;
    pub(crate) mod requests;
    mod retries;
    mod segment_roll;
    pub(crate) mod write_queues;
}
mod purge;
/// State transfer: the serving side and the receiving side.
mod transfer {
    mod acceptable_ops;
    pub(crate) mod checksum_scheme;
    mod compressor;
    pub(crate) mod install;
    mod last_batch;
    mod local_segments;
    pub(crate) mod offers;
    pub(crate) mod pull;
    mod pulled;
    mod spool;
    mod tail_copy;
}
/// Reconciling a replica with its peers after a restart or a loss.
mod restart {
    pub(crate) mod divergence;
    pub(crate) mod membership;
    pub(crate) mod older_primary;
}
mod repair;
mod segment_repair;

mod group;
mod plane;

pub use config::history::{History, Kinship};
pub use config::limits::{DurabilityPolicy, Limits, TopicOptions};
pub use config::log::{DurabilityChange, Log};
pub use config::options::{GroupSelection, Loss, LossCause, RecoveryOptions, ScrubTotals};
pub use config::spec::Config;
pub use format::checkpoint::CHECKPOINTS_FILE;
pub use format::consumer_offsets::ConsumerKey;
pub use format::payload_api::send_request;
pub use format::poll::Strategy;
pub use format::poll_reply::{BodyPart, PollOrigin, PollReply, concat_parts};
pub use format::{
    batch, cipher, consumer_offsets, gap, offset_request, poll, restore_jump, segments, status,
};
pub use group::QueueUse;
pub use group::export::{Extent, Standing, SyncProgress};
pub use group::preconditions::Prospect;
pub use group::recency::Recency;
pub use group::{Kept, MemoryUse, PollSource};
pub use log::stats::{GroupStatus, PartitionStats, SealedEnd};
pub use node::cluster::clock::MajorityClock;
pub use node::cluster::peer_record::PeerRecord;
pub use node::context::WorkCounts;
pub use node::disk::producer_throttle::DiskGrant;
pub use node::disk::queues::QueueClass;
pub use node::disk::rule::DiskRule;
pub use node::disk::write_backlog::{Arrears, DiskPace};
pub use node::io::{Input, OffsetReply, Output, Outputs, PollQuery, RoleChange};
pub use node::limits::space_claims::{SpaceDemand, SpaceShare, SpaceTurns};
pub use node::problems::findings::Skip;
pub use node::requests::fingerprints::REMEMBERED_MAX;
pub use node::requests::preconditions::{StoreMode, Terms};
pub use node::shared_files::rows::REGISTRY_FILE;
pub use plane::PartitionPlane;
pub use plane::conditions::{Conditions, Coordination, Features};
pub use plane::handovers::Lead;
pub use plane::multi_plane::Rows;
pub use plane::offline;
pub use plane::read_barriers::BarrierEnd;
pub use plane::recovery_job::{RECOVERY_JOB_GROUPS_MAX, RecoveryJob, RecoveryResult};
pub use plane::retained_data::Hold;
pub use plane::topic_survey::{TopicSurvey, trim_size};
pub use plane::watches::WatchReport;
pub use recovery::file_state::Damage;
pub use recovery::orphan_folders::FolderOwner;
pub use restart::older_primary::REFILL_CONSUMER;
pub use shared_commits::{CommitReplay, FolderReplay, SharedCommits};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
