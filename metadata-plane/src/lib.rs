//! The metadata plane of Biplane: streams, topics, partitions, consumer groups, users and access
//! tokens as one replicated state machine, and the machinery that keeps it replicated.
//!
//! ```text
//!   Submit, Register, Logout ──► preflight ─► admission ─┐        ┌─► Reply, Registered, ...
//!   Frame from a replica ─────────────────► consensus core ─► apply ─► Topology, Session
//!   Disk completion ──────────► prepare log, superblock, snapshot ──► Disk request
//!   Tick, Peer ───────────────► repair, state transfer, forwarding ─► Send
//! ```
//!
//! The same calls give the same outputs.
//!
//! The parts can be used alone: [`state::MetadataState`] applies prepares and answers reads,
//! [`preflight`] turns client requests into what is replicated, [`snapshot`] carries the state
//! between replicas.
//!
//! # What a host must do
//!
//! 1. Call [`MetadataPlane::start`] with a [`Start`], for a first boot, a restart and a lost disk
//!    alike. Draw the incarnation and the seed of the [`Config`] anew each time, and give all
//!    replicas the same root user and limits.
//! 2. Carry out the outputs of every call in order. Give the completion of each disk request to
//!    [`MetadataPlane::step`], failures included. A frame may be dropped, a completion never.
//! 3. Give it the frames of authenticated peers, and `Input::Peer` when a link comes or goes.
//! 4. Call [`MetadataPlane::tick`] with a [`Tick`] every 10 ms.
//! 5. To write: verify the user, open a session with `Input::Register`, pass the request through
//!    [`preflight`], and give it to the primary as `Input::Submit`. Hash passwords and generate
//!    access tokens yourself.
//! 6. To read: take [`MetadataPlane::next_round`], call [`MetadataPlane::ask_peers`], and wait for
//!    [`MetadataPlane::freshness`]. Without that the state may be stale, and while
//!    [`MetadataPlane::is_recovering`] it is incomplete: answer no read or login from it then.
//! 7. If you run partitions: pass on `Output::Topology` and `Output::Confirmed`, report their views
//!    as `Input::PartitionView`, and store [`MetadataPlane::highest_partition_view`].
//! 8. Stop at `Output::Halt`. The process may also end at any other time;
//!    [`MetadataPlane::begin_stop`] hands the lead over first.
//!
//! The example `metadata_node` is such a host, on TCP and real files.
//!
//! # What it does not do
//!
//! It has no sockets, files, clocks, threads or randomness. It hashes no passwords and mints no
//! tokens: their hashes are handed in. It holds no messages and no consumer offsets: it says
//! which partitions exist and what is to be dropped. It knows connections only as tokens.
//!
//! # Invariants
//!
//! - A body that apply cannot decode is never proposed, and never acknowledged by a backup.
//! - Apply depends on the state and the prepare alone; a rejected operation changes nothing.
//! - The reply is in the client table before it is delivered; a retry gets the same bytes.
//! - The snapshot file is durable before the superblock names it, and the superblock before the
//!   log gives up what the snapshot covers.
//! - Every token is answered exactly once.
//!
//! The rules are those of the protocol specification: chapter 05 for the state machine, chapter
//! 03 sections 7, 9 and 12 for sessions, boot and forwarding, chapter 04 for repair, transfer
//! and checkpoints.

#![forbid(unsafe_code)]

mod forwarding;
pub mod io;
pub mod options;
mod plane;
pub mod preflight;
pub mod reply;
pub mod revocation;
mod sessions;
pub mod snapshot;
pub mod state;

pub use plane::{
    BootOptions, Config, FRESHNESS_TICKS, FileDamage, Freshness, Limits, MetadataPlane, OpenError,
    RECOVERY_MARK, RESTORED_MARK, RootUser, Start, Status, Tick, Timers, find_damage,
};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
