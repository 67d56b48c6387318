//! The consensus core: one Viewstamped Replication replica of one group, without IO.
//!
//! ```text
//!        Input                          Replica                           Output
//!   Tick ──────────────►  role, views, log, commit point  ──► Send ──────────► peers
//!   Frame ─────────────►                                  ──► Append, Truncate ► journal
//!   Appended, Truncated ►     asks the Plane: durability,  ──► PersistView ───► superblock
//!   ViewPersisted ──────►     stamp, accept, promote       ──► Promoted, Denied,
//!   Peer ───────────────►                                       Canceled ─────► clients
//!                                                          ──► Role, Transfer, Halt
//!   admit(request) ─────►  next_committed() / applied(op)  ──► state machine
//!   ingest_repaired() ──►  repair_need()                   ──► repair
//! ```
//!
//! Both planes run this code: the metadata plane once, the partition plane once per partition. It
//! implements normal operation, view changes, recovery, and the table of client sessions in
//! [`sessions`] (chapter 03 of the protocol specification).
//!
//! **How to drive it.** The *caller* is the code that owns a [`Replica`] and does its IO. It passes
//! every event to [`Replica::step`], executes the outputs in order, and reports their completions.
//! After every call it runs the commit loop: get [`Replica::next_committed`], apply it, and call
//! [`Replica::applied`]; then call [`Replica::promote`]. A prepare whose [`Durability`] is `Memory`
//! is not written, and so needs no completion.
//!
//! **What this crate does not do.** It has no files, sockets, clocks or threads, and does not
//! interpret operations. It reports missing prepares, which `biplane-repair` fetches. It only
//! tracks the stage of a state transfer, which `biplane-state-transfer` performs.
//!
//! **Invariants**, checked by [`Replica::check_invariants`]. `view_durable` and `log_view_durable`
//! are the values in the superblock.
//!
//! ```text
//! view_durable ≤ view     log_view ≤ view     log_view_durable ≤ log_view
//! commit_min ≤ commit_max     commit_min ≤ op_head
//! on a normal primary: commit_max ≤ op_head, op_head − commit_max ≤ the pipeline limit,
//!                      and the log has every op between commit_min and op_head, chained
//! a frame of view v is sent only after v is durable
//! op n is acknowledged only when n, and every op between the commit point and n, is stored as
//! durably as the plane requires
//! ```
#![forbid(unsafe_code)]

mod config;
pub mod constants;
mod delays;
mod io;
mod lag;
mod log;
pub mod mutation;
mod nonce;
mod parts;
mod peer_query;
mod plane;
mod prng;
mod quorum;
mod replica;
mod role;
pub mod sessions;
mod status;
pub mod suffix_merge;
mod timeout;
mod unready;
mod wake;

pub use config::{Boot, Config, Forward, Limits, LogEntry, OpenError, Start, Timers};
pub use delays::{Delays, Route};
pub use io::{
    Admission, DenyReason, HaltReason, Ingest, IngestRefusal, Input, NeedKind, Output, Refusal,
    RepairNeed, RoleChange, TransferNotice,
};
pub use lag::Lag;
pub use log::{Log, LogMut};
pub use nonce::Nonces;
pub use parts::in_memory::ElectedByPosition;
pub use peer_query::{Membership, PeerQuery, Standing};
pub use plane::{Durability, Plane, Promotion, Source};
pub use prng::Prng;
pub use quorum::{Quorums, ReplicaSet};
pub use replica::{Replica, Resume};
pub use role::amnesia::FirstBoot;
pub use role::election::FailedRound;
pub use status::{Begins, Ignored, IgnoredCounts, Status, StatusView, TransferStage};
pub use unready::Unready;
pub use wake::WakeWheel;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
