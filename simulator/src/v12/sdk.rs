//! What the tasks of one client share: its clock, its links and its request numbers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::Poll;

use biplane_wire::v12::{Context, Route};
use biplane_wire::{Checksum, ClientId, GroupId, Operation, PartitionKey, RequestHeader};

use super::frames::{Intent, Reply, Request, status};
use crate::machine::Directory;
use crate::options::Options;
use crate::prng::Prng;
use crate::requests;
use crate::time::{MILLISECOND, Nanos, SECOND};

/// Stands for the official client's 10 s for a bind or a ping.
pub(super) const LINK_TIMEOUT: Nanos = 4 * SECOND;

/// One connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) node: u8,
    /// The client in the upper half, and a count in the lower.
    pub(crate) id: u64,
}

impl Link {
    /// Connections of 0.11 clients have lower ids.
    pub(crate) const FIRST_ID: u64 = 1 << 32;

    pub(crate) fn client(self) -> usize {
        (self.id / Self::FIRST_ID - 1) as usize
    }
}

/// What a client asks of the world.
#[derive(Debug)]
pub(crate) enum Order {
    Dial(Link),
    Send(Link, Request),
    Close(Link),
    Mark(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) client: ClientId,
    pub(super) secret: [u8; 32],
    pub(super) epoch: u64,
}

/// The epoch of a session, a group and its incarnation.
pub(super) type Lane = (u64, GroupId, u64);

pub(super) struct State {
    pub(super) index: u64,
    pub(super) now: Nanos,
    pub(super) prng: Prng,
    pub(super) orders: Vec<Order>,
    pub(super) nodes: u8,
    think_mean: Nanos,
    pub(super) directory: Directory,
    pub(super) users: Vec<String>,
    /// The current round of the liveness phase; 0 before it.
    pub(super) round: u32,
    /// The last round that each task has finished.
    pub(super) finished: BTreeMap<&'static str, u32>,
    pub(super) session: Option<Session>,
    /// Numbers links, requests and messages.
    count: u64,
    pub(super) watermark: u64,
    open: BTreeSet<Link>,
    pub(super) bound: BTreeMap<u8, Link>,
    /// By link and number: the requests for which a task waits.
    awaited: BTreeMap<(Link, u64), Option<Reply>>,
    pub(super) leader: Option<u8>,
    pub(super) routes: BTreeMap<GroupId, Route>,
    /// The lowest view that is accepted, by group and incarnation.
    pub(super) views: BTreeMap<(GroupId, u64), u32>,
    pub(super) busy: BTreeSet<Lane>,
    pub(super) retained: BTreeMap<Lane, Request>,
}

impl State {
    pub(super) fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    pub(super) fn draw_node(&mut self) -> u8 {
        self.prng.below(self.nodes.into()) as u8
    }

    /// Mostly one of the first, so that clients meet.
    pub(super) fn draw_partition(&mut self) -> Option<PartitionKey> {
        let all = &self.directory.partitions;
        let count = if self.prng.chance(600_000) {
            2
        } else {
            all.len()
        };
        self.prng.pick(&all[..count.min(all.len())]).copied()
    }
}

#[derive(Clone)]
pub(super) struct Sdk(Rc<RefCell<State>>);

impl Sdk {
    pub(super) fn new(index: usize, options: &Options, prng: Prng) -> Self {
        Self(Rc::new(RefCell::new(State {
            index: index as u64,
            now: 0,
            prng,
            orders: Vec::new(),
            nodes: options.replicas,
            // Four tasks make the load of one 0.11 client.
            think_mean: 4 * options.think_mean,
            directory: Directory::default(),
            users: Vec::new(),
            round: 0,
            finished: BTreeMap::new(),
            session: None,
            count: 0,
            watermark: 0,
            open: BTreeSet::new(),
            bound: BTreeMap::new(),
            awaited: BTreeMap::new(),
            leader: None,
            routes: BTreeMap::new(),
            views: BTreeMap::new(),
            busy: BTreeSet::new(),
            retained: BTreeMap::new(),
        })))
    }

