//! The metadata folder of a restored node: a checkpoint in view 0, one op above the source.

use biplane_journal::{Identity, SuperblockRecord, encode_superblock, snapshot_trailer};
use biplane_metadata_plane::RESTORED_MARK;
use biplane_metadata_plane::RootUser;
use biplane_metadata_plane::snapshot::{Snapshot, TableImage, encode_snapshot};
use biplane_metadata_plane::state::Prepared;
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_partition_plane::recovery::NodeIdentity;
use biplane_wire::{
    Checksum, ClientId, Command, GroupId, Message, Op, Operation, PrepareHeader, RequestNumber,
    prepare,
};

use super::target::Target;
use crate::core::boot::ROOT_FILE;
use crate::core::root_checksums::RootChecksums;
use crate::tools::files::FileError;

pub(super) const SUPERBLOCK: &str = "metadata/superblock.a";
pub(super) const JOURNAL: &str = "metadata/journal.wal";

/// Releases that do not know the marker of an unfinished restore refuse a superblock whose snapshot
/// is missing.
pub(super) fn superblock_without_snapshot(node: NodeIdentity) -> Vec<u8> {
    superblock(node, Op(1), &[])
}

fn superblock(node: NodeIdentity, op: Op, snapshot: &[u8]) -> Vec<u8> {
    let record = SuperblockRecord {
        commit_max: op,
        checkpoint_op: op,
        checkpoint_checksum: Checksum::of(snapshot),
        ..SuperblockRecord::fresh(Identity {
            cluster: node.cluster,
            replica: node.replica,
            replica_count: node.replica_count,
        })
    };
    encode_superblock(&record, 1).to_vec()
}

pub(super) struct Restored {
    op: Op,
    timestamp: u64,
    payload: Vec<u8>,
    root: Option<RootUser>,
}

impl Restored {
    /// Sessions end, and consumer groups lose their members: those belong to the old cluster.
    pub(super) fn new(source: &Snapshot) -> Self {
        let op = source.op.next();
        let timestamp = source.created_at.max(1);
        let mut state = source.state.clone();
        for client in source.state.members() {
            let logout = state.apply(&Prepared {
                operation: Operation::Logout,
                client,
                user_id: ROOT_USER_ID,
                timestamp,
                body: &[],
            });
            logout.expect("a logout has no body to decode");
        }
        let root = state.users().by_id().get(&ROOT_USER_ID);
        Self {
            op,
            timestamp,
            payload: encode_snapshot(timestamp, op, &state, &TableImage::default()),
            root: root.map(|root| RootUser {
                username: root.username.to_string(),
                password_hash: root.password_hash.clone(),
            }),
        }
    }

    pub(super) fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Writes the metadata folder. The partitions must be durable first.
    pub(super) fn write(&self, target: &Target, node: NodeIdentity) -> Result<(), FileError> {
        target.write(SUPERBLOCK, &superblock(node, self.op, &self.payload))?;
        // The cluster may have run since an earlier restore from the same source.
        if node.replica_count > 1 {
            target.write(RESTORED_MARK, b"")?;
        }
        if let Some(root) = &self.root {
            let text = format!("{}\n{}\n", root.username, root.password_hash);
            target.write(ROOT_FILE, text.as_bytes())?;
            target.write(RootChecksums::FILE, &RootChecksums::of(root).encode())?;
        }
        target.write(JOURNAL, &self.checkpoint_prepare(node).to_vec())?;
        let snapshot = [&self.payload[..], &snapshot_trailer(&self.payload)].concat();
        target.write("metadata/snapshot.bin", &snapshot)
    }

    /// The prepare that view changes and the next op name as the checkpoint. It is never applied.
    /// Its identity depends on the snapshot, so nodes of different restores share no history.
    fn checkpoint_prepare(&self, node: NodeIdentity) -> Message {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.frame.set_cluster(node.cluster);
        header.set_group(GroupId::METADATA);
        header.set_operation(Operation::Logout);
        header.set_client(ClientId(1));
        header.set_request(RequestNumber(1));
        header.set_op(self.op);
        header.set_commit(Op(self.op.0 - 1));
        header.set_timestamp(self.timestamp);
        header.set_parent(Checksum::of(&self.payload));
        prepare::build_with_body(header, &[])
    }
}
