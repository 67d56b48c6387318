//! Starts a node: opens the data folder, the planes, the disk threads and the sockets, in this
//! order. The replica listener opens last, so that peers are refused until the node can serve them
//! (chapter 02 section 2.1).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use biplane_handshake::{Keys, SecretError};
use biplane_wire::Recycler;
use biplane_wire::response::TransportKind;
use futures::future::Fuse;
use rustc_hash::FxHashMap;
use tracing::info;

use super::boot_error::BootError;
use super::questions::Questions;
use super::read_turns::ReadTurns;
use super::workers::Workers;
use super::{Inbox, Node, root};
use crate::config::{
    Config, Identity, KeyVariables, ListenerTls, Variables, link_security, refusal,
};
use crate::core::boot::{self, formats};
use crate::core::root_checksums::RootChecksums;
use crate::core::{Core, Host, Input, OpenFailure, Setup, message_size_max};
use crate::driver::connection::quic_listener;
use crate::driver::connection::{self, ListenerKind, ListenerState, OutdatedClients, websocket};
use crate::driver::http::{HttpListener, Tokens, WebSetup};
use crate::driver::limits::descriptors::Plan;
use crate::driver::limits::{self, Limits};
use crate::driver::net::hosts;
use crate::driver::net::origins::Origins;
use crate::driver::net::refusals::RefusalCounts;
use crate::driver::net::tls::{
    ClientTls, HttpTlsFiles, ReplicaTls, TCP_KEYS, TlsError, WEBSOCKET_KEYS,
};
use crate::driver::node::diagnostics::Shown;
use crate::driver::node::encryption::Encryption;
use crate::driver::node::supervised::Report;
use crate::driver::observe::LogFiles;
use crate::driver::os::atomic_file::{self, ORDINARY};
use crate::driver::os::clock::{self, TickCounter};
use crate::driver::os::mailbox::{self, Bell, Post};
use crate::driver::os::platform;
use crate::driver::os::recycler::FramePool;
use crate::driver::peer::{
    self, INBOUND_CAPACITY, INBOUND_FIRST_CAPACITY, Inbound, Mesh, MeshConfig,
};
use crate::driver::storage::boot_folder::{self, BootFolder};
use crate::driver::storage::clearing::ConfiguredFolders;
use crate::driver::storage::file_disk::compressor::Compressor;
use crate::driver::storage::file_disk::space::{self, SpaceWatch};
use crate::driver::storage::file_disk::{DataFolder, FileDisk, FolderError, OwnReplica};
use crate::driver::threads::bulk::BulkThread;
use crate::driver::threads::{Balancer, Threads, cpus};

/// Client requests waiting between all connections and the loop.
const CLIENT_CAPACITY: usize = 1024;

/// What a node is started with.
#[derive(Debug)]
pub struct Settings {
    /// The configuration in effect.
    pub config: Config,
    /// The environment, for the credentials of the root user.
    pub variables: Variables,
    /// `--replica-id`.
    pub replica_id: Option<u8>,
    /// The data folder.
    pub folder: DataFolder,
    /// `--with-default-root-credentials`.
    pub with_default_root: bool,
    /// `--supervised`.
    pub supervised: bool,
}

/// Asks a running node to stop.
#[derive(Debug, Clone)]
pub struct StopHandle {
    stop: Post<Input>,
}

impl StopHandle {
    /// Asks the node to stop. Further calls have no effect.
    pub fn stop(&self) {
        self.stop.post(Input::Stop);
    }
}

/// What the replica plane is protected with.
struct Security {
    keys: Option<Keys>,
    tls: Option<ReplicaTls>,
}

impl Node {
    /// Clients are told the ports that were really bound.
    fn record_bound_address(
        &mut self,
        config: &mut Config,
        transport: &'static str,
        bound: SocketAddr,
    ) {
        let identity = Arc::make_mut(&mut self.identity);
        config.bound(&format!("{transport}.address"), bound);
        config.bound_port(identity.replica, transport, bound.port());
        identity.bound(|ports| match transport {
            "websocket" => ports.websocket = bound.port(),
            "http" => ports.http = bound.port(),
            "quic" => ports.quic = bound.port(),
            _ => ports.tcp = bound.port(),
        });
        self.core.set_identity(identity.clone());
    }

