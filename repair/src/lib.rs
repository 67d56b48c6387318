//! Journal repair: a replica pulls prepares it lacks from a peer that holds them.
//!
//! ```text
//!        what the replica lacks             RequestPrepares
//!   need ───────────────────► Requester ─────────────────────► serve ◄── PrepareSource
//!   tick                        │   ▲    [RangeEvicted]          │       (the peer's log)
//!                               │   └────  RepairPrepare*  ◄─────┘
//!                               │          RepairDone
//!                               │             │
//!                  ArmTransfer ◄┘             └─► admits ─► verify ─► the log of the replica
//! ```
//!
//! The *owner* is the code that embeds this crate and executes its outputs. The replica says what
//! it lacks ([`RepairNeed`]) for as long as it lacks it. The [`Requester`] turns that into
//! sessions: one window, one peer, one nonce, asked for chunk by chunk until nothing is missing.
//! [`serve()`] is the other side, a function of one request and a log. [`verify()`] says what must
//! hold before a received prepare enters a log, [`Budget`] how many groups may repair at once.
//!
//! **What this crate does not do.** It finds no gaps, keeps no log, applies nothing, knows no
//! batch and no file. It does not transfer state; it says when that is needed. It has no clock,
//! no socket and no disk: time is ticks of 10 ms, frames and effects are values.
//!
//! **Invariants.** At most one session a group; a session never outlives its view, its status
//! or the start of a state transfer. Nonces are not zero and not reused. A request asks for a
//! window that is not empty, and a retry is never overdue. Nothing a peer sends can panic.
//!
//! The rules are those of chapter 04 sections 1 and 2 of the protocol specification.
#![forbid(unsafe_code)]

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod budget;
mod ignored_arguments;
mod limits;
mod peers;
mod requester;
mod responder;
mod verify;
mod view;

pub use budget::Budget;
pub use ignored_arguments::{HeldOp, NoHistory};
pub use limits::{CHUNK_MAX_DEFAULT, CHUNK_MAX_LIMIT, RepairLimits, TICK_MILLIS};
pub use requester::{
    Ingested, Progress, RepairIgnored, RepairOutput, Requester, RequesterConfig, SessionOutcome,
    trouble,
};
pub use responder::{PrepareSource, ServeFacts, ServeIgnored, Served, serve};
pub use verify::{Defect, Expectation, Verdict, verify};
pub use view::{GroupStatus, GroupView, NeedKind, PlaneKind, RepairNeed, TransferState};
