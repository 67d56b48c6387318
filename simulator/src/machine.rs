//! The interface of a simulated node: inputs (causes), outputs (effects), and accessors for the
//! oracles.
//!
//! There are two kinds of machine behind this trait: [`crate::planes`] runs the server's
//! node core; the module `bare` runs bare consensus groups with the smallest possible plane around
//! them, which is quick and needs no client protocol.

use biplane_journal::{DiskCompletion, DiskPath, DiskRequest, DiskView};
use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::ConsumerKey;
use biplane_vsr::{Durability, Replica};
use biplane_wire::request::PollMessages;
use biplane_wire::{
    ClientId, Consumer, ConsumerKind, EvictionReason, GroupId, Identifier, Message, Op, Operation,
    OptionalPartition, PartitionKey, PollingKind, PollingStrategy, ReplicaFrame, View,
};

/// The password of every user.
pub(crate) const PASSWORD: &str = "secret";

/// What a client asks of a node.
#[derive(Clone, Debug)]
pub enum Call {
    /// Log in with the password of a user.
    Register {
        /// Client id of the login.
        client: ClientId,
        /// User the credentials belong to.
        user_id: u32,
    },
    /// Log out, or the connection ended.
    Logout {
        /// Client.
        client: ClientId,
        /// Epoch of its session.
        session: u64,
        /// Number of the request.
        request: u64,
    },
    /// A request of a session: a metadata operation, or one of the replicated partition
    /// operations.
    Request {
        /// The group it is for.
        group: GroupId,
        /// Client.
        client: ClientId,
        /// User its connection is bound to.
        user_id: u32,
        /// Epoch of its session.
        session: u64,
        /// Number of the request.
        request: u64,
        /// Operation.
        operation: Operation,
        /// Body as the client sends it.
        body: Vec<u8>,
    },
    /// Ask what exists.
    Directory,
    /// Read messages.
    Poll {
        /// Partition.
        group: GroupId,
        /// Who reads.
        reader: Reader,
        /// What to read.
        query: PollCall,
    },
    /// Ask which partitions of a consumer group are one's own.
    Sync {
        /// The topic and the group in it.
        group: GroupAddress,
        /// The member.
        client: ClientId,
    },
    /// A request that the HTTP listener makes for a worker or a seek. Its client's id has the bit
    /// [`HTTP_CLIENT`]. The answer is [`Answer::Polled`].
    Http {
        /// The partition that it writes to, if any.
        group: GroupId,
        /// The header, with the client, its session and the request's number.
        header: Box<biplane_wire::RequestHeader>,
        /// Body.
        body: Vec<u8>,
    },
}

/// The bit of a client id by which [`Call::Register`] opens a session of the HTTP listener.
pub const HTTP_CLIENT: u128 = 1 << 100;

impl Call {
    /// The group that it is for.
    pub(crate) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Request { group, .. } | Self::Poll { group, .. } => Some(*group),
            Self::Register { .. } | Self::Logout { .. } => Some(GroupId::METADATA),
            Self::Directory | Self::Sync { .. } | Self::Http { .. } => None,
        }
    }
}

/// A consumer group, by ids: stream, topic, group.
pub type GroupAddress = (u32, u32, u32);

/// Who reads, as the connection knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    /// Client.
    pub client: ClientId,
    /// User.
    pub user_id: u32,
}

impl Reader {
    /// The root user, who may read everything.
    pub const ROOT: Self = Self {
        client: ClientId(0),
        user_id: 0,
    };
}

/// What a node knows to exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Stream ids.
    pub streams: Vec<u32>,
    /// Partitions.
    pub partitions: Vec<PartitionKey>,
    /// Consumer groups.
    pub groups: Vec<GroupAddress>,
    /// Users, the root user first.
    pub users: Vec<u32>,
}

/// Where a poll starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollFrom {
    /// At an offset.
    Offset(u64),
    /// At the first message kept.
    First,
    /// At the last messages.
    Last,
    /// Behind the stored position.
    Next,
    /// At the first batch of this broker time or later, in microseconds.
    Timestamp(u64),
}

/// A poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollCall {
    /// Number of the consumer, or of the consumer group.
    pub consumer: u32,
    /// Whether it is a group: the reader must own the partition.
    pub as_group: bool,
    /// Where it starts.
    pub from: PollFrom,
    /// Messages wanted at most.
    pub count: u32,
    /// Whether the position after it is stored.
    pub auto_commit: bool,
    /// Whether only a primary may answer.
    pub primary_only: bool,
}

