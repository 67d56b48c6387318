//! Rebalances an *uneven* consumer group: one whose members' partition counts differ by more than
//! one.
//!
//! A join ignores partitions whose revocation is pending, so overlapping joins can leave one member
//! with two partitions and another with none (chapter 05 section 6.6). Every replica, Apache Iggy's
//! too, must apply a join in the same way, and the protocol has no operation that only rebalances.
//! So the primary lets a placeholder client join and log out, and that logout reassigns all
//! partitions. Outside a rebalance, the same logout serves as a no-op.

use std::collections::BTreeSet;

use biplane_vsr::sessions::REQUEST_DISCONNECT;
use biplane_wire::request::JoinConsumerGroupPrepared;
use biplane_wire::{ClientId, Codec, Identifier, Operation, RequestNumber};

use super::MetadataPlane;
use crate::io::Output;
use crate::preflight::encode_list;
use crate::state::GroupAddress;

/// The placeholder's client id. The id has no session, and lies in the range under which a primary
/// proposes the completion of revocations. The primary also deletes access tokens under it.
pub(super) const REBALANCE_CLIENT: ClientId = ClientId(u128::MAX - 1);

impl MetadataPlane {
    /// Returns the consumer groups whose assignment will stay uneven, each with the partitions that
    /// [`Self::even_out`] would move.
    pub fn uneven_groups(&self) -> Vec<(GroupAddress, Vec<u32>)> {
        let state = &self.state_machine.state;
        let groups = state.members().flat_map(|it| state.memberships_of(it));
        let groups: BTreeSet<GroupAddress> = groups.collect();
        let moves = |address: GroupAddress| {
            let topic = state.streams().topic_by_id(address.0, address.1)?;
            let group = topic.groups().get(&address.2).filter(|it| it.is_uneven())?;
            // A logout rebalances eagerly: it assigns all partitions anew, round-robin.
            Some((address, group.moved_by_eager(&topic.partition_ids())))
        };
        groups.into_iter().filter_map(moves).collect()
    }

    /// Whether the placeholder has joined a group, and not left yet.
    pub fn is_evening_out(&self) -> bool {
        self.state_machine
            .state
            .memberships_of(REBALANCE_CLIENT)
            .next()
            .is_some()
    }

    /// Reassigns the partitions of an uneven group. Does nothing unless this replica is a caught-up
    /// primary. The host may repeat the call.
    pub fn even_out(&mut self, address: GroupAddress, out: &mut Vec<Output>) {
        if self.halted || self.conflict.is_some() {
            return;
        }
        self.refresh_machine_status();
        if self.may_propose()
            && let Some(body) = self.placeholder_join(address)
        {
            // The 1 stands in for the session epoch, which the placeholder lacks.
            self.propose(
                Operation::JoinConsumerGroup,
                REBALANCE_CLIENT,
                1,
                RequestNumber(u64::MAX),
                &body,
            );
            self.settle(out);
        }
    }

    /// Returns the body of the placeholder's join, if the group exists and is uneven.
    fn placeholder_join(&self, (stream, topic, group): GroupAddress) -> Option<Vec<u8>> {
        let found = self
            .state_machine
            .state
            .streams()
            .topic_by_id(stream, topic)?;
        found.groups().get(&group).filter(|it| it.is_uneven())?;
        // List all partitions as in flight, so that the join itself moves none.
        let all = encode_list(&found.partition_ids());
        let join = JoinConsumerGroupPrepared {
            stream: Identifier::Numeric(stream),
            topic: Identifier::Numeric(topic),
            group: Identifier::Numeric(group.try_into().ok()?),
            client: REBALANCE_CLIENT,
            in_flight: Codec::decode(&all).ok()?,
        };
        Some(join.encode())
    }

    /// Proposes the placeholder's logout while it is in a group. This also finishes a rebalance
    /// that an earlier primary began.
    pub(super) fn log_out_rebalance_client(&mut self) {
        if self.is_evening_out() && self.may_propose() {
            self.propose(
                Operation::Logout,
                REBALANCE_CLIENT,
                1,
                REQUEST_DISCONNECT,
                &[],
            );
        }
    }

    /// Commits an op that changes nothing but `applied_timestamp`, the timestamp of the last
    /// applied op. The host needs a recent one, because it derives from it the view numbers that it
    /// tells 0.12 clients. Does nothing unless this replica is a caught-up primary with no op in
    /// flight.
    pub fn renew_timestamp(&mut self, out: &mut Vec<Output>) {
        if self.halted || self.conflict.is_some() {
            return;
        }
        self.refresh_machine_status();
        if self.may_propose() && self.replica.op_head() == self.replica.commit_min() {
            self.propose(
                Operation::Logout,
                REBALANCE_CLIENT,
                1,
                REQUEST_DISCONNECT,
                &[],
            );
            self.settle(out);
        }
    }

    /// Whether this replica is a caught-up primary with capacity in its log.
    pub(super) fn may_propose(&self) -> bool {
        self.replica.is_caught_up_primary() && self.state_machine.has_log_capacity
    }
}
