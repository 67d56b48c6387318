//! The inputs and outputs of the core. The core does no I/O, so time, frames, disk access,
//! partition recovery and password hashing all cross this interface, to the server's driver or to
//! the simulator.
//!
//! A *batch of inputs* is what the driver passes to the core in one turn of its loop.

mod export;

use std::net::SocketAddr;
use std::sync::Arc;

use biplane_journal::{DiskCompletion, DiskRequest};
use biplane_metadata_plane::io::HaltReason;
use biplane_metadata_plane::{Freshness, TokenMark};
use biplane_partition_plane::{BodyPart, Loss};
use biplane_wire::request::{SnapshotCompression, SnapshotType};
use biplane_wire::response::TransportKind;
use biplane_wire::{
    ClientId, ErrorCode, GroupId, HEADER_SIZE, Message, ReplicaFrame, ReplicaId, RequestHeader,
    Typed,
};

pub use self::export::{Export, Exported};
use super::monitor::Health;
use super::network::{Ended, LinkLoad};
use super::shard::{Recovered, Recovery, ShardDone, ShardJob};
use crate::cluster_identity::ClusterClaim;

/// Names a client connection for as long as the process lives.
pub type ConnectionId = u64;

/// An event that the driver passes to the core.
pub enum Input {
    /// Ten milliseconds passed.
    Tick,
    /// The driver has passed on all inputs that had arrived. The core starts the disk work that it
    /// has batched, and checks its health.
    EndOfBatch,
    /// A frame from this peer.
    Frame(ReplicaId, ReplicaFrame),
    /// The link to this peer is up (`true`) or down.
    Link(ReplicaId, bool),
    /// Completes an [`Output::Disk`].
    Disk(DiskCompletion),
    /// Whether the disk is too full for more messages.
    DiskFull(bool),
    /// Bytes of replies that clients have not read. With a memory budget the driver reports them
    /// before each batch of inputs.
    Unwritten(usize),
    /// Completes an [`Output::Recover`].
    Recovered(Recovered),
    /// The number of threads that may run shards from now on, including the core's own. With 1, as
    /// at the start, the core steps all shards itself.
    Threads(usize),
    /// Completes an [`Output::RunShard`].
    ShardDone(ShardDone),
    /// Completes the [`Output::Job`] with this token.
    JobDone(u64, JobResult),
    /// An event of a client connection.
    Client(ConnectionId, ClientInput),
    /// Asks which user a credential belongs to; [`Output::Identified`] repeats the number.
    Identify(u64, Credential),
    /// Like [`Input::Identify`], for a send whose credential has a session on this node. A metadata
    /// primary that is up to date answers it without a read index.
    Recognize(u64, Credential),
    /// Ends a client's session on the request of the operator with this account;
    /// [`Output::Evicted`] repeats the number.
    Evict(u64, Account, Evictee),
    /// A query of `biplane backup`; [`Output::Exported`] repeats the number.
    Export(u64, Box<Export>),
    /// Brings readiness up to date now.
    CheckHealth,
    /// Begins a graceful stop.
    Stop,
    /// Completes an [`Output::Disconnect`].
    Disconnected,
    /// The free disk space for messages, in bytes. Sends are refused once they and the unwritten
    /// messages in memory exceed it.
    DiskRoom(u64),
    /// The microseconds since the machine's boot, including suspensions. The driver sends it before
    /// each tick. Retention uses it to tell a corrected wall clock from time that has passed.
    SinceBoot(u64),
    /// An operator command about which node should lead, or whether the cluster is frozen.
    Steer(Steering),
    /// The traffic and the queueing delays of the link to this peer. The driver sends it before
    /// each tick.
    LinkLoad(ReplicaId, LinkLoad),
    /// Whether the disk has too few inodes for more files.
    InodesLow(bool),
    /// Whether so many inodes are free that the node may use some for conversions.
    SpareInodes(bool),
    /// The state of the driver's compression of segments.
    Compressor {
        /// Whether it is working off a backlog. While disk space is short, catching up then waits.
        is_busy: bool,
        /// The free bytes beyond [`Self::DiskRoom`] that the driver keeps for it.
        room: u64,
    },
    /// The totals of what the disk has synced so far. The driver sends them before each tick.
    Syncs(super::disk::SyncTotals),
    /// Another program has deleted or replaced a file with acknowledged data, as this sentence
    /// says. The driver repeats it before each tick.
    FileLost(String),
}