impl PollCall {
    pub(crate) fn request(self, group: GroupId) -> PollMessages<'static> {
        let key = group.unpack().expect("a partition");
        let (kind, value) = match self.from {
            PollFrom::Offset(offset) => (PollingKind::Offset, offset),
            PollFrom::First => (PollingKind::First, 0),
            PollFrom::Last => (PollingKind::Last, 0),
            PollFrom::Next => (PollingKind::Next, 0),
            PollFrom::Timestamp(at) => (PollingKind::Timestamp, at),
        };
        PollMessages {
            consumer: Consumer {
                kind: if self.as_group {
                    ConsumerKind::Group
                } else {
                    ConsumerKind::Consumer
                },
                id: Identifier::Numeric(self.consumer),
            },
            stream: Identifier::Numeric(key.stream),
            topic: Identifier::Numeric(key.topic),
            partition: OptionalPartition(Some(key.partition)),
            strategy: PollingStrategy { kind, value },
            count: self.count,
            auto_commit: self.auto_commit,
        }
    }
}

pub(crate) fn group_of(key: PartitionKey) -> GroupId {
    GroupId::partition(key.stream, key.topic, key.partition).expect("small ids")
}

/// What a node answers.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The session exists.
    Registered {
        /// Its epoch.
        session: u64,
        /// Highest request number committed before.
        watermark: u64,
    },
    /// A frame: a committed reply, or a refusal in one.
    Replied {
        /// Status field of the frame, or code in its result section; zero for success.
        code: u32,
        /// The frame.
        message: Message,
    },
    /// The answer to a poll.
    Polled {
        /// Zero or a status.
        status: u32,
        /// Body of the reply.
        body: Vec<u8>,
    },
    /// What exists, as far as this node has applied.
    Directory(Directory),
    /// The partitions a member may poll; `None` where it is no member.
    Synced(Option<Vec<u32>>),
    /// A transient refusal. With `maybe`, the request may have been executed, or may still be.
    Transient {
        /// Whether the outcome is unknown.
        maybe: bool,
        /// The code.
        code: u32,
    },
    /// The session is gone, as asked.
    LoggedOut,
    /// The session is over.
    Evicted(EvictionReason),
    /// A final refusal: the request will never be executed.
    Refused(u32),
}

/// One cause for a node to act.
#[derive(Debug)]
pub enum Cause {
    /// 10 ms passed.
    Tick {
        /// Microseconds since the epoch.
        wall_micros: u64,
    },
    /// A frame of a peer.
    Frame {
        /// The peer at the other end of the connection.
        from: u8,
        /// The frame.
        frame: Box<ReplicaFrame>,
    },
    /// A disk request was carried out.
    Disk(DiskCompletion),
    /// A connection came or went.
    Peer {
        /// The peer.
        peer: u8,
        /// Whether it is reachable.
        connected: bool,
    },
    /// A client asks.
    Call {
        /// Echoed in the answer.
        token: u64,
        /// What it asks.
        call: Box<Call>,
    },
    /// The node is about to stop gracefully: it hands over its groups and flushes.
    Flush,
}

/// One effect of a node.
#[derive(Debug)]
pub enum Effect {
    /// A frame for a peer.
    Send {
        /// The peer.
        to: u8,
        /// The frame.
        message: Message,
    },
    /// Work for the disk.
    Disk(DiskRequest),
    /// An answer.
    Answer {
        /// Token of the call.
        token: u64,
        /// The answer.
        answer: Answer,
    },
    /// No answer will come.
    Forget {
        /// Token of the call.
        token: u64,
    },
    /// A partition was quarantined or refuses service.
    Fenced {
        /// The group.
        group: GroupId,
        /// Why.
        reason: String,
    },
    /// The process stops.
    Halt(String),
}

/// What the oracles must know of a group to judge it.
#[derive(Clone, Debug)]
pub struct GroupFacts {
    /// Which incarnation of the id this is.
    pub incarnation: u64,
    /// Purges that metadata has committed for it.
    pub purges: u64,
    /// Segments up to this offset were deleted by request; 0 for none.
    pub deleted_up_to: u64,
    /// Whether old messages go by themselves.
    pub expires: bool,
    /// View a replica starts in that never took part.
    pub first_view: View,
    /// Folder of its superblock.
    pub superblock: DiskPath,
    /// Its prepare log, if it has one, and the bytes a record has beyond its frame.
    pub prepare_log: Option<(DiskPath, usize)>,
}

impl GroupFacts {
    /// Returns the facts of a group that exists from the beginning, and keeps all that it commits.
    pub(crate) fn lasting(superblock: DiskPath, prepare_log: Option<(DiskPath, usize)>) -> Self {
        Self {
            incarnation: 0,
            purges: 0,
            deleted_up_to: 0,
            expires: false,
            first_view: View(0),
            superblock,
            prepare_log,
        }
    }
}

/// Something that must not exceed its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// The group that the limit applies to.
    pub group: GroupId,
    /// Name of the limit.
    pub what: &'static str,
    /// How much there is.
    pub is: u64,
    /// How much there may be.
    pub most: u64,
    /// Whether the amount may grow in an idle cluster: a replica may have forgotten entries, as its
    /// policy permits, and get them back from a peer.
    pub may_return: bool,
}