    /// Writes the configuration in effect, with the bound addresses, for the user or program that
    /// started the node.
    fn write_current(
        config: &Config,
        variables: &Variables,
        folder: &Path,
    ) -> Result<(), BootError> {
        let path = folder.join(formats::CURRENT_CONFIG);
        let text = KeyVariables::of(variables).to_comment()
            + link_security::comment(variables).as_str()
            + refusal::comment(variables).as_str()
            + config.effective_text().as_str();
        // A reader that waits for the file never sees half of it.
        let written = atomic_file::replace(&path, text.as_bytes(), ORDINARY, |_| Ok(()));
        written.or_else(|source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                tracing::warn!("the disk is full: starting without {}", path.display());
                Ok(())
            }
            _ => Err(FolderError::Unusable { path, source }.into()),
        })
    }

    /// Opens everything. The node does not run until [`Node::run`].
    ///
    /// # Errors
    /// [`BootError`] with one sentence for the operator.
    pub fn boot(mut settings: Settings) -> Result<(Self, StopHandle), BootError> {
        settings.config.check_security()?;
        let identity = Arc::new(Identity::new(&settings.config, settings.replica_id)?);
        let descriptors = Plan::of_process(identity.roster.len())?;
        let security = Security {
            keys: keys(&settings.config)?,
            tls: replica_tls(&settings.config, &identity)?,
        };
        let mut web = UnboundHttpListener::open(&settings.config, &identity)?;
        settings.config.forget_secrets();
        let listeners = UnboundListeners::open(&settings.config, &identity)?;
        let folder = settings.folder;
        BootFolder::of(folder.path()).run(|files| boot::check_complete(files))?;
        // Only `serve` reads the metadata beforehand. Here a partition that Apache Iggy has not
        // stopped opens above its reservation, and reports the loss.
        boot_folder::check_iggy_folder(folder.path(), &|_| false)?;
        boot_folder::check_restored_nearby(folder.path(), &settings.config.runtime.path)?;
        let shares = limits::shares(&settings.config);
        let frames = Arc::new(FramePool::new(shares.recycled));
        let memory: Arc<dyn Recycler> = frames.clone();
        let encryption = Encryption::open(&settings.config, &settings.variables, &folder, &memory)?;
        let runtime_folder = folder.renew_runtime(ConfiguredFolders::of(&settings.config))?;
        let root = root::resolve(
            folder.path(),
            identity.clustered,
            &settings.variables,
            settings.with_default_root,
        )?;
        let root_checksums = RootChecksums::of(&root);
        let mut config = settings.config;
        config.node.feature_level_max = test_level_max().or(config.node.feature_level_max);
        let random = [random_u64()?, random_u64()?, random_u64()?, random_u64()?];
        let cpus = cpus::CpuPlan::of(&config, identity.replica.0);
        cpus.log();
        let host = Host {
            shards: cpus.threads,
            page_cache_id: folder.page_cache_id(),
            cipher: encryption.as_ref().map(Encryption::cipher),
            key_fingerprint: encryption.as_ref().map(Encryption::fingerprint),
            other_keys: encryption
                .as_ref()
                .map(Encryption::other_keys)
                .unwrap_or_default(),
            root_password: root::given_password(&settings.variables, settings.with_default_root),
            ..Host::new(shares, random)
        };
        let mut setup = Setup::of_node(&config, Identity::clone(&identity), root, host);
        setup.policy.is_folder_in_memory = folder.is_in_memory();
        setup.overwrites_in_place = !["", "streams"]
            .iter()
            .any(|name| platform::copies_on_write(&folder.path().join(name)));
        setup.reserve_bytes = space::reserve_bytes(folder.path());
        let mut files = BootFolder::with_runtime(folder.path(), runtime_folder.clone());
        let wall_micros = clock::wall_micros();
        let mut outputs = Vec::new();
        let core = Core::boot(setup, &mut files, wall_micros, &mut outputs).map_err(|failure| {
            let folder = folder.path().to_owned();
            match failure {
                OpenFailure::Metadata(reason) => BootError::Metadata { folder, reason },
                OpenFailure::Redo(reason) => BootError::Redo { folder, reason },
                OpenFailure::File(error) => files.unusable(error).into(),
            }
        })?;
        // Only now is it certain that this build may change the folder.
        root::record_checksums(folder.path(), &root_checksums);

        let bell = Arc::new(Bell::default());
        let (disk_post, disk) = mailbox::unbounded(&bell);
        let (shard_post, shards) = mailbox::unbounded(&bell);
        let (worker_post, workers) = mailbox::unbounded(&bell);
        let (first, peers_first) = mailbox::bounded(INBOUND_FIRST_CAPACITY, &bell);
        let (rest, peers) = mailbox::bounded(INBOUND_CAPACITY, &bell);
        let (client_post, clients) = mailbox::bounded(CLIENT_CAPACITY, &bell);
        let limits = Arc::new(Limits::new(&config, shares, descriptors, &bell));
        limits.watch();
        let inbox = Inbox {
            bell,
            peers_first,
            peers,
            clients,
            disk,
            shards,
            workers,
        };

        let listener = Arc::new(ListenerState {
            message_size_max: message_size_max(&config),
            outbox_capacity: config.message_bus.peer_queue_capacity,
            events: client_post,
            handshake_grace: config.message_bus.handshake_grace.0,
            close_grace: config.message_bus.close_grace.0,
            closing: AtomicBool::new(false),
            frames,
            threads: Threads::start(&cpus, &limits)?,
            limits,
            refused: RefusalCounts::default(),
            outdated: OutdatedClients::default(),
            accepted: AtomicU64::new(0),
        });
        let min_free = config.partition.min_free_space;
        let space = SpaceWatch::start(folder.path(), min_free.map(|size| size.0))?;
        let own = OwnReplica {
            id: identity.replica,
            is_alone: identity.replica_count() == 1,
        };
        let disk = FileDisk::start(&folder, own, space.guard(), &memory, &disk_post)?;
        let compresses = config.partition.compress;
        let compressor = Compressor::start(&folder, &disk, space.jobs(), compresses)?;
        listener.limits.lend_descriptors(&disk.open_files());
        let shown = Shown {
            config: config.effective_text(),
            log: LogFiles::current(&config.logging, folder.path()),
        };
        let mut node = Self {
            core,
            outputs,
            inbox,
            wall_micros,
            ticks: TickCounter::new(),
            alarm: Fuse::terminated(),
            deferred: Vec::new(),
            identity,
            supervised: settings.supervised,
            mesh: None,
            links: BTreeSet::new(),
            balancer: Balancer::new(cpus.threads),
            cpus,
            shard_post,
            listener,
            client_listeners: Vec::new(),
            connections: FxHashMap::default(),
            shards_lent: 0,
            reads: ReadTurns::default(),
            http: None,
            quic: None,
            questions: Questions::default(),
            workers: Workers::start(&folder, shown, &worker_post)?,
            folder,
            disk: Some(disk),
            space,
            compressor,
            full_warned: None,
            key_watch: None,
        };
        if let Some(encryption) = encryption {
            let status = &node.questions.status;
            node.key_watch = Some(encryption.watch(&node.folder, status, &worker_post)?);
        }
        *node.questions.status.restore.lock() = boot_folder::restore_id(node.folder.path());
        node.questions.security_warnings = config.security_warnings();
        node.carry_out();
        node.listen(&mut config, listeners, security, Inbound { first, rest })?;
        if let Some(web) = web.take() {
            node.listen_http(&mut config, web)?;
        }
        Self::write_current(&config, &settings.variables, &runtime_folder)?;
        // This comes last, so that a port in use does not consume an operator command.
        files.run(boot::begin_run)?;
        Ok((node, StopHandle { stop: worker_post }))
    }

    fn listen_quic(&mut self, config: &mut Config) {
        let folder = self.folder.path();
        self.quic = quic_listener::Listener::start(config, &self.identity, folder, &self.listener);
        match &self.quic {
            Some(quic) => self.record_bound_address(config, "quic", quic.address),
            None => {
                let identity = Arc::make_mut(&mut self.identity);
                identity.bound(|ports| ports.quic = 0);
                self.core.set_identity(identity.clone());
            }
        }
    }

    fn listen_http(
        &mut self,
        config: &mut Config,
        web: UnboundHttpListener,
    ) -> Result<(), BootError> {
        let listener = peer::bind(web.address)?;
        let bound = listener.local_addr()?;
        self.record_bound_address(config, "http", bound);
        info!(transport = "http", address = %bound, tls = web.tls.is_some(), "accepting clients");
        let setup = WebSetup {
            config: config.http.clone(),
            settings: config.web_settings(),
            origins: Origins::of(config, &self.identity),
            identity: Arc::clone(&self.identity),
            roster: self.mesh.as_ref().map_or(Vec::new(), Mesh::peers),
            tokens: web.tokens,
            status: Arc::clone(&self.questions.status),
            events: self.listener.events.clone(),
            limits: Arc::clone(&self.listener.limits),
            message_size_max: message_size_max(config),
            default_durability: config.partition.durability_of_new_topics(),
            client_port: crate::driver::http::ClientPort::of(config),
            client_table_max: config.metadata.clients_table_max,
            tls: web.tls,
            bulk: BulkThread::start(&self.listener.threads, &self.listener.limits)?,
        };
        self.http = Some(HttpListener::start(listener, setup));
        Ok(())
    }

    fn listen(
        &mut self,
        config: &mut Config,
        listeners: UnboundListeners,
        security: Security,
        peers: Inbound,
    ) -> Result<(), BootError> {
        let mut client = None;
        for unbound in listeners.0 {
            let listener = peer::bind(unbound.address)?;
            let bound = listener.local_addr()?;
            self.record_bound_address(config, unbound.transport(), bound);
            client.get_or_insert(bound);
            info!(transport = unbound.transport(), address = %bound, "accepting clients");
            let state = Arc::clone(&self.listener);
            self.client_listeners
                .push(connection::listen(listener, unbound.kind, state));
        }
        self.listen_quic(config);
        let replica = self.identity.replica_listen_address(config)?;
        if let Some(listen) = replica {
            let config = mesh_config(config, &self.identity, listen, security, &self.listener);
            let mesh = Mesh::start(config, peers)?;
            let refusals = &self.questions.status.refusals;
            refusals.get_or_init(|| Arc::clone(mesh.refusals()));
            self.mesh = Some(mesh);
        }
        info!(
            node = %self.identity.replica,
            cluster = %self.identity.cluster_name,
            clients = client.map(tracing::field::display),
            replicas = replica.map(tracing::field::display),
            "listening"
        );
        if self.supervised {
            Report::Listening {
                node: self.identity.replica.0,
                client: client
                    .map(|address| address.to_string())
                    .unwrap_or_default(),
                replica: replica
                    .map(|address| address.to_string())
                    .unwrap_or_default(),
            }
            .print();
        }
        Ok(())
    }
}

