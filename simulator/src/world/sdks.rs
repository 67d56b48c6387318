//! The connections of the [SDK models](crate::sdks), which keep their frames in order, and what O35
//! sees of them. A run without such clients has no event and no draw here.

mod health;

use std::collections::BTreeMap;

use biplane_wire::{GroupId, Identifier, Message, Operation, PrepareHeader};

use self::health::Health;
use super::arrival::Arrival;
use super::{Event, World};
use crate::oracle::messages::base_offset;
use crate::oracle::order::{Answer, RequestOrder};
use crate::oracle::sends::send_of;
use crate::prng::Prng;
use crate::requests;
use crate::sdks::{Client, Output, RequestId, Sdk, Segment};
use crate::time::{MILLISECOND, Nanos};
use crate::v12::{Link, Reply};

/// How often clients check their timers. It is out of step with the nodes' ticks.
const POLL_INTERVAL: Nanos = 7 * MILLISECOND;
const DELAY_MEAN: Nanos = MILLISECOND / 2;

#[derive(Debug)]
pub(crate) enum SdkEvent {
    Poll,
    ToNode(Link, Box<Segment>),
    /// `None` ends the link.
    ToClient(Link, Option<Box<Reply>>),
}

/// One direction of a connection.
struct Path {
    prng: Prng,
    last_arrival: Nanos,
}

impl Path {
    fn next_arrival(&mut self, now: Nanos) -> Nanos {
        let earliest = now + self.prng.exponential(DELAY_MEAN);
        self.last_arrival = earliest.max(self.last_arrival + 1);
        self.last_arrival
    }
}

struct Connection {
    /// The node's boot number when the client dialled it.
    boot: u32,
    to_node: Path,
    to_client: Path,
}

#[derive(Default)]
pub(crate) struct Sdks {
    pub(crate) clients: Vec<Client>,
    pub(crate) health: Health,
    /// Until the client closes them.
    connections: BTreeMap<Link, Connection>,
    oracle: RequestOrder,
}

impl Sdks {
    /// Whether a connection to this node waits for a reply of the group.
    pub(super) fn awaits(&self, node: u8, group: GroupId) -> bool {
        let mut links = self.connections.keys();
        links.any(|link| link.node == node && self.oracle.awaits(link.id, group))
    }

    pub(super) fn comparisons(&self) -> Option<(&'static str, u64)> {
        (!self.clients.is_empty()).then_some(("O35 pipelined requests", self.oracle.checked))
    }
}

impl World {
    /// See [`crate::play::Play::add_client`].
    pub(crate) fn add_sdk(&mut self, sdk: Sdk, node: u8) -> usize {
        let index = self.sdks.clients.len();
        if index == 0 {
            self.queue.after(0, Event::Sdk(SdkEvent::Poll));
        }
        let client = Client::new(index, sdk, node, self.options.replicas);
        self.sdks.clients.push(client);
        index
    }

    pub(super) fn on_sdk(&mut self, event: SdkEvent) {
        match event {
            SdkEvent::Poll => {
                self.queue.after(POLL_INTERVAL, Event::Sdk(SdkEvent::Poll));
                self.review_health();
                (0..self.sdks.clients.len()).for_each(|client| self.poll_sdk(client));
            }
            SdkEvent::ToNode(link, segment) => {
                let boot = self.nodes[usize::from(link.node)].boot;
                let is_up = self.is_running(link.node) && self.sdks.connections[&link].boot == boot;
                if matches!(*segment, Segment::Close) {
                    self.sdks.connections.remove(&link);
                }
                if is_up {
                    self.give(link.node, Arrival::Sdk(link, segment))
                } else {
                    self.reply_to_sdk(link, None)
                }
            }
            SdkEvent::ToClient(link, reply) => {
                let views = (0..self.options.replicas)
                    .filter_map(|node| Some((self.led_view(node, GroupId::METADATA)?, node)));
                let leader = views.max().map(|(_, node)| node);
                let client = Client::index_of(link).expect("the link of an SDK");
                self.sdks.clients[client].receive(link, reply.as_deref(), leader, self.queue.now());
                self.poll_sdk(client);
            }
        }
    }

