//! The plane's accessors: its state, sessions and progress. The host uses them to answer reads, to
//! report metrics, and to check invariants in tests.

use std::ops::RangeInclusive;

use biplane_journal::DiskError;
use biplane_vsr::sessions::Session;
use biplane_vsr::{Replica, StatusView};
use biplane_wire::{ClientId, Op, Operation, ReplicaId, View};

use super::MetadataPlane;
use crate::sessions;
use crate::snapshot::encode_snapshot;
use crate::state::MetadataState;

/// The status of the plane at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The status of the consensus core.
    pub replica: StatusView,
    /// Whether this replica is the primary, has applied all ops known to be committed, and has
    /// committed again the ops that its log had at boot.
    pub is_caught_up_primary: bool,
    /// The op of the newest snapshot on disk, or 0 if there is none.
    pub checkpoint_op: Op,
    /// The number of sessions.
    pub sessions: usize,
    /// The number of client requests, logins and logouts that wait for their answer.
    pub waiting: usize,
    /// The plane has stopped after a fatal error.
    pub halted: bool,
}

impl MetadataPlane {
    /// Whether this is the hash that root's password had when this node was set up. The creation of
    /// root is not replicated, so that hash has a different salt on every node.
    pub fn is_first_root_hash(&self, hash: &str) -> bool {
        self.config.root.password_hash == hash
    }

    /// The root user with which this node initialises an empty state.
    pub fn first_root(&self) -> &super::RootUser {
        &self.config.root
    }

    /// A counter that rises whenever a user may have been deactivated, or may have lost an access
    /// token.
    pub fn user_updates(&self) -> u64 {
        self.user_updates
    }

    /// The metadata as applied here, which may lag behind the cluster.
    pub fn state(&self) -> &MetadataState {
        &self.state_machine.state
    }

    /// Highest op applied here.
    #[inline]
    pub fn commit_min(&self) -> Op {
        self.replica.commit_min()
    }

    /// Highest op known committed here.
    pub fn commit_max(&self) -> Op {
        self.replica.commit_max()
    }

    /// The current view.
    pub fn view(&self) -> View {
        self.replica.view()
    }

    /// The primary of the current view.
    pub fn primary(&self) -> ReplicaId {
        self.replica.primary()
    }

    /// The session of a client in the table as applied here.
    pub fn session(&self, client: ClientId) -> Option<&Session> {
        self.state_machine.client_table.get(client)
    }

    /// How many logins have found the table of sessions full.
    pub fn logins_refused(&self) -> u64 {
        self.state_machine.logins_refused.unwrap_or(0)
    }

    /// Whether this replica is retrying the logout of a session whose connection has ended.
    pub fn is_ending(&self, client: ClientId, session: u64) -> bool {
        self.pending_logouts.contains(client, session)
    }

    /// The sessions of these clients, ascending by client.
    pub fn sessions(&self, clients: RangeInclusive<ClientId>) -> impl Iterator<Item = &Session> {
        self.state_machine.client_table.range(clients)
    }

    /// Whether the name of a stream or topic may differ by the time that a request submitted now is
    /// applied, because an earlier request is queued or an op in flight changes names.
    pub fn are_names_changing(&self) -> bool {
        use Operation as O;
        let renames = |it| {
            matches!(
                it,
                O::CreateStream
                    | O::UpdateStream
                    | O::DeleteStream
                    | O::CreateTopic
                    | O::CreateTopicWithAssignments
                    | O::UpdateTopic
                    | O::DeleteTopic
            )
        };
        !self.queued_requests.is_empty() || self.is_in_flight(renames)
    }

    /// Whether a topic's name, a partition number and an offset may together identify another
    /// message by the time that a request submitted now is applied. That is so if names may change,
    /// or if an op in flight purges or deletes partitions, whose offsets then start at 0 again.
    pub fn are_offsets_changing(&self) -> bool {
        use Operation::{DeletePartitions, PurgeStream, PurgeTopic};
        let restarts_offsets =
            |operation| matches!(operation, PurgeStream | PurgeTopic | DeletePartitions);
        self.are_names_changing() || self.is_in_flight(restarts_offsets)
    }

    /// The highest view that a partition is known to have reached: the view floor. A snapshot lacks
    /// the views of deleted partitions, so the host stores this value, and passes it back after a
    /// restart as an [`Input::PartitionView`](crate::io::Input::PartitionView).
    pub fn highest_partition_view(&self) -> View {
        self.state_machine.partition_numbers.views.reached()
    }

    /// The timestamp of the last op that this replica has applied itself, or 0.
    pub fn applied_timestamp(&self) -> u64 {
        self.state_machine.applied_timestamp
    }

    /// The consensus core, for the simulator's checks and for metrics.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the current status of the plane.
    pub fn status(&self) -> Status {
        Status {
            replica: self.replica.status(),
            is_caught_up_primary: self.replica.is_caught_up_primary(),
            checkpoint_op: self
                .storage
                .snapshot_on_disk()
                .map_or(Op::ZERO, |saved| saved.op),
            sessions: self.state_machine.client_table.len(),
            waiting: self.waiters.len() + self.queued_requests.len() + self.forwarding.len(),
            halted: self.halted,
        }
    }

    /// Whether the replica is behind: its status is not Normal, committed ops are not applied, a
    /// repair or transfer runs, or the log waits for disk space.
    pub fn is_lagging(&self) -> bool {
        let status = self.replica.status();
        status.status != biplane_vsr::Status::Normal
            || status.commit_min < status.commit_max
            || self.repair_requester.has_session()
            || self.transfer_puller.progress().is_some()
            || self.storage.disk_full_error().is_some()
    }

    /// The progress of the journal repair, or `None` if none runs.
    pub fn repair_progress(&self) -> Option<biplane_repair::Progress> {
        self.repair_requester.progress()
    }

    /// The progress of the state transfer to this node, or `None` if none runs.
    pub fn transfer_progress(&self) -> Option<biplane_state_transfer::Progress> {
        self.transfer_puller.progress()
    }

    /// Returns the disk's error while the log waits for free space. Meanwhile the replica
    /// acknowledges nothing, and refuses requests.
    pub fn no_room(&self) -> Option<&DiskError> {
        self.storage.disk_full_error()
    }

    /// Describes why the last repair or state transfer failed, if it did.
    pub fn trouble(&self) -> Option<&str> {
        self.last_catch_up_error.as_deref()
    }

    /// Encodes the applied state and the client table as a snapshot payload with timestamp 0.
    /// Replicas that applied the same ops return the same bytes, with two exceptions: the hash of a
    /// root password that was never changed, and the slots and older replies of a table that came
    /// by state transfer.
    pub fn encode_state(&self) -> Vec<u8> {
        let table = sessions::image(&self.state_machine.client_table);
        encode_snapshot(0, self.commit_min(), &self.state_machine.state, &table)
    }

    /// Checks the invariants within and between the parts.
    ///
    /// # Panics
    ///
    /// If an invariant is violated, which is a bug.
    pub fn check_invariants(&self) {
        self.replica.check_invariants();
        self.state_machine.state.check_invariants();
        self.state_machine.client_table.check_invariants();
        self.removed_tokens.check_invariants();
        self.storage.check_invariants();
        self.repair_requester.check_invariants();
        self.transfer_puller.check_invariants();
        self.transfer_provider.check_invariants();
        assert!(
            self.halted || self.core_outputs.is_empty(),
            "a step carries everything out"
        );
        let stage = self.replica.transfer_stage();
        assert!(
            self.transfer_puller.stage() == stage,
            "core and puller agree about the transfer"
        );
    }
}