/// An operator command of `biplane drain`, `biplane lead`, `biplane freeze` or `biplane refill`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Steering {
    /// The node hands over all groups that it leads, and leads none until it restarts.
    Drain,
    /// The node may lead again.
    Undrain,
    /// The metadata primary hands over to this node, if that node is able to lead.
    Lead(ReplicaId),
    /// The metadata primary begins a freeze of the cluster.
    Freeze,
    /// The metadata primary ends the freeze.
    Thaw,
    /// This partition, which the node refills, has no messages at its Apache Iggy primary.
    ConfirmEmpty(GroupId),
}

/// An event of a client connection.
pub enum ClientInput {
    /// The connection was accepted from this address.
    Opened(SocketAddr, TransportKind),
    /// A request whose header has been decoded and validated.
    Request(Typed<RequestHeader>),
    /// One read for a user whom the driver has authenticated. The core closes the connection
    /// after the reply.
    ReadAs(Account, Typed<RequestHeader>),
    /// A login with this client id for a user whom the driver has authenticated.
    LogInAs(Account, ClientId),
    /// Completes an [`Output::Pause`].
    Resume,
    /// The connection is gone.
    Closed,
    /// A send above the size limit, without its body. The core refuses it.
    Oversized(Typed<RequestHeader>),
    /// The next requests come from this address, with this credential. The HTTP listener serves all
    /// HTTP clients that share a credential on one connection.
    Caller(SocketAddr, Bearer),
}

/// What the core must know of a credential that the HTTP listener has checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bearer {
    /// The access token that it is, or was made from.
    pub token: Option<TokenMark>,
    /// The user's access generation at the check.
    pub access_generation: u64,
    /// When a trusted issuer's token expires, in microseconds since the epoch.
    pub issuer_expiry: Option<u64>,
}

/// Work for the driver, to be started in this order.
#[derive(Debug)]
pub enum Output {
    /// A frame of the metadata group for this peer. It may overtake frames of partitions.
    SendMetadata(ReplicaId, Message),
    /// A frame of a partition group for this peer.
    SendPartition(ReplicaId, Message),
    /// A frame for a client.
    Reply(ConnectionId, ClientFrame),
    /// The core has finished with a request of this many bytes, so its memory counts as free again.
    Release(ConnectionId, usize),
    /// The core serves this connection no further until [`ClientInput::Resume`], which the driver
    /// sends once the client has read enough of its replies.
    Pause(ConnectionId),
    /// This connection has logged in; its reply follows.
    LoggedIn(ConnectionId),
    /// The core has forgotten this connection.
    Close(ConnectionId),
    /// Answers an [`Input::Identify`].
    Identified(u64, Result<Identified, ErrorCode>),
    /// Answers an [`Input::Evict`].
    Evicted(u64, Result<(), ErrorCode>),
    /// Answers an [`Input::Export`].
    Exported(u64, Exported),
    /// A disk request.
    Disk(DiskRequest),
    /// Partition folders to read. It blocks, so the driver runs it on another thread.
    Recover(Recovery),
    /// A shard with enough work for another thread.
    RunShard(ShardJob),
    /// Work that is slow or not deterministic, and its token.
    Job(u64, Job),
    /// Readiness or the role in the metadata group changed.
    Health(Health),
    /// A partition was quarantined or refuses service, and why. The core has logged it.
    Fenced(GroupId, String),
    /// A loss of acknowledged messages that the `replicated` policy permits. The core has logged
    /// it.
    Lost(Loss),
    /// The node cannot go on.
    Halt(Halt),
    /// A step of the graceful stop, after the node has handed over its groups: the driver closes
    /// all connections.
    Disconnect,
    /// The graceful stop is complete.
    Stopped {
        /// Everything was written and synced, so the next start may trust all files.
        is_clean: bool,
    },
    /// The [`Scheduler`](super::network::Scheduler) of every link, which has its send queues, must
    /// drop the queued frames of the deleted partitions that `Ended` names. A driver that keeps the
    /// order of all [`Output::SendPartition`] has nothing to do.
    Withdraw(Ended),
}

