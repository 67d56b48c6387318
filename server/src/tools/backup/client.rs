//! Requests of `biplane backup` to the nodes of a cluster.
//!
//! A *survey* asks a node for the view and the committed range of its replicas.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_partition_plane::{History, Kinship};
use biplane_wire::checksum::xxh3;
use biplane_wire::{ErrorCode, FRAME_SIZE_MAX_LIMIT};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use serde::Serialize;

use super::primaries::are_enough;
use super::{BackupArgs, BackupError};
use crate::core::export::{READ_BYTES_MAX, ReadQuery, Survey, SurveyQuery};
use crate::core::used_keys::UsedKeys;
use crate::driver::os::runtime;
use crate::tools::connect::{Cluster, Error, Node, NodeList, Request};

const SURVEY: &str = "/backup/survey";
/// How long a node may take for a survey. A frozen process accepts connections and says nothing.
const SURVEY_LIMIT: Duration = Duration::from_secs(5);
/// How long surveys leave out a node that did not answer in time.
const SILENT_PAUSE: Duration = Duration::from_secs(15);

/// Why a node gave no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("node {0:?} does not answer")]
    NoAnswer(String),
    #[error("{0} refuses the credentials: they are wrong, or the token has expired or was deleted")]
    Credentials(SocketAddr),
    #[error(
        "{0} refuses: a backup needs an administrator, with the global permissions \
         manage_servers, manage_users and manage_streams"
    )]
    Forbidden(SocketAddr),
    #[error("{0} has no backup routes: it runs an earlier release, or is not a Biplane node")]
    Unsupported(SocketAddr),
    #[error("node {0:?} answers {1}")]
    Unexpected(String, String),
    #[error("the primary has no intact batch")]
    NoBatch,
    #[error("TLS fails: {0}")]
    Tls(String),
    #[error(transparent)]
    Other(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused {
                address, status, ..
            } => match status {
                401 => Self::Credentials(address),
                400 if error.code() == Some(ErrorCode::InvalidCredentials) => {
                    Self::Credentials(address)
                }
                403 => Self::Forbidden(address),
                404 | 405 => Self::Unsupported(address),
                _ => Self::Other(error),
            },
            Error::Tls(error) => Self::Tls(error.to_string()),
            other => Self::Other(other),
        }
    }
}

/// A client of all nodes of one cluster. Nodes are numbered in roster order.
pub(super) struct Client {
    connection: Cluster,
    list: Arc<NodeList>,
    /// By node: until when surveys leave it out.
    silent_until: Mutex<Vec<Option<Instant>>>,
    /// By node: whether it answered the last survey.
    have_answered: Mutex<Vec<bool>>,
    cluster: String,
    /// The encryption keys of the node that answered first.
    first_keys: UsedKeys,
    keys: Mutex<UsedKeys>,
    restores: Mutex<BTreeSet<String>>,
    history: Mutex<History>,
    first_roots: Mutex<BTreeSet<u64>>,
    /// `--timeout`, which shortens every other limit.
    pub(super) timeout: Duration,
}

impl Client {
    /// Logs in at any node, checks the permissions, and reads the roster.
    pub(super) fn connect(args: &BackupArgs) -> Result<Self, BackupError> {
        let opened = args.access.settings().and_then(Cluster::open);
        let opened = opened.map_err(|error| match error {
            Error::NoCredential => BackupError::NoCredential,
            Error::Tls(error) => BackupError::Tls(error),
            other => BackupError::Connect(other),
        })?;
        // A read may end with a batch of the largest size.
        let answer_max = FRAME_SIZE_MAX_LIMIT as usize + 2 * READ_BYTES_MAX;
        let connection = opened.with_limits(answer_max, args.timeout);
        let query = body(&SurveyQuery::default());
        let own = connection.with_retries(args.timeout, || {
            connection.learn()?;
            let request = Request::query(SURVEY, &query);
            runtime::block_on(connection.at(connection.entry(), request))
        });
        let own = serde_json::from_value::<Survey>(own.map_err(Failure::from)?);
        let own = own.map_err(|_| Failure::Unsupported(connection.entry()))?;
        let list = connection.list();
        Ok(Self {
            connection,
            silent_until: Mutex::new(vec![None; list.nodes.len()]),
            have_answered: Mutex::default(),
            list,
            cluster: own.cluster,
            first_keys: own.used_keys.with(&own.key_fingerprint),
            keys: Mutex::default(),
            restores: Mutex::default(),
            history: Mutex::default(),
            first_roots: Mutex::default(),
            timeout: args.timeout,
        })
    }

    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The keys that the nodes which have answered a survey have used.
    pub(super) fn keys(&self) -> UsedKeys {
        self.keys.lock().clone()
    }

    /// The ids that `biplane restore` gave to the nodes that have answered a survey.
    pub(super) fn restores(&self) -> BTreeSet<String> {
        self.restores.lock().clone()
    }

    /// The cluster history of the nodes that have answered a survey.
    pub(super) fn history(&self) -> History {
        *self.history.lock()
    }