/// A client listener that is not bound yet.
struct UnboundListener {
    address: SocketAddr,
    kind: ListenerKind,
}

/// The client listeners of a node.
struct UnboundListeners(Vec<UnboundListener>);

impl UnboundListeners {
    /// Loads certificates and settles addresses; nothing is bound.
    fn open(config: &Config, identity: &Identity) -> Result<Self, BootError> {
        let mut listeners = Vec::new();
        let tls = |key, section: &ListenerTls| {
            let wanted = section.enabled;
            wanted.then(|| ClientTls::load(key, section)).transpose()
        };
        if config.tcp.enabled {
            listeners.push(UnboundListener {
                address: identity.client_listen_address(config)?,
                kind: ListenerKind::tcp(tls(TCP_KEYS, &config.tcp.tls)?),
            });
        }
        if config.websocket.enabled {
            let section = &config.websocket;
            let limits = websocket::Limits::of(section, config.message_bus.max_message_size.0);
            let tls = tls(WEBSOCKET_KEYS, &section.tls)?;
            listeners.push(UnboundListener {
                address: identity.websocket_listen_address(config)?,
                kind: ListenerKind::websocket(tls, limits, Origins::of(config, identity)),
            });
        }
        Ok(Self(listeners))
    }
}

impl UnboundListener {
    /// The section of the configuration it comes from.
    fn transport(&self) -> &'static str {
        match self.kind.transport() {
            TransportKind::WebSocket => "websocket",
            _ => "tcp",
        }
    }
}

