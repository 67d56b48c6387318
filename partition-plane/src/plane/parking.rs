//! *Parking* buffers the frames and requests for a partition that is not open on this node yet
//! (chapter 03 section 13, chapter 06 section 2.3).
//!
//! Nodes apply the creation of a partition at different times, so a primary may send a prepare
//! before a backup has the group. The buffers are limited. A prepare that does not fit is dropped
//! and later repaired. A request that does not fit, or waits too long, gets `NOT_ACCEPTED`.

use std::collections::BTreeMap;

use biplane_wire::{FrameBuffer, GroupId, ReplicaFrame, ReplicaId};

use crate::config::limits::Limits;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::poll_reply::PollReply;
use crate::format::{reply, status};
use crate::node::context::NEVER;
use crate::node::io::{OffsetReply, Output, Outputs, PollQuery};
use crate::node::requests::preconditions::Terms;

/// A parked frame counts against the limits with its size rounded up to a multiple of this.
const FOOTPRINT: usize = 4096;

/// A frame or request that waits for its group.
#[derive(Debug)]
pub(crate) enum Parked {
    /// A frame of a peer.
    Frame {
        from: ReplicaId,
        frame: ReplicaFrame,
    },
    /// A request of a client, and the tick at which it is refused.
    Request(Box<Request>, u64),
}

/// A client's request to one group.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) token: u64,
    pub(crate) kind: Kind,
    pub(crate) terms: Terms,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A send, or a change of a consumer offset.
    Write(FrameBuffer),
    Poll(PollQuery),
    /// A read of the stored offset of this consumer or consumer group.
    GetOffset(ConsumerKey),
}

impl Request {
    /// Replies `NOT_ACCEPTED`, for a request that no group can handle.
    pub(crate) fn refuse(self, out: &mut Outputs) {
        let token = self.token;
        let status = status::NOT_ACCEPTED;
        out.push(match self.kind {
            Kind::Write(frame) => Output::reply(
                token,
                status,
                reply::refused_without_group(frame.header(), status),
            ),
            Kind::Poll(_) => Output::PollReply {
                token,
                reply: PollReply::refused(status),
            },
            Kind::GetOffset(_) => Output::OffsetReply {
                token,
                reply: OffsetReply { status, body: None },
            },
        });
    }
}

impl Parked {
    /// Discards this item: a request gets `NOT_ACCEPTED`, and a frame is dropped.
    pub(crate) fn refuse(self, out: &mut Outputs) {
        if let Self::Request(request, _) = self {
            request.refuse(out);
        }
    }

    fn deadline(&self) -> u64 {
        match self {
            Self::Frame { .. } => NEVER,
            Self::Request(_, deadline) => *deadline,
        }
    }

    /// Returns the bytes that count against the limits. A read counts as 0, because it has no frame
    /// and a connection has only one at a time.
    pub(super) fn footprint(&self) -> usize {
        let size = match self {
            Self::Frame { frame, .. } => frame.message().size(),
            Self::Request(request, _) => match &request.kind {
                Kind::Write(frame) => frame.size(),
                _ => 0,
            },
        };
        size.next_multiple_of(FOOTPRINT)
    }
}

/// Everything parked for one group.
#[derive(Debug, Default)]
struct GroupBuffer {
    parked: Vec<Parked>,
    frames: usize,
    bytes: usize,
}

/// Everything parked on this node.
#[derive(Debug, Default)]
pub(crate) struct Parking {
    buffers: BTreeMap<GroupId, GroupBuffer>,
    bytes: usize,
    /// No request is refused before this tick.
    next_deadline: u64,
}