    /// Prepares for the next run, by which time other nodes may have taken the addresses.
    pub(super) fn forget_history(&self) {
        *self.history.lock() = History::default();
        self.restores.lock().clear();
        *self.keys.lock() = UsedKeys::default();
    }

    /// Whether a node that has answered a survey was set up with this hash of root's password.
    pub(super) fn is_first_root_hash(&self, hash: &str) -> bool {
        self.first_roots.lock().contains(&xxh3(hash.as_bytes()))
    }

    /// Asks all nodes at once. During a freeze applications wait for the backup, so it then waits
    /// only for the nodes that it needs.
    pub(super) fn survey(&self, query: &SurveyQuery) -> Vec<Result<Survey, Failure>> {
        let count = query.partitions.len();
        let surveys = self.survey_until(query, |surveys| are_enough(surveys, count));
        *self.have_answered.lock() = surveys.iter().map(Result::is_ok).collect();
        surveys
    }

    /// Asks all nodes at once, and waits for no further node when the answers suffice.
    pub(super) fn survey_until(
        &self,
        query: &SurveyQuery,
        suffice: impl Fn(&[Result<Survey, Failure>]) -> bool,
    ) -> Vec<Result<Survey, Failure>> {
        let count = query.partitions.len();
        let query = body(query);
        let nodes = &self.list.nodes;
        let silence = |node: &Node| Err(Failure::NoAnswer(node.name.clone()));
        let mut surveys: Vec<_> = nodes.iter().map(silence).collect();
        let ask = |index| {
            self.survey_of(index, &query, count)
                .map(move |found| (index, found))
        };
        let mut answers: FuturesUnordered<_> = (0..nodes.len()).map(ask).collect();
        while !suffice(&surveys)
            && let Some((index, survey)) = runtime::block_on(answers.next())
        {
            surveys[index] = survey;
        }
        surveys
    }

    async fn survey_of(&self, index: usize, query: &[u8], count: usize) -> Result<Survey, Failure> {
        let node = &self.list.nodes[index];
        let began = Instant::now();
        let name = node.name.clone();
        if self.silent_until.lock()[index].is_some_and(|until| began < until) {
            return Err(Failure::NoAnswer(name));
        }
        // A node that hangs must leave enough time to go on with the others.
        let limit = SURVEY_LIMIT.min(self.timeout / 2);
        let Some(answer) = runtime::timeout(limit, self.ask(node, SURVEY, query)).await else {
            self.silent_until.lock()[index] = Some(Instant::now() + SILENT_PAUSE);
            return Err(Failure::NoAnswer(name));
        };
        let Ok(survey) = serde_json::from_slice::<Survey>(&answer?) else {
            return Err(Failure::Unexpected(name, "with no survey".into()));
        };
        if survey.cluster != self.cluster || survey.node != node.name {
            let found = format!("as node {:?} of cluster {:?}", survey.node, survey.cluster);
            return Err(Failure::Unexpected(name, found));
        }
        let keys = survey.used_keys.clone().with(&survey.key_fingerprint);
        if !keys.is_related(&self.first_keys) {
            let found = "with other encryption settings than the node that answered first";
            return Err(Failure::Unexpected(name, found.into()));
        }
        let mut history = self.history.lock();
        if history.compare(History::with_id(survey.history)) == Kinship::Other {
            let found = "with another history than the node that answered first";
            return Err(Failure::Unexpected(name, found.into()));
        }
        history.id = history.id.or(survey.history);
        self.keys.lock().add_for_backup(&keys);
        self.restores
            .lock()
            .extend(survey.restore.as_deref().map(String::from));
        self.first_roots.lock().extend(survey.first_root);
        if survey.partitions.len() == count {
            Ok(survey)
        } else {
            Err(Failure::Unexpected(name, "for other partitions".into()))
        }
    }

    /// Reports the completed backup to the nodes, for their metrics. It is enough that one node
    /// gets the report, and the backup succeeds even if none does.
    pub(super) fn announce_completion(&self) {
        let limit = SURVEY_LIMIT.min(self.timeout / 2);
        let nodes = self
            .list
            .nodes
            .iter()
            .zip(self.have_answered.lock().clone());
        let calls = nodes
            .filter_map(|(node, has_answered)| has_answered.then_some(node))
            .map(|node| runtime::timeout(limit, self.ask(node, "/backup/completion", b"{}")));
        runtime::block_on(join_all(calls));
    }

    /// The snapshot of what a node has applied.
    pub(super) fn metadata_of(&self, node: usize) -> Result<Vec<u8>, Failure> {
        runtime::block_on(self.ask(&self.list.nodes[node], "/backup/metadata", &[]))
    }

    pub(super) fn batches(&self, node: usize, query: &ReadQuery) -> Result<Vec<u8>, Failure> {
        runtime::block_on(self.ask(&self.list.nodes[node], "/backup/batches", &body(query)))
    }

    async fn ask(&self, node: &Node, target: &str, body: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.connection.of(node, Request::query(target, body)).await {
            Err(Error::NoAnswer(_)) => Err(Failure::NoAnswer(node.name.clone())),
            answer => Ok(answer?),
        }
    }
}

fn body(query: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(query).expect("a query holds numbers only")
}