/// The HTTP listener before it is bound: what needs secrets and files.
struct UnboundHttpListener {
    address: SocketAddr,
    tokens: Tokens,
    tls: Option<HttpTlsFiles>,
}

impl UnboundHttpListener {
    fn open(config: &Config, identity: &Identity) -> Result<Option<Self>, BootError> {
        let section = &config.http;
        if !section.enabled {
            return Ok(None);
        }
        let tls = section.tls.enabled;
        Ok(Some(Self {
            address: identity.http_listen_address(config)?,
            tokens: Tokens::new(config)?,
            tls: tls.then(|| HttpTlsFiles::load(config)).transpose()?,
        }))
    }
}

fn keys(config: &Config) -> Result<Option<Keys>, SecretError> {
    let auth = &config.cluster.auth;
    if !auth.enabled {
        return Ok(None);
    }
    let previous = &auth.previous_shared_secret.0;
    let previous = (!previous.is_empty()).then_some(previous.as_str());
    Keys::from_secrets(&auth.shared_secret.0, previous).map(Some)
}

fn replica_tls(config: &Config, identity: &Identity) -> Result<Option<ReplicaTls>, TlsError> {
    let section = &config.cluster.tls;
    let Some(own) = identity.own_entry(config) else {
        return Ok(None);
    };
    section
        .enabled
        .then(|| ReplicaTls::load(section, &own.ip))
        .transpose()
}

