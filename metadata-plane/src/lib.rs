//! The metadata plane of Biplane: streams, topics, partitions, consumer groups, users and access
//! tokens as one replicated state machine, with the consensus, storage and recovery around it.
//!
//! ```text
//!   Submit, Register, Logout ──► preflight ─► admission ─┐        ┌─► Reply, Registered, ...
//!   Frame from a replica ─────────────────► consensus core ─► apply ─► Topology, Session
//!   Disk completion ──────────► prepare log, superblock, snapshot ──► Disk request
//!   Tick, Peer ───────────────► repair, state transfer, forwarding ─► Send
//! ```
//!
//! The plane does no I/O. The *host*, the program that embeds it, passes in inputs and executes the
//! outputs. The same calls give the same outputs.
//!
//! The parts can be used alone: [`state::MetadataState`] applies prepares and answers reads,
//! [`preflight`] turns client requests into the bodies that are replicated, and [`snapshot`]
//! encodes the state for the disk and for state transfer.
//!
//! # What a host must do
//!
//! 1. Call [`MetadataPlane::start`] with a [`Start`], for a first boot, a restart and a lost disk
//!    alike. Choose a new random incarnation (boot id) and seed for the [`Config`] each time, and
//!    give all replicas the same root user and limits.
//! 2. Execute the outputs of every call in order. Pass the completion of each disk request to
//!    [`MetadataPlane::step`], failures included. The host may drop a frame, but never a
//!    completion.
//! 3. Pass in the frames of authenticated peers, and `Input::Peer` when a link opens or closes.
//! 4. Call [`MetadataPlane::tick`] with a [`Tick`] every 10 ms.
//! 5. To write: authenticate the user, open a session with `Input::Register`, pass the request
//!    through [`preflight`], and give it to the primary as `Input::Submit`. Hash passwords and
//!    generate access tokens yourself.
//! 6. To read, wait for a read index: get the number of its next round of queries from
//!    [`MetadataPlane::next_round`], call [`MetadataPlane::ask_peers`], and wait for
//!    [`MetadataPlane::freshness`]. Otherwise the state may be stale. While the node fetches lost
//!    data from its peers ([`MetadataPlane::is_recovering`]), the state is incomplete, so answer no
//!    read or login from it.
//! 7. If you run partitions, give them `Output::Topology`, a committed change of the partitions,
//!    and `Output::Confirmed`, which says that the state is recent. Report the partitions' views as
//!    `Input::PartitionView`, and store the view floor, [`MetadataPlane::highest_partition_view`].
//! 8. Stop at `Output::Halt`. The process may also end at any other time;
//!    [`MetadataPlane::begin_stop`] first hands the primary's role to another replica.
//!
//! The example `metadata_node` is such a host, on TCP and real files.
//!
//! # Which statuses a client retries
//!
//! A retry repeats the session, the request number and the body, so the plane applies it once.
//!
//! | Answer | Meaning | The client |
//! |---|---|---|
//! | `Committed` | Code 0 is success; any other code changed nothing. | does not retry |
//! | `Refused(TransientNotAccepted)` (58) | This attempt did nothing. | retries at the primary |
//! | `Refused(TransientNotCommitted)` (57) | The write may yet commit. | retries at the primary |
//! | `Output::Dropped`, or no answer | The outcome is unknown. | retries after its timeout |
//! | `Refused(RequestAlreadyApplied)` (59) | The reply is no longer kept. | reads the state |
//! | any other `Refused` | A retry would be refused too. | reports the error |
//! | `Output::Evicted` | The session or the request is invalid. | logs in again |
//! | `Transient`, to a login or logout | As the two transient refusals above. | retries |
//!
//! # Updating and deleting a stream
//!
//! Every change is a request like the creation, with the next request number of its session.
//!
//! ```rust
//! # use biplane_journal::{Disk, MemoryDisk};
//! # use biplane_metadata_plane::io::{Input, Outcome, Output};
//! # use biplane_metadata_plane::preflight::{self, Caller, Supplied};
//! # use biplane_metadata_plane::{Config, MetadataPlane, RootUser, Start};
//! # use biplane_wire::request::{StreamRequest, UpdateStream};
//! # use biplane_wire::*;
//! # let config = Config {
//! #     cluster: ClusterId(1),
//! #     replica: ReplicaId(0),
//! #     replica_count: 1,
//! #     root: RootUser { username: "iggy".into(), password_hash: "$argon2id$...".into() },
//! #     limits: Default::default(),
//! #     timers: Default::default(),
//! #     incarnation: 1,
//! #     seed: 1,
//! # };
//! # let mut disk = MemoryDisk::new();
//! # let start = Start::new(1_700_000_000_000_000, View(0));
//! # let (mut plane, mut out) = MetadataPlane::start(config, start, &disk).unwrap();
//! # let mut run = |plane: &mut MetadataPlane, out: &mut Vec<Output>| {
//! #     let mut result = None;
//! #     loop {
//! #         for output in out.drain(..) {
//! #             match output {
//! #                 Output::Disk(request) => disk.submit(request),
//! #                 Output::Reply { outcome: Outcome::Committed { code, .. }, .. } => {
//! #                     result = Some(code);
//! #                 }
//! #                 _ => {}
//! #             }
//! #         }
//! #         let Some(done) = disk.poll() else { return result };
//! #         plane.step(Input::Disk(done), out);
//! #     }
//! # };
//! # run(&mut plane, &mut out);
//! // `run` runs the disk until it is idle, and returns the code of the write that has committed.
//! let client = ClientId(7);
//! plane.step(Input::Register { token: 1, client, user_id: 0 }, &mut out);
//! run(&mut plane, &mut out);
//! let mut write = |number, operation, sent: &[u8]| {
//!     let caller = Caller { user_id: Some(0), client, tokens_max: 100 };
//!     let body = preflight::rewrite(plane.state(), &caller, operation, sent, Supplied::Nothing);
//!     let mut header = RoutedRequestHeader::new(Command::Request);
//!     header.set_group(GroupId::METADATA);
//!     header.set_client(client);
//!     header.set_session(plane.session(client).unwrap().epoch);
//!     header.set_request(RequestNumber(number));
//!     header.set_request_checksum(Checksum::of(sent));
//!     header.set_operation(operation);
//!     let request = Message::from_parts(header, &body.unwrap()).into_unique();
//!     plane.step(Input::Submit { token: number, request }, &mut out);
//!     run(&mut plane, &mut out)
//! };
//! assert_eq!(write(1, Operation::CreateStream, b"\x06orders"), Some(0));
//!
//! let rename = UpdateStream {
//!     stream: Identifier::named("orders").unwrap(),
//!     name: Name::new("sales").unwrap(),
//!     options: Default::default(),
//! };
//! assert_eq!(write(2, Operation::UpdateStream, &rename.encode()), Some(0));
//!
//! let delete = StreamRequest { stream: Identifier::named("sales").unwrap() }.encode();
//! assert_eq!(write(3, Operation::DeleteStream, &delete), Some(0));
//! // A retry gets the first answer, although the stream is gone.
//! assert_eq!(write(3, Operation::DeleteStream, &delete), Some(0));
//! assert!(plane.state().streams().by_id().is_empty());
//! ```
//!
//! # What it does not do
//!
//! It has no sockets, files, clocks, threads or randomness. It hashes no passwords and generates no
//! access tokens: the host supplies their hashes. It stores no messages and no consumer offsets: it
//! only records which partitions exist and which messages must be deleted. It knows nothing of
//! connections: the host gives each request a token, which the answer echoes.
//!
//! # Invariants
//!
//! - A body that the state machine cannot decode is never proposed, and never acknowledged by a
//!   backup.
//! - The effect of an op depends on the state and the prepare alone; a rejected operation changes
//!   nothing.
//! - The reply is in the client table before it is delivered; a retry gets the same bytes.
//! - The snapshot file is durable before the superblock refers to it, and the superblock is durable
//!   before the log drops the ops that the snapshot covers.
//! - Every request, login and logout is answered exactly once, under its token.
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
    BootOptions, Config, Expected, FRESHNESS_TICKS, FileDamage, Freshness, Limits, MetadataPlane,
    OpenError, RECOVERY_MARK, RESTORED_MARK, RecordedLogin, RootUser, Start, Status, Tick, Timers,
    TokenMark, find_damage,
};
pub use state::logouts::HttpLogout;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
