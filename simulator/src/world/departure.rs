//! The last part of a run that has passed: the clients fall silent and hang up, without a logout.
//! Each node must then give up all that it has kept for them (O15).

use biplane_server_core::ClientInput;
use biplane_wire::{ClientId, GroupId, Message, Operation, decode_client};

use super::{Event, Verdict, World};
use crate::options::MachineKind;
use crate::oracle::Violation;
use crate::requests;
use crate::time::{Nanos, SECOND};
use crate::v12::{Link, Order};

/// Covers the longest wait of a request, and the lease of its session after that.
const CLEANUP_TIMEOUT: Nanos = 40 * SECOND;

pub(super) struct Departure {
    deadline: Nanos,
    /// The nodes that have yet to be seen without a leftover.
    nodes: Vec<u8>,
}

impl Event {
    pub(super) fn is_of_client(&self) -> bool {
        matches!(
            self,
            Self::Call { .. }
                | Self::Answer { .. }
                | Self::Wake { .. }
                | Self::Link(_)
                | Self::Sdk(_)
        )
    }
}

impl World {
    pub(super) fn begin_departure(&mut self, now: Nanos) -> Option<Verdict> {
        if self.options.machine != MachineKind::Planes {
            return Some(Verdict::Passed);
        }
        self.log(|| "---- the clients leave ----".to_owned());
        self.departure = Some(Departure {
            deadline: now + CLEANUP_TIMEOUT,
            nodes: (0..self.options.replicas).collect(),
        });
        (0..self.options.replicas).for_each(|node| self.send_oversized(node));
        self.check_departure(now)
    }

    /// The last request of each 0.11 connection is too large, and must leave nothing behind either.
    fn send_oversized(&mut self, node: u8) {
        let planes = self.nodes[usize::from(node)].planes();
        let open = planes.map(|planes| planes.unreleased.settled());
        for id in open.into_iter().flatten().filter(|id| *id < Link::FIRST_ID) {
            let header = requests::header(Operation::SendMessages, ClientId(id.into()), 1, 1 << 40);
            let frame = decode_client(Message::from_parts(header, &[])).expect("a valid request");
            self.feed_link(Link { node, id }, ClientInput::Oversized(frame));
        }
    }

    pub(super) fn check_departure(&mut self, now: Nanos) -> Option<Verdict> {
        let mut departure = self.departure.take()?;
        departure.nodes.retain(|&node| {
            self.hang_up(node);
            let Some(leftover) = self.leftover(node) else {
                self.counters
                    .add("nodes that keep nothing of their clients", 1);
                return false;
            };
            if now >= departure.deadline {
                let text = format!("the clients have gone, and n{node} still has {leftover}");
                self.judge(Err(Violation::new("O15 bounds", GroupId::METADATA, text)));
            }
            now < departure.deadline
        });
        let is_over = departure.nodes.is_empty();
        self.departure = Some(departure);
        is_over.then_some(Verdict::Passed)
    }

    /// Closes the connections whose request bytes are all released. Closing another would hide a
    /// leak.
    fn hang_up(&mut self, node: u8) {
        let planes = self.nodes[usize::from(node)].planes();
        for id in planes
            .map(|planes| planes.unreleased.settled())
            .unwrap_or_default()
        {
            self.step_link(Order::Close(Link { node, id }));
        }
    }

    fn leftover(&mut self, node: u8) -> Option<&'static str> {
        self.nodes[usize::from(node)].planes()?.leftover()
    }
}
