//! Clients of protocol 0.12 and their links. A link keeps its frames in order, as TCP does: a fault
//! delays them, or loses all that follow.

mod judge;

use std::collections::BTreeMap;

use biplane_server_core::ClientInput;
use biplane_wire::response::TransportKind;
use biplane_wire::{ClientId, v12};

use self::judge::Judge;
use super::arrival::Arrival;
use super::{Event, Phase, World};
use crate::options::{MachineKind, Options};
use crate::oracle::v12::sessions::keys;
use crate::prng::{Prng, Streams};
use crate::report::catch_core;
use crate::time::{MILLISECOND, Nanos, SECOND, TICK};
use crate::v12::{Client, Link, Order, Reply};

/// Ticks between two lookups of what exists.
const DIRECTORY_TICKS: u64 = 20;

#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// A tick of all clients.
    Tick,
    ToNode(Link, Box<Order>),
    /// `None` ends the link.
    ToClient(Link, Option<Box<Reply>>),
}

/// One direction of a link.
#[derive(Clone, Copy, Default)]
struct Path {
    last_arrival: Nanos,
    is_broken: bool,
}

#[derive(Default)]
struct Connection {
    /// The node's boot number when it was dialled.
    boot: u32,
    to_node: Path,
    to_client: Path,
}

pub(super) struct Clients {
    /// By index, which continues that of the 0.11 clients.
    all: BTreeMap<usize, Client>,
    prng: Prng,
    /// Frames that break their link, and as many that stall it, in parts of a million.
    fault_parts: u32,
    /// Until the client closes them.
    connections: BTreeMap<Link, Connection>,
    judge: Judge,
}

