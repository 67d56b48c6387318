//! Encodes the file and the messages of a partition's conversion to `persisted`.
//! `group/conversion.rs` has the protocol.
//!
//! The file `durability` says that the folder is that of a `persisted` partition, whatever the
//! topic's options say. Its checksum is seeded with the partition's revision.
//!
//! ```text
//!   op of the switch marker, or 0, 8 | its identity 8 | `LogState` 8 | XXH3 8
//! ```
//!
//! A *notice* is a `StateTransferTarget` that refuses a transfer which nobody has requested. The
//! commit field has the op of a switch marker, and the nonce has:
//!
//! ```text
//!   bits 127..72 the mark `convert` | 71..64 the kind | 63..0 the marker's identity
//! ```

use biplane_journal::DiskOp;
use biplane_wire::marks::Mark;
use biplane_wire::{
    ClusterId, Command, GroupId, Message, Op, ReplicaId, StateTransferTargetHeader, View,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::paths::{self, Paths};
use crate::config::conversion::{ConversionRecord, LogState, SwitchId};

pub(crate) const FILE_NAME: &str = "durability";
pub(crate) const FILE_BYTES: u64 = 32;

impl ConversionRecord {
    /// Returns the operation that creates the file, atomically and durably.
    pub(crate) fn write(self, paths: &Paths, revision: u64) -> DiskOp {
        paths::replace(paths.file(FILE_NAME), self.encode(revision))
    }

    fn encode(self, revision: u64) -> Vec<u8> {
        let words = [self.switch.op.0, self.switch.identity, self.log as u64];
        let mut bytes = words.map(u64::to_le_bytes).concat();
        bytes.extend(xxh3_64_with_seed(&bytes, revision).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], revision: u64) -> Option<Self> {
        use LogState::{Begun, Missed, Unknown};
        let word = |index: usize| Some(u64::from_le_bytes(*bytes.get(index * 8..)?.first_chunk()?));
        let record = Self {
            switch: SwitchId {
                op: Op(word(0)?),
                identity: word(1)?,
            },
            log: [Unknown, Begun, Missed]
                .into_iter()
                .find(|it| Some(*it as u64) == word(2))?,
        };
        (word(3)? == xxh3_64_with_seed(&bytes[..24], revision)).then_some(record)
    }
}

/// What the sender of a notice says about the switch marker that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoticeKind {
    /// It waits at the marker, and asks for the state of its peers.
    Waiting = 1,
    /// It has synced the marker as the end of its log in the notice's view.
    Synced = 2,
    /// It knows that a quorum has done so in one view.
    Chosen = 3,
    /// It has a prepare log. This is only sent as an answer.
    Converted = 4,
    /// It has applied other ops in place of the marker. This is only sent as an answer.
    Discarded = 5,
}

/// A message about a conversion, from one replica to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) kind: NoticeKind,
    pub(crate) switch: SwitchId,
    /// The sender's view, or its log view if it is converted.
    pub(crate) view: View,
}

impl Notice {
    pub(crate) fn encode(self, cluster: ClusterId, from: ReplicaId, group: GroupId) -> Message {
        let mut header = StateTransferTargetHeader::new(Command::StateTransferTarget);
        header.frame.set_cluster(cluster);
        header.frame.set_replica(from);
        header.frame.set_view(self.view);
        header.set_group(group);
        header.set_commit_max(self.switch.op);
        let low = (self.kind as u128) << 64 | u128::from(self.switch.identity);
        header.set_nonce(Mark::Conversion.put(low));
        header.set_refusal(true);
        Message::sealed(header, &[])
    }

    /// Returns `None` for any other frame, and for a notice of an unknown kind.
    pub(crate) fn decode(header: &StateTransferTargetHeader) -> Option<Self> {
        use NoticeKind::{Chosen, Converted, Discarded, Synced, Waiting};
        let nonce = Some(header.nonce()).filter(|it| Mark::Conversion.is_in(*it))?;
        let mut kinds = [Waiting, Synced, Chosen, Converted, Discarded].into_iter();
        Some(Self {
            kind: kinds.find(|kind| *kind as u8 == (nonce >> 64) as u8)?,
            switch: SwitchId {
                op: header.commit_max(),
                identity: nonce as u64,
            },
            view: header.frame.view(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWITCH: SwitchId = SwitchId {
        op: Op(9),
        identity: u64::MAX - 1,
    };

    #[test]
    fn a_record_is_valid_only_whole_and_for_its_revision() {
        let record = ConversionRecord {
            switch: SWITCH,
            log: LogState::Missed,
        };
        let bytes = record.encode(7);
        assert_eq!(bytes.len() as u64, FILE_BYTES);
        assert_eq!(ConversionRecord::decode(&bytes, 7), Some(record));
        assert_eq!(ConversionRecord::decode(&bytes, 8), None);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 2;
            assert_eq!(ConversionRecord::decode(&damaged, 7), None);
            assert_eq!(ConversionRecord::decode(&bytes[..at], 7), None);
        }
    }

    #[test]
    fn a_notice_keeps_its_layout() {
        let notice = Notice {
            kind: NoticeKind::Synced,
            switch: SWITCH,
            view: View(4),
        };
        let message = notice.encode(ClusterId(1), ReplicaId(0), GroupId(5));
        let header = message.header::<StateTransferTargetHeader>();
        let nonce = header.nonce().to_be_bytes();
        assert_eq!(&nonce, b"convert\x02\xff\xff\xff\xff\xff\xff\xff\xfe");
        assert_eq!(Notice::decode(header), Some(notice));
    }
}