/// Why a node cannot go on.
#[derive(Debug)]
pub enum Halt {
    /// The metadata plane stopped.
    Metadata(HaltReason),
    /// The node's committed metadata contradicts the cluster's. The text says how.
    Conflict(String),
    /// This partition stopped, and why.
    Partition(GroupId, String),
    /// The data folder is an old copy. The host starts the node again, which then recovers from its
    /// peers.
    OldCopy,
    /// Another program has deleted or replaced a file with acknowledged data. The text names it.
    FileLost(String),
}

/// Work that the core cannot do itself.
#[derive(Debug)]
pub enum Job {
    /// Compares a password with a stored hash. Without a hash (no such user) it must take as long,
    /// and fail. Yields [`JobResult::Verified`].
    VerifyPassword(String, Option<Arc<str>>),
    /// Hashes a new password. Yields [`JobResult::Text`].
    HashPassword(String),
    /// Generates a personal access token. Yields [`JobResult::Text`].
    GenerateToken,
    /// Measures the machine and the process. Yields [`JobResult::Host`].
    HostFacts,
    /// Packs these diagnostic reports for `GetSnapshot`, a client's request for a support archive.
    /// Yields [`JobResult::Archive`].
    Archive(SnapshotCompression, Vec<SnapshotType>),
}

/// For whom a [`Job`] runs. The driver may fail the job of a client that has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobOwner {
    /// A request of this connection.
    Connection(ConnectionId),
    /// The [`Input::Identify`] with this number.
    Identify(u64),
}

/// What a [`Job`] yields.
#[derive(Debug)]
pub enum JobResult {
    /// The hash that the password matches; `None` for a wrong password.
    Verified(Option<Arc<str>>),
    /// A password hash or a token.
    Text(String),
    /// Statistics of the machine and the process.
    Host(Box<HostFacts>),
    /// A ZIP archive.
    Archive(Vec<u8>),
    /// The job failed, or too many jobs wait.
    Failed,
}

/// What proves a user's identity.
pub enum Credential {
    /// Name and password.
    Password {
        /// Name.
        username: String,
        /// Password.
        password: String,
    },
    /// The raw text of a personal access token.
    Token(String),
    /// A signed login token (JWT) that the HTTP API has issued, and whose signature the driver has
    /// verified.
    Issued(Issued),
    /// A token of an external identity provider whose signature the driver has verified.
    Mapped(Mapped),
}

/// The user that a token of an external identity provider maps to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapped {
    pub user_id: u32,
    /// The name that the user must have.
    pub username: Option<String>,
    /// When the token was issued at the latest, in seconds since the epoch.
    pub issued_at: u64,
}

/// The claims in a token of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Issued {
    pub user_id: u32,
    /// The user's [`Account::created_at`]. Older servers do not write it.
    pub created_at: Option<u64>,
    /// Seconds since the epoch.
    pub issued_at: u64,
    /// A digest of the stored hash of the password or access token, if the login was checked
    /// against metadata that may have been stale.
    pub proof: Option<u64>,
    /// The access token that it was made from.
    pub source: Option<TokenMark>,
    /// The user's access generation at the login. Older servers do not write it.
    pub access_generation: Option<u64>,
    /// The low 64 bits of the client id of every session that the HTTP API opens for this token.
    pub session_tag: u64,
    /// When it expires, in seconds since the epoch.
    pub expires: u64,
    /// The id of the login, which a renewal keeps.
    pub login: u64,
    /// [`Identified::login_op`]. Older servers do not write it.
    pub login_op: Option<u64>,
    /// Older servers do not write it.
    pub cluster: Option<ClusterClaim>,
}