impl Clients {
    pub(super) fn new(options: &Options, streams: &Streams) -> Self {
        let count = if options.machine == MachineKind::Planes {
            options.variation.v12_clients
        } else {
            0
        };
        let client = |index| {
            let prng = streams.numbered("client", index as u64);
            (index, Client::new(index, options, prng))
        };
        Self {
            all: (options.clients as usize..)
                .take(count)
                .map(client)
                .collect(),
            prng: streams.stream("links"),
            fault_parts: options.variation.link_fault_parts,
            connections: BTreeMap::new(),
            judge: Judge::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn finish(&mut self) {
        self.all.values_mut().for_each(Client::finish);
    }

    /// The keys of the sessions that clients use.
    pub(super) fn keys(&self) -> impl Iterator<Item = ClientId> {
        self.all
            .values()
            .filter_map(|it| Some(self.judge.sessions.login(it.session()?)?.client()))
    }

    /// A session for the operator to end, now and then.
    pub(super) fn draw_evictee(&mut self) -> Option<ClientId> {
        let keys: Vec<_> = self.keys().collect();
        let key = (!keys.is_empty() && self.prng.chance(300_000))
            .then(|| keys[self.prng.index(keys.len())]);
        self.judge.sessions.may_end.extend(key);
        key
    }
}

impl World {
    pub(super) fn on_link(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Tick => {
                let now = self.queue.now();
                self.queue.after(TICK, Event::Link(LinkEvent::Tick));
                for client in (self.clients.len()..).take(self.v12.count()) {
                    if (now / TICK).is_multiple_of(DIRECTORY_TICKS) {
                        self.tell_directory(client);
                    }
                    self.poll_client(client);
                }
            }
            LinkEvent::ToNode(link, order) => {
                let node = &self.nodes[usize::from(link.node)];
                let is_up = node.machine.is_some() && self.v12.connections[&link].boot == node.boot;
                if let Order::Close(_) = *order {
                    self.v12.connections.remove(&link);
                }
                if is_up {
                    self.give(link.node, Arrival::Link(order))
                } else {
                    self.send_to_client(link, None)
                }
            }
            LinkEvent::ToClient(link, reply) => {
                self.client(link.client())
                    .receive(link, reply.map(|it| *it));
                self.poll_client(link.client());
            }
        }
    }

    fn client(&mut self, index: usize) -> &mut Client {
        self.v12.all.get_mut(&index).expect("clients stay")
    }

    fn tell_directory(&mut self, client: usize) {
        let node = self.v12.prng.index(self.nodes.len()) as u8;
        if let Some(state) = self.machine(node).and_then(|it| it.metadata()) {
            let users = state
                .users()
                .by_id()
                .values()
                .map(|it| it.username.to_string())
                .collect();
            let directory = crate::planes::directory(state);
            self.client(client).learn(directory, users);
        }
    }

    fn poll_client(&mut self, client: usize) {
        let now = self.queue.now();
        for order in self.client(client).poll(now) {
            let (link, is_frame) = match order {
                Order::Mark(name) => {
                    self.counters.add(name, 1);
                    continue;
                }
                Order::Dial(link) => {
                    self.v12.connections.entry(link).or_default().boot =
                        self.nodes[usize::from(link.node)].boot;
                    (link, false)
                }
                Order::Send(link, _) => (link, true),
                Order::Close(link) => (link, false),
            };
            let is_cut = is_frame && self.loses_request(client, link.node);
            if let Some(due) = self.travel(link, |it| &mut it.to_node, is_frame, is_cut) {
                self.queue
                    .schedule(due, Event::Link(LinkEvent::ToNode(link, Box::new(order))));
            }
        }
    }

    fn send_to_client(&mut self, link: Link, reply: Option<Reply>) {
        let is_cut = reply.is_some() && self.loses_answer(link.client(), link.node);
        if let Some(due) = self.travel(link, |it| &mut it.to_client, reply.is_some(), is_cut) {
            self.queue.schedule(
                due,
                Event::Link(LinkEvent::ToClient(link, reply.map(Box::new))),
            );
        }
    }

    /// When something arrives. The beginning and the end of a link always do.
    fn travel(
        &mut self,
        link: Link,
        path: fn(&mut Connection) -> &mut Path,
        is_frame: bool,
        is_cut: bool,
    ) -> Option<Nanos> {
        let Clients {
            prng,
            connections,
            fault_parts,
            ..
        } = &mut self.v12;
        let (path, now) = (path(connections.get_mut(&link)?), self.queue.now());
        let parts = if is_frame && self.phase == Phase::Safety {
            *fault_parts
        } else {
            0
        };
        let (stalls, breaks) = (prng.chance(parts), prng.chance(parts));
        let delay = if stalls {
            prng.below(2 * SECOND)
        } else {
            prng.exponential(MILLISECOND / 2)
        };
        path.last_arrival = path.last_arrival.max(now + delay) + 1;
        path.is_broken |= breaks || is_cut;
        // The client gets a reset, which overtakes frames that are stalled. Else its ping fails.
        if breaks && prng.chance(900_000) || stalls && prng.chance(500_000) {
            self.queue
                .after(MILLISECOND, Event::Link(LinkEvent::ToClient(link, None)));
        }
        (!is_frame || !path.is_broken).then_some(path.last_arrival)
    }

    /// A node takes what has arrived over a link.
    pub(super) fn step_link(&mut self, order: Order) {
        let (link, input) = match &order {
            Order::Dial(link) => (
                *link,
                ClientInput::Opened(([127, 0, 0, 1], 1).into(), TransportKind::Tcp),
            ),
            Order::Send(link, request) => (
                *link,
                ClientInput::Request(
                    v12::decode_request(request.frame.clone()).expect("a valid request"),
                ),
            ),
            Order::Close(link) => (*link, ClientInput::Closed),
            Order::Mark(_) => return,
        };
        self.judge_arrival(order);
        self.feed_link(link, input);
    }

    /// Gives the node of a link an input of that connection.
    pub(super) fn feed_link(&mut self, link: Link, input: ClientInput) {
        let node = link.node;
        self.trace([node.into(), 7, link.id, 0]);
        let (this, mut effects) = (&mut self.nodes[usize::from(node)], Vec::new());
        let planes = this
            .machine
            .as_mut()
            .and_then(|it| it.as_any()?.downcast_mut::<crate::planes::PlanesNode>());
        match catch_core(|| planes.map(|it| it.step_link(link.id, input, &this.disk, &mut effects)))
        {
            Ok(_) => self.end_step(node, None, effects),
            Err(panic) => self.panicked(node, &panic),
        }
    }

    /// Sends what a node has for its links.
    pub(super) fn carry_replies(&mut self, node: u8) {
        let frames = self.nodes[usize::from(node)]
            .planes()
            .map(|it| it.take_link_replies());
        for (id, reply) in frames.unwrap_or_default() {
            let link = Link { node, id };
            if crate::sdks::Client::index_of(link).is_some() {
                self.reply_to_sdk(link, reply);
            } else {
                self.judge_reply(link, reply.as_ref());
                self.send_to_client(link, reply);
            }
        }
    }

    /// A node went down: some clients notice at once, the others with their next frame.
    pub(super) fn links_lost(&mut self, node: u8) {
        self.v12.judge.crashed(node);
        let links = self
            .v12
            .connections
            .keys()
            .copied()
            .filter(|it| it.node == node);
        for link in links.collect::<Vec<_>>() {
            if self.v12.prng.chance(500_000) {
                self.send_to_client(link, None);
            }
        }
    }

    /// What keeps the 0.12 clients, or what nodes hold for them, from being at rest.
    pub(super) fn v12_waiting_for(&mut self) -> Option<String> {
        let core: Vec<u8> = (0..self.options.replicas)
            .filter(|it| self.is_in_core(*it))
            .collect();
        let busy = self.v12.all.iter().find_map(|(index, client)| {
            Some(format!(
                "0.12 client {index} {}",
                client.waiting_for(core.iter().copied())?
            ))
        });
        busy.or_else(|| {
            core.iter().find_map(|&node| {
                let planes = self.nodes[usize::from(node)].planes()?;
                if planes.watch_count() > 0 {
                    return Some(format!("n{node} has a watch left"));
                }
                (keys(planes.metadata_plane()) != self.v12.keys().collect())
                    .then(|| format!("n{node} has other 0.12 sessions than the clients"))
            })
        })
    }
}
