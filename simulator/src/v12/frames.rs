//! Requests and replies of protocol 0.12, as clients and oracles read them.

use biplane_wire::v12::{self, Context, FetchEntry, Fetched, PollHead, code};
use biplane_wire::{Codec as _, GroupId, Message, ReplyHeader, RequestHeader, ResultSection};

use crate::machine::{PollCall, PollFrom};
use crate::time::Nanos;

/// The statuses that a client tells apart (chapter 12 section 6).
pub(crate) mod status {
    use biplane_wire::ErrorCode;
    pub(crate) use biplane_wire::v12::status::*;

    pub(crate) const STALE_CLIENT: u32 = ErrorCode::StaleClient.as_u32();
    pub(crate) const UNAUTHENTICATED: u32 = ErrorCode::Unauthenticated.as_u32();
    pub(crate) const NOT_COMMITTED: u32 = ErrorCode::TransientNotCommitted.as_u32();
    pub(crate) const NOT_ACCEPTED: u32 = ErrorCode::TransientNotAccepted.as_u32();
    /// Stands for a target that the reply to a fetch has left out. No node sends it.
    pub(crate) const LEFT_OUT: u32 = u32::MAX;
    pub(crate) const NOT_OWNED: u32 = ErrorCode::ConsumerGroupPartitionNotOwned.as_u32();

    /// Whether the partition is gone or the user may not use it, so that no retry helps.
    pub(crate) fn is_out_of_reach(status: u32) -> bool {
        use ErrorCode as E;
        matches!(
            E::from_u32(status),
            Some(E::Unauthorized | E::StreamIdNotFound | E::TopicIdNotFound | E::PartitionNotFound)
        )
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) frame: Message,
    pub(crate) intent: Intent,
}

/// What a request means, so that the oracles need not rely on the server's decoders.
#[derive(Clone, Debug)]
pub(crate) enum Intent {
    Login,
    Bind {
        epoch: u64,
        has_secret: bool,
    },
    Logout,
    /// With the id of the first message, if it is a send.
    Write(GroupId, Option<u128>),
    Read(Read),
    Cancel,
    Other,
}

/// A poll, a deferred poll or a fetch.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) code: u32,
    pub(crate) query: PollCall,
    pub(crate) targets: Vec<Target>,
    pub(crate) wait: Nanos,
    pub(crate) min_count: u32,
    pub(crate) max_bytes: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) group: GroupId,
    pub(crate) partition: u32,
    pub(crate) from: PollFrom,
    pub(crate) context: Context,
}

impl Request {
    pub(super) fn new(header: RequestHeader, body: &[u8], intent: Intent) -> Self {
        let frame = Message::from_parts(header, body);
        Self { frame, intent }
    }

    pub(crate) fn header(&self) -> &RequestHeader {
        self.frame.header()
    }

    pub(crate) fn number(&self) -> u64 {
        self.header().request().0
    }

    pub(crate) fn incarnation(&self) -> u64 {
        let mut context = Context::of(self.header());
        context.take_expected_end();
        context.incarnation
    }

    pub(crate) fn expected_end(&self) -> Option<u64> {
        Context::of(self.header()).take_expected_end()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) frame: Message,
    /// The status in the header, or the code in the result section.
    pub(crate) status: u32,
    pub(crate) payload: Vec<u8>,
}

/// The status and the payload of a reply. Protocol 0.11 frames them in the same way.
pub(crate) fn result_of<'a>(header: &ReplyHeader, body: &'a [u8]) -> (u32, &'a [u8]) {
    let is_framed = header.status() == 0 && header.operation().is_result_framed(body.len());
    match is_framed.then(|| ResultSection::decode(body)) {
        None => (header.status(), body),
        Some(Ok(ResultSection::Success(payload))) => (0, payload),
        Some(Ok(ResultSection::Rejection(code))) => (code, &[]),
        Some(Err(error)) => panic!("a reply does not decode: {error}"),
    }
}

impl Reply {
    pub(crate) fn new(frame: Message) -> Self {
        let (status, payload) = result_of(frame.header(), frame.body());
        let payload = payload.to_vec();
        Self {
            frame,
            status,
            payload,
        }
    }

    pub(crate) fn header(&self) -> &ReplyHeader {
        self.frame.header()
    }

    /// Whether it settles a write.
    pub(crate) fn is_committed(&self) -> bool {
        v12::is_committed(self.header())
            && ![status::NOT_COMMITTED, status::NOT_ACCEPTED].contains(&self.status)
    }

    /// An entry and its records for each target; `None` if the reply does not decode.
    pub(crate) fn entries(&self, read: &Read) -> Option<Vec<(FetchEntry, &[u8])>> {
        let mut entry = FetchEntry::default();
        if self.status != 0 {
            entry.status = self.status;
            return Some(vec![(entry, &[][..]); read.targets.len()]);
        }
        if read.code != code::FETCH {
            let head = PollHead::decode(&self.payload).ok()?;
            (entry.current_offset, entry.messages_count) =
                (head.current_offset, head.messages_count);
            entry.context = head.context;
            return Some(vec![(entry, &self.payload[PollHead::SIZE..])]);
        }
        // A node leaves out only the partitions that move between the members of a group.
        entry.status = status::LEFT_OUT;
        let left_out = read.query.as_group.then_some((entry, &[][..]));
        let entries = Fetched::decode(&self.payload).ok()?.entries;
        let of = |target: &Target| {
            entries
                .iter()
                .find(|it| it.0.partition == target.partition)
                .copied()
                .or(left_out)
        };
        read.targets.iter().map(of).collect()
    }
}