fn mesh_config(
    config: &Config,
    identity: &Identity,
    listen: SocketAddr,
    security: Security,
    state: &ListenerState,
) -> MeshConfig {
    let bus = &config.message_bus;
    MeshConfig {
        identity: biplane_handshake::Identity {
            cluster: identity.cluster,
            replica: identity.replica,
            replica_count: identity.replica_count(),
        },
        listen,
        peers: hosts::peers(config, identity.replica),
        keys: security.keys,
        tls: security.tls,
        message_size_max: message_size_max(config),
        queue_capacity: bus.peer_queue_capacity,
        batch_max: bus.max_batch,
        handshake_grace: bus.handshake_grace.0,
        reconnect_period: bus.reconnect_period.0,
        close_timeout: bus.close_peer_timeout.0,
        close_grace: bus.close_grace.0,
        frames: Arc::clone(&state.frames),
        queue_bytes_max: state.limits.shares.to_peer,
        inbound_bytes: Arc::clone(&state.limits.from_peers),
        handshakes_max: state.limits.descriptors.handshakes,
        threads: Arc::clone(&state.threads),
    }
}

/// Reads the test switch that holds the feature level below 6. Tests then see a node as it is
/// beside Apache Iggy, or on an old folder. The switch does not exist in a release build.
fn test_level_max() -> Option<u8> {
    let level = std::env::var("BIPLANE_TEST_LEVEL_MAX").ok()?;
    level.parse().ok().filter(|_| cfg!(debug_assertions))
}

fn random_u64() -> Result<u64, io::Error> {
    getrandom::u64().map_err(io::Error::other)
}
