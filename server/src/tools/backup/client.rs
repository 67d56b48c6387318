//! Requests of `biplane backup` to the nodes of a cluster, with a login where one is needed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::FRAME_SIZE_MAX_LIMIT;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{BackupArgs, BackupError};
use crate::core::export::{READ_BYTES_MAX, ReadQuery, Survey, SurveyQuery};
use crate::driver::http::{Handed, Handover, Peers};
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime;
use crate::tools::credentials::Credential;

/// How long a node may take for a survey. A frozen process accepts connections and says nothing.
const SURVEY_LIMIT: Duration = Duration::from_secs(5);
/// The same for a login, the metadata and batches.
const ANSWER_LIMIT: Duration = Duration::from_secs(35);
/// How long surveys leave out a node that did not answer in time.
const SILENT_PAUSE: Duration = Duration::from_secs(15);
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Why a node gave no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(
        "{0} does not answer: is it the HTTP address of a node, and does the TLS setting \
         match?"
    )]
    NoAnswer(SocketAddr),
    #[error("node {0:?} has no HTTP address that can be reached")]
    NoAddress(String),
    #[error("{0} refuses the credentials")]
    Credentials(SocketAddr),
    #[error(
        "{0} refuses: a backup needs an administrator, with the global permissions \
         manage_servers, manage_users and manage_streams"
    )]
    Forbidden(SocketAddr),
    #[error("{0} has no backup routes: it runs an earlier release, or is not a Biplane node")]
    Unsupported(SocketAddr),
    #[error("{0} cannot serve the request now")]
    Busy(SocketAddr),
    #[error("{0} answers {1}")]
    Unexpected(SocketAddr, String),
}

struct Node {
    name: String,
    address: Option<SocketAddr>,
    /// From a login. Nodes without a common key refuse each other's tokens.
    token: Mutex<Option<String>>,
    silent_until: Mutex<Option<Instant>>,
}

impl Node {
    fn new(name: String, address: Option<SocketAddr>, token: Option<String>) -> Self {
        Self {
            name,
            address,
            token: Mutex::new(token),
            silent_until: Mutex::default(),
        }
    }

    fn address(&self) -> Result<SocketAddr, Failure> {
        (self.address).ok_or_else(|| Failure::NoAddress(self.name.clone()))
    }
}

/// A client of all nodes of one cluster. Nodes are numbered in roster order.
pub(super) struct Client {
    peers: Peers,
    credential: Credential,
    cluster: String,
    key_fingerprint: Option<String>,
    nodes: Vec<Node>,
    restores: Mutex<BTreeSet<String>>,
    /// `--timeout`, which shortens every other limit.
    pub(super) timeout: Duration,
}

impl Client {
    /// Logs in at `--address`, checks the permissions, and reads the roster.
    pub(super) fn connect(args: &BackupArgs) -> Result<Self, BackupError> {
        let login = &args.login;
        let credential = Credential::of(login.token.as_deref(), &login.username, &login.password);
        let credential = credential.ok_or(BackupError::NoCredential)?;
        let address = args.address.parse().ok().or_else(|| {
            let (host, port) = args.address.rsplit_once(':')?;
            runtime::block_on(resolve(host, port.parse().ok()?, args.timeout))
        });
        let address = address.ok_or_else(|| BackupError::Address(args.address.clone()))?;
        let mut peers = Peers::believing(login.cert_file.as_deref())?;
        // A read may end with a batch of the largest size.
        peers.answer_max = FRAME_SIZE_MAX_LIMIT as usize + 2 * READ_BYTES_MAX;
        let mut client = Self {
            peers,
            credential,
            cluster: String::new(),
            key_fingerprint: None,
            nodes: Vec::new(),
            restores: Mutex::default(),
            timeout: args.timeout,
        };
        let (seed, began) = (
            Node::new(String::new(), Some(address), None),
            Instant::now(),
        );
        let (own, nodes) = loop {
            match runtime::block_on(client.roster(&seed)) {
                Err(Failure::Busy(_)) if began.elapsed() < args.timeout => {
                    thread::sleep(BUSY_PAUSE);
                }
                roster => break roster?,
            }
        };
        (client.cluster, client.nodes) = (own.cluster, nodes);
        client.key_fingerprint = own.key_fingerprint;
        Ok(client)
    }

    async fn roster(&self, seed: &Node) -> Result<(Survey, Vec<Node>), Failure> {
        let (op, partitions) = (0, Vec::new());
        let query = body(&SurveyQuery { op, partitions });
        let own: Survey = self.json(seed, "/backup/survey", &query).await?;
        let metadata: Value = self.json(seed, "/cluster/metadata", &[]).await?;
        let entries = metadata["nodes"].as_array().into_iter().flatten();
        let nodes = entries.map(async |entry| {
            let name = entry["name"].as_str().unwrap_or_default().to_owned();
            let address = match name == own.node {
                true => seed.address,
                false => http_address(entry, self.timeout).await,
            };
            Node::new(name, address, seed.token.lock().clone())
        });
        let nodes = join_all(nodes).await;
        Ok((own, nodes))
    }

    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Of the key that the messages are encrypted with.
    pub(super) fn key_fingerprint(&self) -> Option<&str> {
        self.key_fingerprint.as_deref()
    }

    /// The ids that `biplane restore` gave to the nodes that have answered a survey.
    pub(super) fn restores(&self) -> BTreeSet<String> {
        self.restores.lock().clone()
    }