impl Bound {
    pub(crate) fn new(group: GroupId, what: &'static str, is: usize, most: u64) -> Self {
        Self {
            group,
            what,
            is: is as u64,
            most,
            may_return: false,
        }
    }
}

/// A simulated node, which takes a [`Cause`] and returns [`Effect`]s.
pub trait Machine {
    /// Handles one input. No other method feeds the node.
    fn step(&mut self, cause: Cause, disk: &dyn DiskView, out: &mut Vec<Effect>);

    /// Takes back work that another thread has finished by now; false when there is none.
    fn finish_job(&mut self, _disk: &dyn DiskView, _out: &mut Vec<Effect>) -> bool {
        false
    }

    /// The groups that are open.
    fn groups(&self) -> Vec<GroupId>;

    /// The consensus core of a group.
    fn replica(&self, group: GroupId) -> Option<&Replica>;

    /// What must hold before an acknowledgement of this operation leaves.
    fn durability(&self, group: GroupId, operation: Operation) -> Durability;

    /// More about a group.
    fn facts(&self, group: GroupId) -> Option<GroupFacts>;

    /// A digest of the applied state of a group, equal on replicas that applied the same ops.
    fn digest(&self, group: GroupId) -> u64;

    /// The applied state of a group, for people.
    fn describe(&self, group: GroupId) -> String;

    /// Queues and tables, and how large they may become.
    fn bounds(&self, out: &mut Vec<Bound>) {
        for group in self.groups() {
            if let Some(replica) = self.replica(group) {
                core_bounds(group, replica, out);
            }
        }
    }

    /// Where the messages applied here end, for groups that have messages.
    fn next_offset(&self, _group: GroupId) -> Option<u64> {
        None
    }

    /// Whether this node has the feature level at which a purge may keep the numbering.
    fn may_keep_numbering(&self, _group: GroupId) -> bool {
        false
    }

    /// The purge generation of the messages applied here.
    fn purge_generation(&self, _group: GroupId) -> u64 {
        0
    }

    /// The consumer offsets applied here, ascending.
    fn consumer_offsets(&self, _group: GroupId) -> Vec<(ConsumerKey, u64)> {
        Vec::new()
    }

    /// Whether it knows that the file of a consumer offset is damaged, and waits for its repair.
    fn lacks_consumer_offset(&self, _group: GroupId) -> bool {
        false
    }

    /// A digest of what a group remembers of its clients: who is logged in under which epoch,
    /// and up to which request each was served. Zero where a restart may forget it.
    fn sessions(&self, _group: GroupId) -> u64 {
        0
    }

    /// Whether everything asked for by [`Cause::Flush`] is on the disk.
    fn is_flushed(&self) -> bool;

    /// Whether that stop lets the next start trust all files.
    fn has_stopped_cleanly(&self) -> bool {
        false
    }

    /// Whether that stop ends the process with exit status 0.
    fn has_exited_with_success(&self) -> bool {
        false
    }

    /// Whether the node tells its operator that it is ready.
    fn is_ready(&self) -> bool {
        false
    }

    /// The id of the `biplane freeze` that it knows to be complete.
    fn completed_freeze(&self) -> Option<String> {
        None
    }

    /// The metadata that it has applied, if it has any.
    fn metadata(&self) -> Option<&MetadataState> {
        None
    }

    /// Whether a client holds a connection on which it logged in here.
    fn is_connected(&self, _client: ClientId) -> bool {
        false
    }

    /// Whether the node may have forgotten something, and is not refilled yet.
    fn is_refilling(&self) -> bool {
        false
    }

    /// A group that keeps the node from being ready, and why.
    fn unready(&self) -> Option<(GroupId, biplane_vsr::Unready)> {
        None
    }

    /// The losses that the node has reported since the last call.
    fn take_losses(&mut self) -> Vec<biplane_partition_plane::Loss> {
        Vec::new()
    }

    /// Gives access to the concrete type of the machine.
    fn as_any(&mut self) -> Option<&mut dyn std::any::Any> {
        None
    }

    /// Panics when a core finds a contradiction in itself.
    fn check_invariants(&self);
}

/// The applied op of a group, for short.
#[must_use]
pub fn commit_min(machine: &dyn Machine, group: GroupId) -> Op {
    machine.replica(group).map_or(Op::ZERO, Replica::commit_min)
}

/// What the consensus core bounds by itself.
pub(crate) fn core_bounds(group: GroupId, replica: &Replica, out: &mut Vec<Bound>) {
    let (status, limits) = (replica.status(), replica.config().limits);
    let mut bound = |what, is, most| out.push(Bound::new(group, what, is, most));
    let queued = status.requests_queued;
    bound("requests queued", queued, u64::from(limits.request_queue));
    // Prepares that were inherited from a primary with a deeper queue are in flight as well.
    let pipeline = u64::from(limits.prepare_queue).max(127);
    bound("prepares in flight", status.prepares_in_flight, pipeline);
}