impl Parking {
    /// Parks an item for `group`, or returns it if a limit is reached. The limits per group always
    /// allow one item, however large.
    pub(crate) fn park(
        &mut self,
        group: GroupId,
        parked: Parked,
        limits: &Limits,
    ) -> Result<(), Parked> {
        let buffer = self.buffers.get(&group);
        let (count, bytes) = buffer.map_or((0, 0), |buffer| (buffer.frames, buffer.bytes));
        let group_is_full = count >= limits.park_frames || bytes >= limits.park_bytes_group;
        let is_full = count > 0 && group_is_full || self.bytes >= limits.park_bytes;
        // The host itself limits the memory of writes with `wait_ticks`, also while they are
        // parked.
        let is_bounded_by_host =
            matches!(&parked, Parked::Request(request, _) if request.terms.wait_ticks > 0);
        if is_full && parked.footprint() > 0 && !is_bounded_by_host {
            return Err(parked);
        }
        self.put_back(group, [parked]);
        Ok(())
    }

    /// Parks items that have passed the limits before, without checking them again.
    pub(crate) fn put_back(&mut self, group: GroupId, all: impl IntoIterator<Item = Parked>) {
        for parked in all {
            let buffer = self.buffers.entry(group).or_default();
            self.bytes += parked.footprint();
            buffer.bytes += parked.footprint();
            buffer.frames += usize::from(parked.footprint() > 0);
            self.next_deadline = self.next_deadline.min(parked.deadline());
            buffer.parked.push(parked);
        }
    }

    /// Takes out what waits for `group`, in the order of arrival.
    pub(crate) fn take(&mut self, group: GroupId) -> Vec<Parked> {
        let Some(buffer) = self.buffers.remove(&group) else {
            return Vec::new();
        };
        self.bytes -= buffer.bytes;
        buffer.parked
    }

    /// Refuses the requests that have waited too long.
    pub(crate) fn tick(&mut self, now: u64, out: &mut Outputs) {
        if now < self.next_deadline {
            return;
        }
        for (group, mut buffer) in std::mem::replace(
            self,
            Self {
                next_deadline: NEVER,
                ..Self::default()
            },
        )
        .buffers
        {
            buffer
                .parked
                .extract_if(.., |it| it.deadline() <= now)
                .for_each(|it| it.refuse(out));
            self.put_back(group, buffer.parked);
        }
    }

    /// Returns the total of parked bytes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(token: u64, size: usize) -> Parked {
        let header = biplane_wire::RoutedRequestHeader::new(biplane_wire::Command::Request);
        let frame = biplane_wire::Message::from_parts(header, &vec![0; size - 256]);
        let kind = Kind::Write(frame.into_unique());
        let terms = Terms::default();
        Parked::Request(Box::new(Request { token, kind, terms }), 40)
    }

    fn group(n: u32) -> GroupId {
        GroupId::partition(0, 0, n).unwrap()
    }

    #[test]
    fn limits_apply_and_one_large_frame_always_fits_an_empty_buffer() {
        let limits = Limits {
            park_frames: 3,
            park_bytes_group: 3 * FOOTPRINT,
            park_bytes: 6 * FOOTPRINT,
            ..Limits::tiny()
        };
        let mut parking = Parking::default();
        parking
            .park(group(1), request(1, 4 * FOOTPRINT), &limits)
            .unwrap();
        assert!(parking.park(group(1), request(2, 300), &limits).is_err());
        parking.park(group(2), request(3, 300), &limits).unwrap();
        parking.park(group(2), request(4, 300), &limits).unwrap();
        assert_eq!(parking.bytes(), 6 * FOOTPRINT);
        assert!(parking.park(group(3), request(5, 300), &limits).is_err());
        assert_eq!(parking.take(group(1)).len(), 1);
        parking.park(group(2), request(6, 300), &limits).unwrap();
        assert!(parking.park(group(2), request(7, 300), &limits).is_err());
        assert_eq!(parking.take(group(2)).len(), 3);
        assert_eq!(parking.bytes(), 0);
    }

    #[test]
    fn requests_are_refused_at_their_deadline() {
        let limits = Limits::tiny();
        let mut parking = Parking::default();
        parking.park(group(1), request(7, 300), &limits).unwrap();
        let mut out = Vec::new();
        parking.tick(39, &mut out);
        assert!(out.is_empty());
        parking.tick(40, &mut out);
        assert!(matches!(out[..], [Output::Reply { token: 7, .. }]));
        assert_eq!(parking.bytes(), 0);
        assert!(parking.take(group(1)).is_empty());
    }
}
