//! A session of protocol 0.12: a link to each node that is needed, the primary of each partition,
//! and what to do when either changes (chapter 12 sections 1 and 2).

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_wire::v12::{self, Context, GetRoute, Route, code};
use biplane_wire::{ClientCode, Codec as _, ErrorCode, Identifier, Message, Operation};

use super::link::{Client, Link, payload};
use super::name_tracker::NameTracker;
use super::tunnel::Ports;
use super::{Cluster, Error, Outcome, frozen};

/// How long a session goes on without any progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it waits for a deleted topic to be created again.
const RECREATE_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A link that was idle for this long is tested before it is trusted with a write: a write that
/// fails on a dead link would have an unknown outcome.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// A session for one topic.
pub(in crate::tools) struct Session<'a> {
    cluster: &'a Cluster,
    client: Arc<Client>,
    pub(in crate::tools) ports: Ports,
    pub(in crate::tools) stream: Identifier<'a>,
    pub(in crate::tools) topic: Identifier<'a>,
    /// By replica id, with the time of the last use.
    links: HashMap<u8, (Link, Instant)>,
    /// By partition.
    routes: HashMap<u32, Route>,
    /// The last seen incarnation of each partition. A different one may belong to another topic.
    incarnations: HashMap<u32, u64>,
    stream_tracker: NameTracker,
    topic_tracker: NameTracker,
}

/// The retry state of one operation.
pub(in crate::tools) struct Attempts {
    began: Instant,
    /// How long they go on; `None` for as long as a retry can help.
    timeout: Option<Duration>,
    /// Since when every answer has said that the topic is missing.
    missing_since: Option<Instant>,
    pause: Duration,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            timeout: Some(PROGRESS_TIMEOUT),
            missing_since: None,
            pause: PAUSE_MIN,
        }
    }
}

impl Attempts {
    /// For an operation whose data would be lost if it gave up.
    pub(in crate::tools) fn unlimited() -> Self {
        Self {
            timeout: None,
            ..Self::default()
        }
    }

    /// Extends the timeout by time that was spent on other work.
    pub(in crate::tools) fn extend(&mut self, time: Duration) {
        self.began += time;
    }
}

impl<'a> Session<'a> {
    pub(in crate::tools) fn new(
        cluster: &'a Cluster,
        (stream, topic): (Identifier<'a>, Identifier<'a>),
    ) -> Outcome<Self> {
        Ok(Self {
            cluster,
            client: Client::new("biplane", v12::VERSION)?,
            ports: Ports::HttpOrTcp,
            stream,
            topic,
            links: HashMap::new(),
            routes: HashMap::new(),
            incarnations: HashMap::new(),
            stream_tracker: NameTracker::default(),
            topic_tracker: NameTracker::default(),
        })
    }

    /// The metadata primary, as far as it is known.
    pub(in crate::tools) fn leader(&self) -> u8 {
        let list = self.cluster.list();
        list.primary.unwrap_or(list.node)
    }

