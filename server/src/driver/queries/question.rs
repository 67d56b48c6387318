//! What the HTTP listener needs of the node beside the client protocol (chapter 08).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::options::Durability;
use biplane_metadata_plane::{MetadataPlane, TokenMark};
use biplane_wire::v12::Context;
use biplane_wire::{ErrorCode, Identifier, Name, Operation, ReplicaId};
use parking_lot::Mutex;

use super::shared_time::SharedTime;
use crate::core::audit::logins::PresentedCredential;
use crate::core::audit::{Actor, AuditResult};
use crate::core::cluster_identity::ClusterIdentity;
use crate::core::monitor::group_page::{GroupPage, GroupQuery};
use crate::core::monitor::metadata_leader;
use crate::core::monitor::readiness::Readiness;
use crate::core::monitor::usage::{ConsumerRow, TopicRow, UsagePage, UsageQuery};
use crate::core::write_preconditions::ambiguity::DeletionPath;
use crate::core::{
    Account, Credential, Evictee, Export, Exported, Identified, Input, LoginCounts, MemberRow,
    Steering,
};
use crate::driver::os::runtime::Sender;
use crate::driver::peer::Refusals;
use crate::driver::queries::node_report::{NodeReport, Usage};

/// A stream, topic or user by number or name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OwnedIdentifier {
    /// Number.
    Numeric(u32),
    /// Name of 1 to 255 bytes.
    Named(String),
}

impl OwnedIdentifier {
    /// Borrowed; `None` if the name is invalid.
    pub(crate) fn get(&self) -> Option<Identifier<'_>> {
        match self {
            Self::Numeric(id) => Some(Identifier::Numeric(*id)),
            Self::Named(name) => Name::new(name).ok().map(Identifier::Named),
        }
    }
}

/// [`Input::Identify`] or [`Input::Recognize`].
pub(crate) type Check = fn(u64, Credential) -> Input;

/// The caller of an HTTP request, for its audit line.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Requester {
    pub(crate) account: Account,
    pub(crate) token: Option<TokenMark>,
    pub(crate) address: SocketAddr,
}

impl Requester {
    pub(crate) fn actor(self, metadata: &MetadataPlane) -> Actor {
        Actor::new(
            metadata,
            Some(self.account.id),
            self.token,
            Some(self.address),
        )
    }
}

