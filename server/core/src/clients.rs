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
//! The state is split into the *parts* in the table below, and only `dispatch.rs` sees all of them.
//! Every handler gets a `Step`, which has read access to the planes and the agreement, the
//! connections, the pending tokens, and the queues of outputs and of `Work` (inputs for the
//! planes). Any other part that a handler touches is a parameter. Imports go in one direction only,
//! from handlers to `Step` to the data types; `server/tests/tidy/folders.rs` checks that.
//!
//! | Part | State that it owns |
//! |---|---|
//! | `Sessions` | each connection with its login and requests; when 0.12 sessions expire |
//! | `Pending` | the request that waits for each token's answer from a plane or a job |
//! | `Logins` | logins that wait for a read index, and the `Register`s submitted ahead of them |
//! | `Sends` | the round robin of sends that leave the choice of partition to the server |
//! | `WaitingReads` | reads that wait for messages, with their timers and memory |
//! | `ConsumerGroups` | each consumer's node and messages in flight; partitions being reassigned |
//! | `Workers` | the HTTP workers that wait for a batch; their leases are in `ConsumerGroups` |
//! | `FreezeRefusals` | the refusals that a freeze delays |
//! | `SessionEviction` | the evictions from a full client table |
//! | `RouteViews` | a number added to the views that clients are told, so that they never fall |
//!
//! Each part has a `check_invariants`. Exactly one part keeps each unanswered request, so a new
//! place in which requests wait must report them to `session/invariants.rs`.
//!
//! In these modules, *group* and *member* often mean a consumer group and one of its consumers.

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
mod expiring_tokens;
mod frozen;
mod groups;
mod in_flight;
mod leases;
mod login;
mod members;
mod metadata_reads;
mod metadata_writes;
mod offsets;
mod on_behalf;
pub mod options;
mod partition_replies;
mod pending;
mod polls;
mod purges;
mod read_state;
mod receipts;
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
mod token_lifetime;
mod token_uses;
mod traffic;
mod unlocated_members;
mod v12_logins;
mod v12_records;
mod waiting_reads;
pub mod work_requests;
mod workers;

pub use self::credentials::{account_of, user_of};
pub use self::members::MemberRow;
pub(super) use self::members::{members, members_to_log_out};
pub use self::request::HTTP_WAIT;
pub(super) use admission::Admission;
pub use codec::{is_bind, is_cancel};
pub(super) use dispatch::Clients;
pub use early_sends::EARLY_SENDS_MAX;
pub use expiring_tokens::ExpiringToken;
pub(super) use expiring_tokens::{expiring_tokens, expiry_warning};
pub use offsets::{AS_MANAGER, BEFORE_START};
pub use on_behalf::END_ACCESS;
pub(super) use pending::Pending;
pub use resolve::partition_contexts;
pub(super) use resolve::partitions_of_topic;
pub use revoked_sessions::LoginCounts;
pub(super) use revoked_sessions::count_logins;
pub use sends::send_target;
pub(super) use session::Sessions;
pub(super) use step::{FeatureGate, Step, Work};
pub use system::may_read_servers;