/// A user, identified by id and creation time, because ids are reused after a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Account {
    /// The user's id.
    pub id: u32,
    /// When the user was created, in microseconds since the epoch.
    pub created_at: u64,
}

impl Account {
    /// The one user who cannot be deleted.
    pub const ROOT: Self = Self::new(0, 0);

    /// The user with this id who was created at this time.
    pub const fn new(id: u32, created_at: u64) -> Self {
        Self { id, created_at }
    }
}

/// The owner of a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identified {
    /// The user.
    pub account: Account,
    /// When the credential expires, in microseconds since the epoch.
    pub expires: Option<u64>,
    /// Whether the metadata that the credential was checked against is current.
    pub freshness: Freshness,
    /// A digest of the stored hash of the password or access token, if the login was checked
    /// against metadata that may be stale. A later check compares it with current metadata.
    pub proof: Option<u64>,
    /// The access token that the credential is, or was made from.
    pub token: Option<TokenMark>,
    /// The user's access generation, which rises whenever all of the user's access is ended.
    pub access_generation: u64,
    /// The last metadata op before the login. A later change of the password ends its tokens.
    pub login_op: u64,
    /// Whether a token of the HTTP API may be renewed.
    pub is_renewable: bool,
}

/// The client that an operator evicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evictee {
    /// The client with this id, on any node.
    Client(ClientId),
    /// The connection of this node that GetClients shows with this number.
    Connection(u32),
}

impl Evictee {
    /// Reads a client id (`0x` and hexadecimal digits) or the number of a connection.
    pub fn parse(text: &str) -> Option<Self> {
        if !text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return None;
        }
        Some(match text.strip_prefix("0x") {
            Some(digits) => Self::Client(ClientId(u128::from_str_radix(digits, 16).ok()?)),
            None => Self::Connection(text.parse().ok()?),
        })
    }
}

/// A frame for a client.
#[derive(Debug)]
pub enum ClientFrame {
    /// A frame whose header and body are in one buffer.
    Message(Message),
    /// A header in front of a body that stays where it was stored.
    Parts {
        /// The header.
        header: Box<[u8; HEADER_SIZE]>,
        /// The body, in order.
        body: Vec<BodyPart>,
    },
}

impl ClientFrame {
    /// Returns the size on the wire, in bytes.
    #[inline]
    pub fn size(&self) -> usize {
        match self {
            Self::Message(message) => message.size(),
            Self::Parts { body, .. } => {
                let body = body.iter().map(|part| part.as_bytes().len());
                HEADER_SIZE + body.sum::<usize>()
            }
        }
    }

    /// Returns the header and a copy of the body.
    pub fn to_header_and_body(&self) -> ([u8; HEADER_SIZE], Vec<u8>) {
        match self {
            Self::Message(message) => (*message.header_bytes(), message.body().to_vec()),
            Self::Parts { header, body } => (**header, biplane_partition_plane::concat_parts(body)),
        }
    }
}

/// What `GetStats` reports about the machine and the process. A value that the operating system
/// does not provide is zero or empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HostFacts {
    pub process_id: u32,
    pub threads: usize,
    /// CPU use of this process, in percent of one core.
    pub cpu_percent: f32,
    /// CPU use of the machine, in percent of all cores.
    pub total_cpu_percent: f32,
    /// Resident memory of this process, in bytes.
    pub memory_bytes: u64,
    /// Memory of the machine, or the lower limit of the container, in bytes.
    pub total_memory_bytes: u64,
    /// Memory that is free or can be freed, in bytes.
    pub available_memory_bytes: u64,
    /// Bytes this process has read from disks.
    pub read_bytes: u64,
    /// Bytes this process has written to disks.
    pub written_bytes: u64,
    /// Free bytes on the disk of the data folder.
    pub free_disk_bytes: u64,
    /// Size of that disk, in bytes.
    pub total_disk_bytes: u64,
    /// Name of the machine.
    pub hostname: String,
    /// Name of the operating system.
    pub os_name: String,
    /// Its version.
    pub os_version: String,
    /// Version of the kernel.
    pub kernel_version: String,
}
