//! A client of protocol 0.12 that behaves as the official one does (chapter 12, part A), with the
//! application that uses it.
//!
//! It does many things at once, so it is a set of futures. Nothing wakes them: the world polls all
//! of them, in order, whenever the client's clock ticks or a reply arrives.

mod conditional;
mod consumer;
mod frames;
mod producer;
mod routes;
mod sdk;
mod session;
mod writes;

use std::pin::Pin;
use std::task::{Context, Waker};

pub(crate) use self::frames::{Intent, Read, Reply, Request, result_of, status};
use self::sdk::Sdk;
pub(crate) use self::sdk::{Link, Order};
use crate::machine::Directory;
use crate::options::Options;
use crate::prng::Prng;
use crate::time::Nanos;

pub(crate) struct Client {
    sdk: Sdk,
    tasks: Vec<Pin<Box<dyn Future<Output = ()>>>>,
}

impl Client {
    /// `index` is unique among the clients of both protocols.
    pub(crate) fn new(index: usize, options: &Options, prng: Prng) -> Self {
        let sdk = Sdk::new(index, options, prng);
        let mut tasks: Vec<Pin<Box<dyn Future<Output = ()>>>> = vec![
            Box::pin(sdk.clone().keep_session()),
            Box::pin(sdk.clone().come_and_go()),
            Box::pin(producer::run(sdk.clone(), false)),
            Box::pin(producer::run(sdk.clone(), true)),
            Box::pin(consumer::read_alone(sdk.clone())),
            Box::pin(consumer::read_in_groups(sdk.clone())),
        ];
        if options.variation.has_conditional_writes {
            tasks.push(Box::pin(conditional::run(sdk.clone())));
        }
        for node in 0..options.replicas {
            tasks.push(Box::pin(sdk.clone().keep_link(node)));
        }
        Self { sdk, tasks }
    }

    /// Does all that is due.
    pub(crate) fn poll(&mut self, now: Nanos) -> Vec<Order> {
        self.sdk.with(|it| it.now = now);
        let mut context = Context::from_waker(Waker::noop());
        self.tasks
            .retain_mut(|it| it.as_mut().poll(&mut context).is_pending());
        self.sdk.with(|it| std::mem::take(&mut it.orders))
    }

    /// `None` ends the link.
    pub(crate) fn receive(&mut self, link: Link, reply: Option<Reply>) {
        self.sdk.receive(link, reply);
    }

    /// What exists, and the names of the users.
    pub(crate) fn learn(&mut self, directory: Directory, users: Vec<String>) {
        self.sdk
            .with(|it| (it.directory, it.users) = (directory, users));
    }

    /// Faults are over: settle every lane, write to and read from every partition, then rest.
    pub(crate) fn finish(&mut self) {
        self.sdk.with(|it| it.round += 1);
    }

    /// The epoch of its session.
    pub(crate) fn session(&self) -> Option<u64> {
        self.sdk.session().map(|it| it.epoch)
    }

    /// Why it is not at rest.
    pub(crate) fn waiting_for(&self, mut nodes: impl Iterator<Item = u8>) -> Option<String> {
        self.sdk.with(|it| {
            let busy = it.finished.iter().find(|(_, round)| **round < it.round);
            let busy = busy.map(|(task, _)| format!("has not finished its {task}"));
            let unbound = nodes.find(|node| !it.bound.contains_key(node));
            busy.or(unbound.map(|node| format!("has no link to n{node}")))
        })
    }
}
