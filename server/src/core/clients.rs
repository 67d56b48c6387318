//! Client connections: their sessions, and what the node makes of each request (chapter 07).
//!
//! ```text
//!   request ─► dispatch ─► handler ─┬─ replies at once
//!                 ▲                 ├─ forwards it to a plane, whose reply carries its token
//!                 └─────────────────┴─ parks it for a job, an answer of the shard, or metadata
//! ```
//!
//! A parked request is dispatched again from the start, with the result attached. So every check
//! is made against the metadata of the moment in which the request takes effect.

mod context;
mod dispatch;
mod groups;
mod identity;
mod login;
mod members;
mod offsets;
mod polls;
mod reads;
mod reply;
mod resolve;
mod sends;
mod session;
mod system;
mod writes;

pub(crate) use self::identity::user_of;
pub(crate) use self::members::{MemberRow, members};
pub(super) use context::{Clients, Work};
pub(crate) use sends::send_target;
pub(super) use session::Sessions;
pub(crate) use system::may_read_servers;
