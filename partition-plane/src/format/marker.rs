//! Markers: the control ops that a primary puts into a partition's log, so that all replicas purge,
//! roll a segment or drop segments at the same op.
//!
//! The replica protocol has no operation for this. So a marker is encoded as a delete, by the
//! server itself, of the offset of a consumer group that cannot exist. The marker's argument is the
//! request number. A replica that does not know markers, Apache Iggy included, deletes a missing
//! offset, which changes nothing (spec chapter 06 section 10.3). A purge that keeps the numbering
//! has a second argument, in 8 bytes after the body of the delete.

use biplane_wire::{
    ClientId, FrameBuffer, GroupId, Message, Operation, PrepareHeader, RequestNumber,
    RoutedRequestHeader,
};

use super::consumer_offsets::ConsumerKey;
use super::offset_request::OffsetRequest;
use super::own_request::{self, AUTO_COMMIT_CLIENT};

// The ids of consumer groups count up from 1 and are never reused, so none has one of these.
const PURGE: ConsumerKey = ConsumerKey::Group(u32::MAX);
const NO_OP: ConsumerKey = ConsumerKey::Group(u32::MAX - 1);
const DROP_OR_ROLL: ConsumerKey = ConsumerKey::Group(u32::MAX - 2);
const JUMP: ConsumerKey = ConsumerKey::Group(u32::MAX - 3);
const STRICT_DROP: ConsumerKey = ConsumerKey::Group(u32::MAX - 4);
/// The request number that marks a roll.
const ROLL: u64 = 1 << 63;
/// The request numbers of a conversion's markers. They have the key of a no-op, so that an older
/// release takes them for one.
const PAUSE: u64 = ROLL + 1;
const SWITCH: u64 = ROLL + 2;
/// The size of the body of a delete whose identifiers are all numbers.
const DELETE_BYTES: usize = 25;

/// A control op. Offsets in it belong to the purge generation that is current at its op.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    /// Discards the effect of all earlier ops; later messages begin at offset `start`. Replicas
    /// learn of a purge from metadata at different times, but must all start over at the same op.
    Purge { generation: u64, start: u64 },
    /// Uses up an op number, and has no other effect.
    NoOp,
    /// Removes the segments that lie wholly below the offset. Unless it `is_strict`, it keeps those
    /// with messages that a consumer has not read. Replicas learn of a topic's mode at different
    /// times, so the marker has to carry it.
    Drop { below: u64, is_strict: bool },
    /// If the very next op is a batch, that batch begins a new segment. To know this, a replica
    /// needs only the header of its applied op, which checkpoints and state transfers carry.
    Roll,
    /// Continues the messages at this offset, one offset lease beyond the previous end. This avoids
    /// reusing the offsets of messages that may have been lost.
    Jump { to: u64 },
    /// Begins a conversion to `persisted`. Only a switch marker or a jump may follow it.
    Pause,
    /// Ends the log in memory. Only replicas with a prepare log have later ops.
    Switch,
}

impl Marker {
    /// Decodes the marker in a prepare, if it is one.
    pub(crate) fn of(header: &PrepareHeader, body: &[u8]) -> Option<Self> {
        is_delete_by_server(header.operation(), header.client())
            .then(|| Self::decode(header.request(), body))?
    }

    /// Decodes the marker in a request, if it is one.
    pub(crate) fn of_request(header: &RoutedRequestHeader, body: &[u8]) -> Option<Self> {
        is_delete_by_server(header.operation(), header.client())
            .then(|| Self::decode(header.request(), body))?
    }

    fn decode(RequestNumber(number): RequestNumber, body: &[u8]) -> Option<Self> {
        let request = OffsetRequest::decode(Operation::DeleteConsumerOffset, body).ok()?;
        match request.key {
            PURGE => {
                let trailer = body.get(DELETE_BYTES..).and_then(<[u8]>::first_chunk);
                Some(Self::Purge {
                    generation: number,
                    start: trailer.copied().map_or(0, u64::from_le_bytes),
                })
            }
            JUMP => Some(Self::Jump { to: number }),
            _ if number == ROLL => Some(Self::Roll),
            DROP_OR_ROLL | STRICT_DROP => Some(Self::Drop {
                below: number,
                is_strict: request.key == STRICT_DROP,
            }),
            NO_OP if number == PAUSE => Some(Self::Pause),
            NO_OP if number == SWITCH => Some(Self::Switch),
            NO_OP => Some(Self::NoOp),
            _ => None,
        }
    }