/// What the HTTP listener asks of the node.
pub(crate) enum Question {
    /// A query of `biplane backup`, and where the answer goes.
    Export(Export, Sender<Exported>),
    /// A credential from this address was refused.
    LoginRefused(PresentedCredential, SocketAddr),
    /// A request needs an audit line, which the core does not write by itself.
    Audit {
        by: Requester,
        action: String,
        /// The stream, topic and group that it names, or fewer.
        path: Vec<OwnedIdentifier>,
        detail: String,
        audit_result: AuditResult,
    },
    /// Asks which user a credential belongs to.
    Identify {
        /// The credential.
        credential: Credential,
        /// How the core is asked.
        check: Check,
        /// Where the answer goes.
        answer: Sender<Result<Identified, ErrorCode>>,
    },
    /// Who is in which consumer group? For those who may read servers.
    Members(Account, Sender<Result<Vec<MemberRow>, ErrorCode>>),
    /// With which credentials have the sessions of this user logged in?
    Logins(
        Account,
        OwnedIdentifier,
        Sender<Result<LoginCounts, ErrorCode>>,
    ),
    /// Ends a client's session. For those who may manage servers.
    Evict(Account, Evictee, Sender<Result<(), ErrorCode>>),
    /// An operator command; the answer is why that has no effect, if it has none.
    Steer(
        Requester,
        Steering,
        Sender<Result<Option<&'static str>, ErrorCode>>,
    ),
    /// Which number in this path, of which kind of object, is both an id and another's name?
    Ambiguity(
        DeletionPath,
        Sender<Result<Option<(&'static str, String)>, ErrorCode>>,
    ),
    /// Which group members keep this account from deleting the stream or topic of `path`?
    BlockingMembers {
        account: Account,
        path: Vec<OwnedIdentifier>,
        created_at: Option<u64>,
        answer: Sender<Result<Option<String>, ErrorCode>>,
    },
    /// Why is this operation on a stream, or on one of its topics, refused beside Apache Iggy?
    BesideIggy(
        Operation,
        OwnedIdentifier,
        Option<OwnedIdentifier>,
        Sender<Result<Option<&'static str>, ErrorCode>>,
    ),
    /// The contexts of a topic's partitions, or of `only` one.
    Contexts {
        stream: OwnedIdentifier,
        topic: OwnedIdentifier,
        only: Option<u32>,
        answer: Sender<BTreeMap<u32, Context>>,
    },
    /// Who leads a topic's partitions, or `only` one? `None` unless that is known of all.
    Primaries {
        stream: OwnedIdentifier,
        topic: OwnedIdentifier,
        only: Option<u32>,
        answer: Sender<Option<BTreeSet<ReplicaId>>>,
    },
    /// May this user send there, and which durability has the topic?
    MaySend {
        /// The user.
        user_id: u32,
        /// The stream.
        stream: OwnedIdentifier,
        /// The topic.
        topic: OwnedIdentifier,
        /// Where the answer goes.
        answer: Sender<Result<Durability, ErrorCode>>,
    },
    /// Asks for the node's status report, which needs the permission `read_servers`.
    Report {
        /// The user; `None` asks for no permission.
        account: Option<Account>,
        /// Where the answer goes.
        answer: Sender<Result<Box<NodeReport>, ErrorCode>>,
    },
    /// The topics and consumers of a scrape. Those who may read servers get their names.
    Usage(Account, Sender<Result<Usage, ErrorCode>>),
    /// How large and busy are the topics? For those who may read servers.
    Topics(
        Account,
        Box<UsageQuery>,
        Sender<Result<UsagePage<TopicRow>, ErrorCode>>,
    ),
    /// How far behind are the consumers? For those who may read servers.
    Consumers(
        Account,
        Box<UsageQuery>,
        Sender<Result<UsagePage<ConsumerRow>, ErrorCode>>,
    ),
    /// Which partition groups are there, and who leads them? For those who may read servers.
    Groups {
        /// The user.
        account: Account,
        /// Which of them.
        query: GroupQuery,
        /// Where the answer goes.
        answer: Sender<Result<GroupPage, ErrorCode>>,
    },
}

/// A snapshot of the node that the HTTP listener reads without asking.
#[derive(Debug, Default)]
pub(crate) struct Status {
    view: AtomicU32,
    primary: AtomicU8,
    is_primary: AtomicBool,
    has_primary: AtomicBool,
    recovered: AtomicBool,
    is_frozen: AtomicBool,
    pub(crate) time: SharedTime,
    readiness: Mutex<Arc<Readiness>>,
    pub(crate) cluster: Mutex<Option<ClusterIdentity>>,
    /// The id that `biplane restore` gave to the data folder.
    pub(crate) restore: Mutex<Option<String>>,
    /// When `biplane backup` last reported a complete run, in microseconds since the epoch; or 0.
    pub(crate) backed_up_at: AtomicU64,
    /// Unset without clustering.
    pub(crate) refusals: OnceLock<Arc<Refusals>>,
}

impl Status {
    /// Adds the cause of failing replica links, which the core does not know.
    pub(crate) fn explain(&self, readiness: Readiness) -> Readiness {
        match self.refusals.get() {
            Some(refusals) => refusals.explain(readiness),
            None => readiness,
        }
    }

    /// View of the metadata group.
    pub(crate) fn view(&self) -> u32 {
        self.view.load(Ordering::Relaxed)
    }

    /// Replica that leads the metadata group; `None` while that is being decided.
    pub(crate) fn primary(&self) -> Option<u8> {
        self.has_primary
            .load(Ordering::Relaxed)
            .then(|| self.primary.load(Ordering::Relaxed))
    }

    /// This node is that replica.
    pub(crate) fn is_primary(&self) -> bool {
        self.is_primary.load(Ordering::Relaxed)
    }

    /// What was found in the log at boot is applied.
    pub(crate) fn is_recovered(&self) -> bool {
        self.recovered.load(Ordering::Relaxed)
    }

    /// The core refuses applications because of `biplane freeze`.
    pub(crate) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::Relaxed)
    }

    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.store(is_frozen, Ordering::Relaxed);
    }

    /// Seconds since the epoch by the time that the node goes by, which may not be its clock's.
    pub(crate) fn now_seconds(&self) -> u64 {
        self.time.seconds()
    }

    /// Why the node is not ready, if it is not.
    pub(crate) fn readiness(&self) -> Arc<Readiness> {
        Arc::clone(&self.readiness.lock())
    }

    pub(crate) fn set_readiness(&self, readiness: Arc<Readiness>) {
        *self.readiness.lock() = readiness;
    }

    pub(crate) fn update(&self, metadata: &MetadataPlane, own: ReplicaId) {
        let leader = metadata_leader(metadata);
        self.view.store(metadata.view().0, Ordering::Relaxed);
        if let Some(leader) = leader {
            self.primary.store(leader.0, Ordering::Relaxed);
        }
        self.is_primary
            .store(leader == Some(own), Ordering::Relaxed);
        self.has_primary.store(leader.is_some(), Ordering::Relaxed);
        if leader.is_some() && metadata.is_topology_settled() {
            // It cannot become untrue again: what was found is applied.
            self.recovered.store(true, Ordering::Relaxed);
        }
    }
}
