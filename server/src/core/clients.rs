//! Serves client connections: it keeps their sessions, and answers or forwards each request (spec
//! chapter 07). Clients speak version 0.11 or 0.12 of Apache Iggy's protocol, or use the HTTP
//! listener.
//!
//! ```text
//!   request ─► dispatch ─► handler ─┬─ replies at once
//!                 ▲                 ├─ forwards it to a plane, whose reply carries its token
//!                 └─────────────────┴─ suspends it for a job, an answer of the shard, or metadata
//! ```
//!
//! A suspended request is dispatched again from the start, with the result attached. Every check
//! therefore sees the metadata of the moment in which the request takes effect.
//!
//! Only `dispatch.rs` sees all parts. Every handler gets a `Step`, which has the planes and the
//! agreement to read, the connections, the pending tokens, and the queues of outputs and of `Work`
//! (inputs for the planes). Any other part that a handler touches is a parameter. The files import
//! each other in one order, with data below `Step` and handlers above it;
//! `server/tests/tidy/folders.rs` checks that order.
//!
//! | Part | State that it owns |
//! |---|---|
//! | `Sessions` | each connection with its login and requests; when 0.12 sessions expire |
//! | `Pending` | the request that waits for each token's answer from a plane or a job |
//! | `Logins` | logins that wait for a read index, and the `Register`s submitted ahead of them |
//! | `Sends` | the round robin of sends that leave the choice of partition to the server |
//! | `WaitingReads` | reads that wait for messages, with their timers and memory |
//! | `ConsumerGroups` | the members' nodes and in-flight messages, and partitions that move |
//! | `FreezeRefusals` | the refusals that a freeze delays |
//! | `SessionEviction` | the evictions from a full session table |
//! | `RouteViews` | a number added to the views in routing replies, so that they never fall |
//!
//! Each part has a `check_invariants`. Exactly one part keeps each unanswered request, so a new
//! place in which requests wait must report them to `session/invariants.rs`.
//!
//! The less obvious modules and exports are:
//!
//! - `assignment_history`: the partitions that each 0.11 group member has gained and lost.
//! - `attempts`: the earlier attempts of a write, so that the retry of a refused one is executed.
//! - `claims`: checks ops that a client claims to have seen, and that this node has not reached.
//! - `delivery`: the messages that this node has served to a 0.11 group member.
//! - `on_behalf`: what an administrator may do with another user's password and access tokens.
//! - `session_links`: attaches connections to 0.12 sessions; `is_bind` detects that request.
//! - `unlocated_members`: finds the node of a group member where the metadata does not show it.
//! - `v12_records`: converts replies from the layout of 0.11 to that of 0.12.
//! - `is_cancel`: whether a request cancels a waiting read.
//! - `AS_MANAGER`: the owner generation that marks an operator's move of a group's offset.
//! - `BEFORE_START`: the offset that such a move stores to make the group read offset 0 next.
//! - `HTTP_WAIT`: how long an HTTP write may wait for its turn.
//! - `FeatureGate`: whether the peers allow a feature.

mod admission;
mod assignment_history;
mod attempts;
mod audit_events;
mod claims;
mod codec;
mod credentials;
mod delivery;
mod dispatch;
mod early_sends;
mod frozen;
mod groups;
mod in_flight;
mod login;
mod members;
mod metadata_reads;
mod metadata_writes;
mod offsets;
mod on_behalf;
pub(crate) mod options;
mod pending;
mod polls;
mod purges;
mod read_state;
mod reply;
mod request;
mod resolve;
mod revoked_sessions;
mod route_views;
mod send_order;
mod sends;
mod session;
mod session_eviction;
mod session_links;
mod step;
mod system;
mod traffic;
mod unlocated_members;
mod v12_logins;
mod v12_records;
mod waiting_reads;

pub(crate) use self::credentials::user_of;
pub(crate) use self::members::MemberRow;
pub(super) use self::members::members;
pub(crate) use self::request::HTTP_WAIT;
pub(super) use admission::Admission;
pub(crate) use codec::{is_bind, is_cancel};
pub(super) use dispatch::Clients;
pub(crate) use early_sends::EARLY_SENDS_MAX;
pub(crate) use offsets::{AS_MANAGER, BEFORE_START};
pub(super) use pending::Pending;
pub(crate) use resolve::partition_contexts;
pub(crate) use sends::send_target;
pub(super) use session::Sessions;
pub(super) use step::{FeatureGate, Step, Work};
pub(crate) use system::may_read_servers;