    /// Asks all nodes at once.
    pub(super) fn survey(&self, query: &SurveyQuery) -> Vec<Result<Survey, Failure>> {
        let (query, count) = (body(query), query.partitions.len());
        let surveys = self.nodes.iter();
        runtime::block_on(join_all(
            surveys.map(|it| self.survey_of(it, &query, count)),
        ))
    }

    async fn survey_of(&self, node: &Node, query: &[u8], count: usize) -> Result<Survey, Failure> {
        let (address, began) = (node.address()?, Instant::now());
        if node.silent_until.lock().is_some_and(|until| began < until) {
            return Err(Failure::NoAnswer(address));
        }
        // One frozen node must leave time to go on with the others.
        let limit = SURVEY_LIMIT.min(self.timeout / 2);
        let survey = runtime::timeout(limit, self.json(node, "/backup/survey", query));
        let Some(survey) = survey.await else {
            *node.silent_until.lock() = Some(Instant::now() + SILENT_PAUSE);
            return Err(Failure::NoAnswer(address));
        };
        let survey: Survey = survey?;
        if survey.cluster != self.cluster || survey.node != node.name {
            let found = format!("as node {:?} of cluster {:?}", survey.node, survey.cluster);
            return Err(Failure::Unexpected(address, found));
        }
        if survey.key_fingerprint != self.key_fingerprint {
            let found = "with other encryption settings than the node at --address";
            return Err(Failure::Unexpected(address, found.into()));
        }
        self.restores
            .lock()
            .extend(survey.restore.as_deref().map(String::from));
        match survey.partitions.len() == count {
            true => Ok(survey),
            false => Err(Failure::Unexpected(address, "for other partitions".into())),
        }
    }

    /// The snapshot of what a node has applied.
    pub(super) fn metadata_of(&self, node: usize) -> Result<Vec<u8>, Failure> {
        runtime::block_on(self.ask(&self.nodes[node], "/backup/metadata", &[]))
    }

    pub(super) fn batches(&self, node: usize, query: &ReadQuery) -> Result<Vec<u8>, Failure> {
        runtime::block_on(self.ask(&self.nodes[node], "/backup/batches", &body(query)))
    }

    async fn json<T: DeserializeOwned>(
        &self,
        node: &Node,
        target: &str,
        body: &[u8],
    ) -> Result<T, Failure> {
        let (address, answer) = (node.address()?, self.ask(node, target, body).await?);
        serde_json::from_slice(&answer).map_err(|_| Failure::Unsupported(address))
    }

    /// Tries the token at hand, and logs in at this node if it is refused or has expired.
    async fn ask(&self, node: &Node, target: &str, body: &[u8]) -> Result<Vec<u8>, Failure> {
        let address = node.address()?;
        let login = match &self.credential {
            Credential::Token(token) => return self.send(address, target, Some(token), body).await,
            Credential::Password(login) => login.as_bytes(),
        };
        let known = node.token.lock().clone();
        if let Some(token) = known {
            match self.send(address, target, Some(&token), body).await {
                Err(Failure::Credentials(_)) => {}
                answer => return answer,
            }
        }
        let answer = self.send(address, "/users/login", None, login).await?;
        let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
        let token = answer["access_token"]["token"].as_str();
        let token = token.ok_or(Failure::Unsupported(address))?;
        *node.token.lock() = Some(token.to_owned());
        self.send(address, target, Some(token), body).await
    }

    /// A GET without a body, else a POST.
    async fn send(
        &self,
        address: SocketAddr,
        target: &str,
        token: Option<&str>,
        body: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let authorization = token.map(|token| format!("Bearer {token}"));
        let request = Handed {
            method: if body.is_empty() { "GET" } else { "POST" },
            authorization: authorization.as_deref(),
            content_type: (!body.is_empty()).then_some("application/json"),
            body,
            ..Handed::get(target)
        };
        let limit = ANSWER_LIMIT.min(self.timeout);
        let handover = runtime::timeout(limit, self.peers.hand(address, &request)).await;
        let Some(Handover::Answered(answer)) = handover else {
            return Err(Failure::NoAnswer(address));
        };
        match answer.status {
            200 => Ok(answer.body),
            401 => Err(Failure::Credentials(address)),
            400 if token.is_none() => Err(Failure::Credentials(address)),
            403 => Err(Failure::Forbidden(address)),
            404 | 405 => Err(Failure::Unsupported(address)),
            429 | 503 | 504 => Err(Failure::Busy(address)),
            status => Err(Failure::Unexpected(address, format!("status {status}"))),
        }
    }
}

fn body(query: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(query).expect("a query holds numbers only")
}

/// The advertised address of a roster entry may be a host name.
async fn http_address(entry: &Value, limit: Duration) -> Option<SocketAddr> {
    let port = u16::try_from(entry["endpoints"]["http"].as_u64()?).ok();
    resolve(
        entry["ip"].as_str()?,
        port.filter(|port| *port != 0)?,
        limit,
    )
    .await
}

/// Listeners bind IPv4 unless they are configured otherwise.
async fn resolve(host: &str, port: u16, limit: Duration) -> Option<SocketAddr> {
    let found = runtime::timeout(limit, Host::new(host).resolve())
        .await?
        .ok()?;
    let addresses = found.into_iter().map(|ip| SocketAddr::new(ip, port));
    addresses.min_by_key(SocketAddr::is_ipv6)
}