    fn poll_sdk(&mut self, client: usize) {
        for output in self.sdks.clients[client].poll(self.queue.now()) {
            match output {
                Output::Mark(name) => self.counters.add(name, 1),
                Output::Send(link, segment) => self.send_segment(link, segment),
            }
        }
    }

    fn send_segment(&mut self, link: Link, segment: Segment) {
        let path = |label| Path {
            prng: self.streams.numbered(label, link.id),
            last_arrival: 0,
        };
        let dial = || Connection {
            boot: self.nodes[usize::from(link.node)].boot,
            to_node: path("sdk/requests"),
            to_client: path("sdk/replies"),
        };
        let connection = self.sdks.connections.entry(link).or_insert_with(dial);
        let due = connection.to_node.next_arrival(self.queue.now());
        let event = SdkEvent::ToNode(link, Box::new(segment));
        self.queue.schedule(due, Event::Sdk(event));
    }

    /// A node takes what has arrived from an SDK.
    pub(super) fn step_sdk(&mut self, link: Link, segment: Segment) {
        self.log(|| format!("n{} < {:x} {segment:?}", link.node, link.id));
        if let Segment::Request(request) = segment {
            let view = self.led_view(link.node, request.task.group());
            self.sdks.oracle.arrived(request, view, self.queue.now());
        }
        self.feed_link(link, segment.input(link.id));
    }

    /// `None` ends the link.
    pub(super) fn reply_to_sdk(&mut self, link: Link, reply: Option<Reply>) {
        if let Some(reply) = &reply
            && reply.header().operation() != Operation::Register
        {
            self.judge_sdk_reply(link, reply);
        }
        if let Some(connection) = self.sdks.connections.get_mut(&link) {
            let due = connection.to_client.next_arrival(self.queue.now());
            let event = SdkEvent::ToClient(link, reply.map(Box::new));
            self.queue.schedule(due, Event::Sdk(event));
        }
    }

    /// A node went down, which resets its connections.
    pub(super) fn reset_sdks(&mut self, node: u8) {
        let links = self.sdks.connections.keys().copied();
        for link in links.filter(|link| link.node == node).collect::<Vec<_>>() {
            self.reply_to_sdk(link, None);
        }
    }

    fn judge_sdk_reply(&mut self, link: Link, reply: &Reply) {
        let node = link.node;
        let connection = link.id;
        let number = reply.header().request().0;
        self.log(|| {
            format!(
                "n{node} > {connection:x} request {number}: {}",
                reply.status
            )
        });
        let id = RequestId { connection, number };
        let name = id.stream_name();
        let stream = Identifier::Named(requests::name(&name));
        let state = self.machine(node).and_then(|machine| machine.metadata());
        let has_stream = state.is_some_and(|state| state.streams().stream(&stream).is_some());
        let group = self.sdks.oracle.group_of(id);
        let answer = Answer {
            status: reply.status,
            payload: &reply.payload,
            now: self.queue.now(),
            healthy_since: group.and_then(|group| self.healthy_since(node, group)),
            has_stream,
        };
        let judged = self.sdks.oracle.answered(id, &answer);
        self.judge(judged);
    }

    /// A prepare became canonical.
    pub(super) fn judge_sdk_commit(&mut self, prepare: &Message) {
        if !self.sdks.clients.is_empty()
            && let Some(offset) = base_offset(prepare)
            && let (.., Some(message_id)) = send_of(prepare)
        {
            let id = RequestId::of_message(message_id);
            let view = prepare.header::<PrepareHeader>().frame.view();
            let judged = self.sdks.oracle.stored(id, view, offset);
            self.judge(judged);
        }
    }
}