    /// One request to a node.
    pub(in crate::tools) fn at(
        &mut self,
        replica_id: u8,
        request: impl FnOnce(&mut Link) -> Outcome<Message>,
    ) -> Outcome<Message> {
        let (link, used) = match self.links.entry(replica_id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let list = self.cluster.list();
                let node = list.nodes.iter().find(|node| node.replica_id == replica_id);
                let unknown = || Error::Protocol(format!("no node has the id {replica_id}"));
                let link =
                    self.cluster
                        .link_to(node.ok_or_else(unknown)?, &self.client, self.ports)?;
                entry.insert((link, Instant::now()))
            }
        };
        let alive = if used.elapsed() < IDLE_MAX {
            Ok(())
        } else {
            link.read(ClientCode::Ping.as_u32(), Context::default(), &[])
                .map(drop)
        };
        let reply = alive.and_then(|()| request(link));
        *used = Instant::now();
        if !matches!(reply, Ok(_) | Err(Error::Status(_))) {
            self.links.remove(&replica_id);
        }
        reply.and_then(|reply| payload(&reply).map(drop).map(|()| reply))
    }

    /// Who leads a partition, and the context of requests to it.
    pub(in crate::tools) fn route(&mut self, partition: u32) -> Outcome<(u8, Context)> {
        let route = match self.routes.get(&partition) {
            Some(route) => *route,
            None => self.ask_route(partition)?,
        };
        Ok((
            route.primary,
            Context::new(route.incarnation, 0, route.metadata_op),
        ))
    }

    pub(in crate::tools) fn forget_routes(&mut self) {
        self.routes.clear();
    }

    /// When the topic was created; 0 before the first route, or if the user may not see that.
    pub(in crate::tools) fn created_at(&self) -> u64 {
        self.topic_tracker.created_at().unwrap_or(0)
    }

    /// How many partitions the topic has now.
    pub(in crate::tools) fn partitions(&mut self) -> Outcome<u32> {
        Ok(self.ask_route(0)?.partitions_count)
    }

    fn ask_route(&mut self, partition: u32) -> Outcome<Route> {
        let body = GetRoute::new(self.stream, self.topic, partition).encode();
        let ask = |link: &mut Link| link.read(code::GET_PARTITION_ROUTE, Context::default(), &body);
        let route = Route::decode(self.at(self.leader(), ask)?.body())?;
        if !self
            .incarnations
            .values()
            .any(|known| *known == route.incarnation)
        {
            if self.follow()? {
                return self.ask_route(partition);
            }
            let has_id = [self.stream, self.topic]
                .iter()
                .any(|name| matches!(name, Identifier::Numeric(_)));
            if has_id && self.incarnations.contains_key(&partition) {
                return Err("the id may belong to another topic now; give names".into());
            }
        }
        self.incarnations.insert(partition, route.incarnation);
        self.routes.insert(partition, route);
        Ok(route)
    }

    /// Looks up the current names of the stream and the topic. Returns whether they have changed.
    fn follow(&mut self) -> Outcome<bool> {
        let before = (self.stream, self.topic);
        let stream = self
            .stream_tracker
            .follow(self.cluster, "/streams", &mut self.stream)?;
        self.topic_tracker
            .follow(self.cluster, &format!("{stream}/topics"), &mut self.topic)?;
        Ok(before != (self.stream, self.topic))
    }

    /// Whether a refusal may come from a topic that has taken the name of this one. The next
    /// request then has the present names.
    pub(in crate::tools) fn may_be_of_another_topic(&mut self, error: &Error) -> bool {
        matches!(error, Error::Status(_))
            && !error.is_transient()
            && !self.incarnations.is_empty()
            && self
                .follow()
                .unwrap_or_else(|trouble| trouble.is_transient())
    }

    /// Prepares the next attempt after `error`, or returns the error if a retry cannot help.
    pub(in crate::tools) fn recover(
        &mut self,
        error: Error,
        attempts: &mut Attempts,
    ) -> Outcome<()> {
        let missing_since = attempts.missing_since.take();
        if error.is_missing_topic() && !self.incarnations.is_empty() {
            let since = missing_since.unwrap_or_else(Instant::now);
            attempts.missing_since = Some(since);
            match self.follow() {
                Ok(false) if since.elapsed() >= RECREATE_TIMEOUT => return Err(error),
                Err(error) if !error.is_transient() => return Err(error),
                _ => {}
            }
        } else if !error.is_transient() && !self.may_be_of_another_topic(&error) {
            // The client protocol does not say that a token has ended.
            let is_refusal = matches!(error, Error::Evicted(_) | Error::Status(_));
            let cause = is_refusal.then(|| self.cluster.learn().err()).flatten();
            return Err(cause.filter(|cause| cause.has_status(401)).unwrap_or(error));
        }
        // The client protocol has one status for a freeze and for an election.
        let is_frozen =
            error.code() == Some(ErrorCode::TransientNotAccepted) && self.cluster.list().frozen;
        if is_frozen {
            frozen::announce();
        }
        if let Some(timeout) = attempts.timeout
            && attempts.began.elapsed() >= timeout
        {
            let cause = if is_frozen {
                frozen::NOTICE.to_owned()
            } else {
                format!("{error}; see `biplane status`")
            };
            return Err(format!("no progress for {timeout:?}: {cause}").into());
        }
        std::thread::sleep(attempts.pause);
        attempts.pause = PAUSE_MAX.min(2 * attempts.pause);
        self.forget_routes();
        match self.cluster.learn() {
            Err(error) if !error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    /// Retries an idempotent request, also through a failover.
    pub(in crate::tools) fn with_retries<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Outcome<T>,
    ) -> Outcome<T> {
        let mut attempts = Attempts::default();
        loop {
            match attempt(self) {
                Ok(done) => return Ok(done),
                Err(error) => self.recover(error, &mut attempts)?,
            }
        }
    }

    /// Tells the nodes that the client is still there, while it has nothing to ask.
    pub(in crate::tools) fn keep_alive(&mut self) -> Outcome<()> {
        let ping = |link: &mut Link| link.read(ClientCode::Ping.as_u32(), Context::default(), &[]);
        let leader = self.leader();
        self.links
            .retain(|node, (link, _)| *node == leader || ping(link).is_ok());
        self.with_retries(|session| session.at(session.leader(), ping))
            .map(drop)
    }

    /// A change of the metadata.
    pub(in crate::tools) fn write(&mut self, operation: Operation, body: &[u8]) -> Outcome<()> {
        let write = |link: &mut Link| link.replicate(operation, Context::default(), &[], body);
        self.at(self.leader(), write).map(drop)
    }
}

impl Drop for Session<'_> {
    /// Without a logout the session and its memberships would last until its lease ends.
    fn drop(&mut self) {
        if self.links.contains_key(&self.leader()) {
            let _ = self.write(Operation::Logout, &[]);
        }
    }
}
