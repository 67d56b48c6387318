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

mod admission;
mod attempts;
mod audited;
mod claims;
mod codec;
mod crowding;
mod delivery;
mod dispatch;
mod early_sends;
mod frozen;
mod groups;
mod holds;
mod identity;
mod keyed_logins;
mod links;
mod login;
mod managed;
mod members;
mod moves;
mod offsets;
pub(crate) mod options;
mod pending;
mod polls;
mod purges;
mod read_state;
mod reads;
mod records;
mod reply;
mod request;
mod resolve;
mod revoked;
mod route_views;
mod sends;
mod sequence;
mod session;
mod step;
mod system;
mod unplaced;
mod waiting;
mod writes;

pub(crate) use self::identity::user_of;
pub(crate) use self::members::MemberRow;
pub(super) use self::members::members;
pub(crate) use self::request::HTTP_WAIT;
pub(super) use admission::Admission;
pub(crate) use codec::{is_bind, is_cancel};
pub(super) use dispatch::Clients;
pub(crate) use early_sends::EARLY_SENDS_MAX;
pub(crate) use offsets::{AS_MANAGER, BEFORE_START};
pub(super) use pending::Pending;
pub(crate) use resolve::contexts;
pub(crate) use sends::send_target;
pub(super) use session::Sessions;
pub(super) use step::{Gate, Step, Work};
pub(crate) use system::may_read_servers;