    pub(super) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.0.borrow_mut())
    }

    pub(super) fn now(&self) -> Nanos {
        self.with(|it| it.now)
    }

    pub(super) fn session(&self) -> Option<Session> {
        self.with(|it| it.session)
    }

    pub(super) fn chance(&self, parts: u32) -> bool {
        self.with(|it| it.prng.chance(parts))
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.with(|it| it.prng.index(choices.len()))]
    }

    pub(super) fn mark(&self, name: &'static str) {
        self.with(|it| it.orders.push(Order::Mark(name)));
    }

    /// Waits for `find` to find something; `None` at the deadline.
    pub(super) async fn until<T>(
        &self,
        deadline: Nanos,
        mut find: impl FnMut(&mut State) -> Option<T>,
    ) -> Option<T> {
        std::future::poll_fn(|_| match self.with(&mut find) {
            None if self.now() < deadline => Poll::Pending,
            found => Poll::Ready(found),
        })
        .await
    }

    /// Waits for a drawn time.
    pub(super) async fn sleep(&self, mean: Nanos) {
        let end = self.with(|it| it.now + 1 + it.prng.below(2 * mean + 1));
        self.until(end, |_| None::<()>).await;
    }

    /// Between two attempts.
    pub(super) async fn pause(&self) {
        self.sleep(25 * MILLISECOND).await;
    }

    /// When a call that begins now gives up. The official client's 30 s outlast most faults.
    pub(super) fn deadline(&self) -> Nanos {
        self.now() + self.pick(&[100, 300, 1_000, 5_000]) * MILLISECOND
    }

    /// Waits until a task has its next thing to do; false once faults are over.
    pub(super) async fn think(&self, task: &'static str) -> bool {
        self.with(|it| it.finished.insert(task, 0));
        self.sleep(self.with(|it| it.think_mean)).await;
        self.with(|it| it.round == 0)
    }

    /// In each round of the liveness phase, repeats `visit` for every partition until it succeeds.
    pub(super) async fn finish(
        &self,
        task: &'static str,
        mut visit: impl AsyncFnMut(PartitionKey) -> bool,
    ) {
        loop {
            let (round, partitions) = self.with(|it| (it.round, it.directory.partitions.clone()));
            for key in partitions {
                while !visit(key).await {
                    self.pause().await;
                }
            }
            self.with(|it| it.finished.insert(task, round));
            self.until(Nanos::MAX, |it| (it.round > round).then_some(()))
                .await;
        }
    }

    pub(super) fn dial(&self, node: u8) -> Link {
        self.with(|it| {
            let id = (it.index + 1) * Link::FIRST_ID + it.next_number();
            it.open.insert(Link { node, id });
            it.orders.push(Order::Dial(Link { node, id }));
            Link { node, id }
        })
    }

    pub(super) fn close(&self, link: Link) {
        self.with(|it| {
            it.bound.retain(|_, known| *known != link);
            it.orders.extend(it.open.take(&link).map(Order::Close));
        });
    }

    /// The link to a node, if it is bound to this session.
    pub(super) fn link(&self, session: Session, node: u8) -> Option<Link> {
        self.with(|it| {
            it.bound
                .get(&node)
                .copied()
                .filter(|_| it.session == Some(session))
        })
    }

    /// With the next number.
    pub(super) fn header(
        &self,
        session: Session,
        operation: Operation,
        context: Context,
    ) -> RequestHeader {
        let number = match operation {
            Operation::Register => 0,
            _ => self.with(State::next_number),
        };
        let mut header = requests::header(operation, session.client, session.epoch, number);
        if operation.is_metadata() || matches!(operation, Operation::Register | Operation::Logout) {
            header.set_request_checksum(Checksum(self.with(|it| it.prng.bits() | 1).into()));
        }
        context.put(&mut header);
        header
    }

    /// A request that is not replicated, and assumes only the metadata that the session has seen.
    pub(super) fn command(&self, session: Session, code: u32, body: &[u8]) -> Request {
        let context = Context::new(0, 0, self.with(|it| it.watermark));
        let mut header = self.header(session, Operation::NonReplicated, context);
        header.set_code(code);
        Request::new(header, body, Intent::Other)
    }

    /// Sends a request and waits for the reply with its number. `None` if none comes.
    pub(super) async fn exchange(
        &self,
        link: Link,
        request: &Request,
        deadline: Nanos,
    ) -> Option<Reply> {
        let name = (link, request.number());
        self.with(|it| {
            it.awaited.insert(name, None);
            it.orders.extend(
                it.open
                    .contains(&link)
                    .then(|| Order::Send(link, request.clone())),
            );
        });
        self.until(deadline, |it| {
            (it.awaited[&name].is_some() || !it.open.contains(&link)).then_some(())
        })
        .await;
        let reply = self.with(|it| it.awaited.remove(&name))??;
        if let status::STALE_CLIENT | status::UNAUTHENTICATED = reply.status {
            self.close(link);
        }
        Some(reply)
    }

    pub(super) fn receive(&self, link: Link, reply: Option<Reply>) {
        let Some(reply) = reply else {
            return self.close(link);
        };
        self.with(|it| {
            if let Some(slot) = it
                .awaited
                .get_mut(&(link, reply.header().request().0))
                .filter(|_| it.open.contains(&link))
            {
                *slot = Some(reply);
            }
        });
    }
}