    /// Builds the request that proposes this marker.
    pub(crate) fn request_frame(self, group: GroupId) -> FrameBuffer {
        let (key, number) = match self {
            Self::Purge {
                generation,
                start: 0,
            } => (PURGE, generation),
            Self::Purge { generation, start } => {
                let trailer = start.to_le_bytes();
                return own_request::frame_with_trailer(group, generation, PURGE, None, &trailer);
            }
            Self::NoOp => (NO_OP, 1),
            Self::Drop { below, is_strict } if is_strict => (STRICT_DROP, below),
            Self::Drop { below, .. } => (DROP_OR_ROLL, below),
            Self::Roll => (DROP_OR_ROLL, ROLL),
            Self::Jump { to } => (JUMP, to),
            Self::Pause => (NO_OP, PAUSE),
            Self::Switch => (NO_OP, SWITCH),
        };
        own_request::frame(group, number, key, None)
    }

    /// Returns the new generation if `prepare` is a purge marker.
    pub(crate) fn purge_generation(prepare: &Message) -> Option<u64> {
        match Self::of(prepare.header(), prepare.body())? {
            Self::Purge { generation, .. } => Some(generation),
            _ => None,
        }
    }

    /// Returns the marker in a prepare, if it is one of those that the header alone identifies.
    #[inline]
    fn of_header(header: &PrepareHeader) -> Option<Self> {
        let marker = match header.request().0 {
            ROLL => Self::Roll,
            PAUSE => Self::Pause,
            SWITCH => Self::Switch,
            _ => return None,
        };
        is_delete_by_server(header.operation(), header.client()).then_some(marker)
    }

    pub(crate) fn is_roll(header: &PrepareHeader) -> bool {
        Self::of_header(header) == Some(Self::Roll)
    }

    pub(crate) fn is_pause(header: &PrepareHeader) -> bool {
        Self::of_header(header) == Some(Self::Pause)
    }

    pub(crate) fn is_switch(header: &PrepareHeader) -> bool {
        Self::of_header(header) == Some(Self::Switch)
    }

    /// Rebuilds the prepare of such a marker from its header, which is all that remains after a
    /// restart.
    pub(crate) fn restore(header: &PrepareHeader) -> Option<Message> {
        let request = Self::of_header(header)?.request_frame(header.group());
        Some(Message::from_parts(*header, request.body()))
    }
}

/// Whether this is a delete of an offset under `AUTO_COMMIT_CLIENT`, the client id that the server
/// uses for all its own requests.
fn is_delete_by_server(operation: Operation, client: ClientId) -> bool {
    operation == Operation::DeleteConsumerOffset && client.0 == AUTO_COMMIT_CLIENT
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: [(Marker, u32, u64); 8] = [
        (purge_7(0), 0xffff_ffff, 7),
        (Marker::NoOp, 0xffff_fffe, 1),
        (drop_below_8(false), 0xffff_fffd, 8),
        (drop_below_8(true), 0xffff_fffb, 8),
        (Marker::Roll, 0xffff_fffd, 1 << 63),
        (Marker::Jump { to: 9 }, 0xffff_fffc, 9),
        (Marker::Pause, 0xffff_fffe, (1 << 63) + 1),
        (Marker::Switch, 0xffff_fffe, (1 << 63) + 2),
    ];

    const fn purge_7(start: u64) -> Marker {
        Marker::Purge {
            generation: 7,
            start,
        }
    }

    const fn drop_below_8(is_strict: bool) -> Marker {
        Marker::Drop {
            below: 8,
            is_strict,
        }
    }

    fn group() -> GroupId {
        GroupId::partition(1, 2, 3).unwrap()
    }

    #[test]
    fn each_marker_keeps_its_stored_form() {
        for (marker, id, number) in STORED {
            let stored = own_request::frame(group(), number, ConsumerKey::Group(id), None);
            let frame = marker.request_frame(group());
            assert_eq!(frame.header_bytes(), stored.header_bytes());
            assert_eq!(frame.body(), stored.body());
            let prepare = PrepareHeader::for_request(stored.header());
            assert_eq!(Marker::of(&prepare, stored.body()), Some(marker));
            assert_eq!(Marker::is_roll(&prepare), marker == Marker::Roll);
        }
    }

    #[test]
    fn a_purge_that_keeps_the_numbering_appends_its_start() {
        let [plain, kept] = [0, 60].map(|start| purge_7(start).request_frame(group()));
        assert_eq!(kept.body(), [plain.body(), &60_u64.to_le_bytes()].concat());
        assert_eq!(
            Marker::of_request(kept.header(), kept.body()),
            Some(purge_7(60))
        );
    }

    #[test]
    fn a_delete_of_a_client_a_store_and_a_delete_of_a_real_offset_are_no_markers() {
        for (marker, id, number) in STORED {
            let frame = marker.request_frame(group());
            let mut header = *frame.header::<RoutedRequestHeader>();
            header.set_client(ClientId(5));
            assert_eq!(Marker::of_request(&header, frame.body()), None);
            for own in [
                own_request::frame(group(), number, ConsumerKey::Group(id), Some(0)),
                own_request::frame(group(), 1, ConsumerKey::Consumer(id), None),
            ] {
                assert_eq!(Marker::of_request(own.header(), own.body()), None);
            }
        }
    }
}
