//! Marked nonces: Biplane's own uses of the frames of a state transfer.
//!
//! Apache Iggy treats a nonce as opaque, so ASCII text in some of its bits can give a frame another
//! purpose without a new command. Released builds read these bits, so no layout may change.

use crate::{ClusterId, Command, GroupId, HEADER_SIZE, Header, ReplicaId, StateChunkHeader};

/// The purpose that a nonce gives its frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mark {
    /// A [query](QueryNonce) for a replica's view and commit point, after which nothing is pulled.
    Query,
    /// The second mark of a query for how far a log in memory reaches.
    Positions,
    /// The second mark of a query that only a replica that could lead at once answers.
    Handover,
    /// The second mark of a query for the op that a backup must apply before a read.
    Read,
    /// A transfer that only [repairs damage](RangeRequest).
    Heal,
    /// A transfer whose receiver takes stored checksums in place of digests.
    Sums,
    /// A node's settings, condition and clock. `artifact` is the version, `offset` the body's XXH3.
    Report,
    /// No frame follows of a partition that was deleted by the topology revision in `offset`.
    Barrier,
    /// Bytes that measure a link. `offset` names the run, `artifact` counts the pieces that follow.
    Padding,
    /// The last piece of the run of padding in `offset` has arrived.
    Receipt,
    /// A transfer whose receiver keeps its log in memory. It may have [`Mark::Sums`] too.
    MemoryLog,
    /// A notice about a partition's conversion to `persisted`.
    Conversion,
}

impl Mark {
    const OF_QUERIES: [Self; 3] = [Self::Positions, Self::Handover, Self::Read];
    const OF_NODES: [Self; 4] = [Self::Report, Self::Barrier, Self::Padding, Self::Receipt];

    /// Overwrites the mark's bits of `nonce` with its text, as a big-endian number.
    #[inline]
    pub fn put(self, nonce: u128) -> u128 {
        let (text, bits) = match self {
            Self::Query => (b"biplane?", 0..72),
            Self::Positions => (b"\0\0\0\0pos?", 72..104),
            Self::Handover => (b"\0\0\0\0lead", 72..104),
            Self::Read => (b"\0\0\0\0read", 72..104),
            Self::Heal => (b"\0\0\0\0heal", 32..64),
            Self::Sums => (b"sums-v1.", 0..64),
            Self::Report => (b"biplane!", 0..128),
            Self::Barrier => (b"biplane#", 0..128),
            Self::Padding => (b"biplane?", 0..128),
            Self::Receipt => (b"biplane=", 0..128),
            Self::MemoryLog => (b"\0\0\0\0\0mem", 104..128),
            Self::Conversion => (b"\0convert", 72..128),
        };
        let mask = u128::MAX >> (128 - bits.len()) << bits.start;
        nonce & !mask | u128::from(u64::from_be_bytes(*text)) << bits.start
    }

    /// Whether `nonce` has the mark. Only the frame's command tells padding from a query.
    #[inline]
    pub fn is_in(self, nonce: u128) -> bool {
        self.put(nonce) == nonce
    }

    /// The most specific mark of the frame with this header.
    #[inline]
    pub fn of(header: &[u8; HEADER_SIZE]) -> Option<Self> {
        use Command::{RequestStateChunk, RequestStateTransfer, StateChunk, StateTransferTarget};
        // All frames of repair and state transfer have their nonce at the same place.
        let header = StateChunkHeader::over(header);
        let nonce = header.nonce();
        let find = |marks: &[Self]| marks.iter().copied().find(|mark| mark.is_in(nonce));
        let of_transfer = || find(&[Self::Heal, Self::Sums]);
        let of_query = || find(&Self::OF_QUERIES).or(find(&[Self::Query]));
        match header.frame.command() {
            StateTransferTarget if Self::Conversion.is_in(nonce) => Some(Self::Conversion),
            RequestStateTransfer | StateTransferTarget => of_transfer().or_else(of_query),
            RequestStateChunk => of_transfer(),
            StateChunk => of_transfer().or(find(&Self::OF_NODES)),
            Command::RequestPrepares | Command::RepairDone | Command::RangeEvicted => of_query(),
            _ => None,
        }
    }

    /// The header of a report, barrier, padding or receipt: a `StateChunk` of the metadata group.
    pub fn header(self, cluster: ClusterId, sender: ReplicaId, offset: u64) -> StateChunkHeader {
        let mut header = StateChunkHeader::new(Command::StateChunk);
        header.frame.set_cluster(cluster);
        header.frame.set_replica(sender);
        header.set_group(GroupId::METADATA);
        header.set_nonce(self.put(0));
        header.set_offset(offset);
        header
    }
}

/// The nonce of a peer query, or of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryNonce {
    /// Bits 127 to 104: random, and echoed by the answer.
    pub id: u32,
    /// Bits 103 to 72: a second mark or more random bits. An answer with a position has its view.
    pub detail: u32,
    /// Bits 71 to 64: the status of the replica that answers; 0 in a query and in its echo.
    pub flags: u8,
    /// Bits 63 to 0: how far the state of the replica that answers reaches.
    pub extent: u64,
}

impl QueryNonce {
    /// A query with [`Mark::Query`] or a second mark as its `purpose`, and the top of `random`.
    pub fn new(purpose: Mark, random: u64) -> Self {
        let plain = Mark::Query.put(u128::from(random) << 64);
        let is_marked_by_chance = Mark::OF_QUERIES.iter().any(|mark| mark.is_in(plain));
        Self::decode(purpose.put(plain ^ u128::from(is_marked_by_chance) << 72))
    }

    /// Splits any nonce: an answer has no mark, and the asker knows it by its id.
    pub fn decode(nonce: u128) -> Self {
        Self {
            id: (nonce >> 104) as u32,
            detail: (nonce >> 72) as u32,
            flags: (nonce >> 64) as u8,
            extent: nonce as u64,
        }
    }

    /// The value for the header.
    pub fn encode(self) -> u128 {
        let high = u64::from(self.id) << 40 | u64::from(self.detail) << 8 | u64::from(self.flags);
        u128::from(high) << 64 | u128::from(self.extent)
    }
}

/// What a nonce with [`Mark::Heal`] asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeRequest {
    /// Bits 127 to 64: the first offset of the damaged segment.
    pub segment: u64,
    /// Bits 31 to 16: tells apart the partition's incarnations and purge generations.
    pub lineage: u16,
    /// Bit 15: no peer in step with the group had the bytes, so any other peer is to answer too.
    pub insists: bool,
}

impl RangeRequest {
    /// The value for the header, which ends with the low 15 bits of `attempt`.
    pub fn encode(self, attempt: u64) -> u128 {
        let low = u64::from(self.lineage) << 16 | u64::from(self.insists) << 15 | attempt & 0x7fff;
        Mark::Heal.put(u128::from(self.segment) << 64 | u128::from(low))
    }

    /// `None` for the nonce of any other transfer.
    pub fn decode(nonce: u128) -> Option<Self> {
        Mark::Heal.is_in(nonce).then_some(Self {
            segment: (nonce >> 64) as u64,
            lineage: (nonce >> 16) as u16,
            insists: nonce >> 15 & 1 == 1,
        })
    }
}
