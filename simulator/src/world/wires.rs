//! The links of a run whose nodes send through the server's scheduler, at a rate.

use std::collections::BTreeMap;

use biplane_server_core::network::Queued;
use biplane_wire::{Message, ReplicaId};

use super::{Event, World};
use crate::options::{MachineKind, Options};
use crate::time::{Nanos, TICK};
use crate::wire::{Passage, Shape, Wire};

/// Small, so that the little frames of a run fill it.
const BUFFER_BYTES: u64 = 4 << 10;

/// Bytes a second of the narrowest link. Under short timers, heartbeats and votes alone fill it.
const NARROW_RATE_MIN: u64 = 128 << 10;

/// By sender and receiver.
type Link = (u8, u8);

#[derive(Debug, Default)]
pub(super) struct Wires {
    /// A link without one carries any number of bytes at once.
    wires: BTreeMap<Link, Wire>,
    /// The earliest event that is scheduled for each.
    wakes: BTreeMap<Link, Nanos>,
    queue_bytes_max: usize,
}

impl Wires {
    pub(super) fn new(options: &Options) -> Self {
        let mut wires = Self {
            queue_bytes_max: crate::planes::shares(&options.variation).to_peer,
            ..Self::default()
        };
        let has_connections = options.machine == MachineKind::Planes && !options.network.datagram;
        if let Some(rate) = options.variation.link_rate.filter(|_| has_connections) {
            for from in 0..options.replicas {
                for to in (0..options.replicas).filter(|to| *to != from) {
                    let slowdown = options
                        .variation
                        .narrow
                        .map_or(1, |narrow| narrow.slowdown((from, to)));
                    let mut shape = Shape::new((rate / slowdown).max(rate.min(NARROW_RATE_MIN)), 0);
                    shape.buffer_bytes = BUFFER_BYTES;
                    wires.shape((from, to), shape);
                }
            }
        }
        wires
    }

    pub(super) fn shape(&mut self, link: Link, shape: Shape) {
        let new = || Wire::new(shape, self.queue_bytes_max);
        self.wires.entry(link).or_insert_with(new).shape = shape;
    }

    /// The sender's connection began or ended: what it had queued is lost.
    pub(super) fn renew(&mut self, link: Link) {
        if let Some(wire) = self.wires.get_mut(&link) {
            *wire = Wire::new(wire.shape, self.queue_bytes_max);
        }
    }
}

impl World {
    /// See [`crate::play::Play::shape`].
    pub(crate) fn shape(&mut self, link: Link, shape: Shape) {
        self.wires.shape(link, shape);
    }

    /// See [`crate::play::Play::carried`].
    pub(crate) fn carried(&self, link: Link) -> u64 {
        let wire = self.wires.wires.get(&link);
        wire.map_or(0, |wire| wire.carried(self.queue.now()))
    }

    pub(super) fn send(&mut self, link: Link, message: Message) {
        let Some(wire) = self.wires.wires.get_mut(&link) else {
            return self.hand_to_network(link, message);
        };
        match wire.push(message) {
            Queued::Waiting => self.counters.add("frames scheduled", 1),
            _ => self.counters.add("frames dropped by a scheduler", 1),
        }
        self.move_wire(link);
    }

    /// Carries out what the core of `node` has withdrawn before the effect at this place.
    pub(super) fn withdraw_frames(&mut self, node: u8, place: usize) {
        let Some(planes) = self.nodes[usize::from(node)].planes() else {
            return;
        };
        for (_, ended) in planes
            .withdrawals
            .extract_if(.., |(before, _)| *before <= place)
        {
            for (_, wire) in self.wires.wires.range_mut((node, 0)..=(node, u8::MAX)) {
                wire.withdraw(&ended);
            }
        }
    }

    pub(super) fn hand_to_network(&mut self, (from, to): Link, message: Message) {
        let crossing = self.mixups.separates(from, to).then(|| message.clone());
        let events = self.network.send(self.queue.now(), from, to, message);
        if let Some(message) = crossing.filter(|_| !events.is_empty()) {
            self.judge_crossing((from, to), message);
        }
        self.schedule_net(events);
    }

    fn passage(&self, (from, to): Link) -> Passage {
        let is_paused = |node: u8| self.nodes[usize::from(node)].paused;
        if self.network.passes(from, to) && !is_paused(from) && !is_paused(to) {
            Passage::Open
        } else {
            Passage::Blocked
        }
    }

    pub(super) fn on_wire(&mut self, link: Link) {
        if self.wires.wakes.get(&link) == Some(&self.queue.now()) {
            self.wires.wakes.remove(&link);
            self.move_wire(link);
        }
    }

    /// A blocked link takes no further write, and is looked at again a tick later.
    fn move_wire(&mut self, link: Link) {
        let now = self.queue.now();
        let passage = self.passage(link);
        let Some(wire) = self.wires.wires.get_mut(&link) else {
            return;
        };
        if passage == Passage::Open {
            wire.write(now);
        }
        let arrived: Vec<Message> = std::iter::from_fn(|| wire.arrival(now)).collect();
        let retry = (passage == Passage::Blocked).then_some(now + TICK);
        let due = wire.next_due(now).into_iter().chain(retry).min();
        if let Some(due) = due
            && self.wires.wakes.get(&link).is_none_or(|wake| due < *wake)
        {
            self.wires.wakes.insert(link, due);
            self.queue.schedule(due, Event::Wire(link));
        }
        for message in arrived {
            self.hand_to_network(link, message);
        }
    }

    /// Tells a node what its driver knows before a step: the time, and before a tick its links.
    pub(super) fn tell_of_wires(&mut self, node: u8, is_tick: bool) {
        if self.wires.wires.is_empty() {
            return;
        }
        let now = self.queue.now();
        let mut loads = Vec::new();
        for peer in (0..self.options.replicas).filter(|_| is_tick) {
            let passage = self.passage((peer, node));
            let inbound = self.wires.wires.get_mut(&(peer, node));
            let received = inbound.map(|wire| wire.received(now, passage));
            if let Some(wire) = self.wires.wires.get_mut(&(node, peer)) {
                loads.push((
                    ReplicaId(peer),
                    wire.tick(now, received.unwrap_or_default()),
                ));
            }
        }
        let this = &mut self.nodes[usize::from(node)];
        let wall_micros = this.clock.wall_micros(now);
        if let Some(planes) = this.planes() {
            planes.observe(wall_micros, loads);
        }
    }
}
