//! When an SDK sends, repeats, gives up and moves to another node.

use std::collections::{BTreeMap, VecDeque};

use biplane_wire::response::LoginReply;
use biplane_wire::{Codec as _, Operation};

use super::{Identity, Request, RequestId, Sdk, Segment, Task};
use crate::time::{MILLISECOND, Nanos, SECOND};
use crate::v12::status::{NOT_ACCEPTED, NOT_COMMITTED, UNAUTHENTICATED};
use crate::v12::{Link, Reply};

const REPEAT_PAUSE: Nanos = 50 * MILLISECOND;
/// Time from a request's first transmission after which status 58 ends its repeats.
const REFUSAL_TIMEOUT: Nanos = 2 * SECOND;
const REQUEST_TIMEOUT: Nanos = 30 * SECOND;
const PING_INTERVAL: Nanos = 5 * SECOND;
/// Pings are numbered apart from writes.
const FIRST_PING: u64 = 1 << 62;
/// Clients of protocol 0.12 have lower connection ids.
const FIRST_CONNECTION: u64 = Link::FIRST_ID << 16;

pub(crate) enum Output {
    Send(Link, Segment),
    /// An event to count.
    Mark(&'static str),
}

/// A request without a final answer.
struct Pending {
    request: Request,
    first_sent: Nanos,
    /// `None` while a frame is under way.
    repeat_at: Option<Nanos>,
    is_renumbered: bool,
}

#[derive(Clone, Copy)]
enum State {
    Closed {
        dial_at: Nanos,
    },
    LoggingIn {
        since: Nanos,
        send_at: Option<Nanos>,
    },
    LoggedIn(Identity),
}

pub(crate) struct Client {
    sdk: Sdk,
    nodes: u8,
    /// The present connection, or the next one.
    link: Link,
    state: State,
    /// The previous login and its last request number, until a request has used them.
    former: Option<(Identity, u64)>,
    last_write: u64,
    last_ping: u64,
    ping_at: Nanos,
    backlog: VecDeque<Task>,
    /// By request number.
    pending: BTreeMap<u64, Pending>,
    outputs: Vec<Output>,
}

impl Client {
    pub(crate) fn new(index: usize, sdk: Sdk, node: u8, nodes: u8) -> Self {
        let id = FIRST_CONNECTION + index as u64 * Link::FIRST_ID;
        Self {
            sdk,
            nodes,
            link: Link { node, id },
            state: State::Closed { dial_at: 0 },
            former: None,
            last_write: 0,
            last_ping: FIRST_PING,
            ping_at: 0,
            backlog: VecDeque::new(),
            pending: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    /// The index of a link's client; `None` for a client of protocol 0.12.
    pub(crate) fn index_of(link: Link) -> Option<usize> {
        Some((link.id.checked_sub(FIRST_CONNECTION)? / Link::FIRST_ID) as usize)
    }

    pub(crate) fn assign(&mut self, task: Task) {
        self.backlog.push_back(task);
    }

    pub(crate) fn open_tasks(&self) -> usize {
        self.backlog.len() + self.pending.len()
    }

    /// Does all that is due.
    pub(crate) fn poll(&mut self, now: Nanos) -> Vec<Output> {
        match self.state {
            State::Closed { dial_at } if dial_at <= now && !self.backlog.is_empty() => {
                self.send(Segment::Open);
                self.log_in(now);
            }
            State::LoggingIn { since, .. } if since + REQUEST_TIMEOUT <= now => {
                self.reconnect(self.next_node(), now);
            }
            State::LoggingIn { since, send_at } if send_at.is_some_and(|due| due <= now) => {
                self.log_in(since);
            }
            State::LoggedIn(identity) => self.send_requests(identity, now),
            State::Closed { .. } | State::LoggingIn { .. } => {}
        }
        std::mem::take(&mut self.outputs)
    }

    fn log_in(&mut self, since: Nanos) {
        self.send(Segment::Login);
        let send_at = None;
        self.state = State::LoggingIn { since, send_at };
    }

    fn send_requests(&mut self, identity: Identity, now: Nanos) {
        let is_late = |pending: &&Pending| pending.first_sent + REQUEST_TIMEOUT <= now;
        if self.pending.values().next().filter(is_late).is_some() {
            self.mark("SDK timeouts");
            return self.reconnect(self.link.node, now);
        }
        for pending in self.pending.values_mut() {
            if pending.repeat_at.take_if(|due| *due <= now).is_some() {
                let repeat = Output::Send(self.link, Segment::Request(pending.request));
                self.outputs.extend([repeat, Output::Mark("SDK repeats")]);
            }
        }
        if self.ping_at <= now {
            self.ping_at = now + PING_INTERVAL;
            self.backlog.push_front(Task::Ping);
        }
        let in_flight_max = match self.sdk {
            Sdk::Java(count) => count,
            Sdk::Go | Sdk::CSharp | Sdk::Rust => 1,
        };
        while self.pending.len() < in_flight_max
            && let Some(task) = self.backlog.pop_front()
        {
            self.begin(task, identity, now);
        }
    }

    fn begin(&mut self, task: Task, current: Identity, now: Nanos) -> &mut Pending {
        let (identity, number) = if task == Task::Ping {
            self.last_ping += 1;
            let former = self.former.take_if(|_| matches!(self.sdk, Sdk::Java(_)));
            (former.map_or(current, |(old, _)| old), self.last_ping)
        } else if let Some((old, last)) = self.former.take_if(|_| self.sdk == Sdk::Go) {
            self.mark("SDK writes with a stale header");
            (old, last + 1)
        } else {
            self.last_write += 1;
            (current, self.last_write)
        };
        let connection = self.link.id;
        let id = RequestId { connection, number };
        let request = Request { id, identity, task };
        self.send(Segment::Request(request));
        self.pending.entry(number).or_insert(Pending {
            request,
            first_sent: now,
            repeat_at: None,
            is_renumbered: false,
        })
    }

    /// Takes a reply, or with `None` the end of the link. The roster names `leader`.
    pub(crate) fn receive(
        &mut self,
        link: Link,
        reply: Option<&Reply>,
        leader: Option<u8>,
        now: Nanos,
    ) {
        match (reply, self.state) {
            _ if link != self.link => {}
            (None, State::LoggedIn(_)) => self.reconnect(link.node, now),
            (None, _) => self.reconnect(self.next_node(), now),
            (Some(reply), State::LoggingIn { since, .. }) if reply.status != 0 => {
                let send_at = Some(now + REPEAT_PAUSE);
                self.state = State::LoggingIn { since, send_at };
            }
            (Some(reply), State::LoggingIn { .. }) => {
                let login = LoginReply::decode(&reply.payload).expect("a login");
                self.state = State::LoggedIn(Identity {
                    connection: link.id,
                    session: login.session,
                });
            }
            (Some(reply), _) => self.on_answer(reply, leader, now),
        }
    }

    fn on_answer(&mut self, reply: &Reply, leader: Option<u8>, now: Nanos) {
        let number = reply.header().request().0;
        let Some(mut pending) = self.pending.remove(&number) else {
            return;
        };
        let Request { task, identity, .. } = pending.request;
        let is_early = now < pending.first_sent + REFUSAL_TIMEOUT;
        let is_unconfirmed =
            reply.header().operation() == Operation::SendMessages && reply.payload.is_empty();
        if reply.status == NOT_COMMITTED {
            self.mark("SDK answers 57");
        }
        match (reply.status, self.sdk) {
            (0, Sdk::Go | Sdk::CSharp) if is_unconfirmed => self.mark("SDK errors"),
            (0, _) => self.mark("SDK successes"),
            (status, _) if status == NOT_COMMITTED || status == NOT_ACCEPTED && is_early => {
                pending.repeat_at = Some(now + REPEAT_PAUSE);
                self.pending.insert(number, pending);
            }
            (NOT_ACCEPTED, Sdk::Rust) if !pending.is_renumbered => {
                self.mark("SDK requests renumbered");
                self.begin(task, identity, now).is_renumbered = true;
            }
            (NOT_ACCEPTED, sdk) => {
                let seeks_leader = !matches!(sdk, Sdk::Java(_));
                let leader = leader.filter(|node| seeks_leader && *node != self.link.node);
                self.mark("SDK moves");
                self.backlog.push_front(task);
                self.reconnect(leader.unwrap_or(self.next_node()), now);
            }
            (UNAUTHENTICATED, Sdk::Go | Sdk::Rust) => {
                self.backlog.push_front(task);
                self.reconnect(self.link.node, now);
                // The SDK builds the replay's header after this login.
                self.former = None;
            }
            _ => self.mark("SDK errors"),
        }
    }

    /// Closes the connection, which fails the requests in flight. The next one goes to `node`.
    fn reconnect(&mut self, node: u8, now: Nanos) {
        self.send(Segment::Close);
        for _ in std::mem::take(&mut self.pending) {
            self.mark("SDK errors");
        }
        if let State::LoggedIn(identity) = self.state {
            self.former = Some((identity, std::mem::take(&mut self.last_write)));
        }
        let id = self.link.id + 1;
        self.link = Link { node, id };
        let dial_at = now + REPEAT_PAUSE;
        self.state = State::Closed { dial_at };
    }

    fn next_node(&self) -> u8 {
        (self.link.node + 1) % self.nodes
    }

    fn send(&mut self, segment: Segment) {
        self.outputs.push(Output::Send(self.link, segment));
    }

    fn mark(&mut self, name: &'static str) {
        self.outputs.push(Output::Mark(name));
    }
}
