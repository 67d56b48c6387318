//! Assigns the partitions of a topic to the members of a consumer group.
//!
//! There are two algorithms, and both run while a committed op is applied, so they must give the
//! same result on all replicas. The eager one reassigns all partitions. The cooperative one moves
//! only those that a new member needs, and leaves a partition that is still being read with its
//! owner until its revocation completes. The order of every list is replicated state, because it
//! decides which partitions move next (protocol specification, chapter 05, sections 6.4 to 6.6).

use std::collections::BTreeSet;

use biplane_wire::ClientId;

use super::groups::{Group, Member, Revocation};

impl Group {
    /// Adds a member and assigns partitions to it. Returns false if the client is already a member.
    /// `assign_cooperative` describes the other parameters.
    pub(crate) fn join(
        &mut self,
        client: ClientId,
        partitions: &[u32],
        in_flight: &BTreeSet<u32>,
        now: u64,
    ) -> bool {
        let is_new = self.add_member(client);
        if is_new {
            assign_cooperative(self, partitions, in_flight, now);
        }
        is_new
    }

    /// Removes a member and reassigns all partitions. Returns false if the client is not a member.
    pub(crate) fn leave(&mut self, client: ClientId, partitions: &[u32]) -> bool {
        let was_member = self.remove_member(client);
        if was_member {
            assign_eager(self, partitions);
        }
        was_member
    }

    /// Whether the members' partition counts differ by more than one, and no revocation is pending
    /// that could change that.
    pub(crate) fn is_uneven(&self) -> bool {
        let shares = || self.members.values().map(|it| it.partitions.len());
        shares().max() > shares().min().map(|least| least + 1)
            && self.members.values().all(|it| it.pending.is_empty())
    }

    /// The partitions that [`assign_eager`] would take from their owners.
    pub(crate) fn moved_by_eager(&self, partitions: &[u32]) -> Vec<u32> {
        let mut after = self.clone();
        assign_eager(&mut after, partitions);
        let members = self.members.values().zip(after.members.values());
        let lost = members.flat_map(|(now, then)| {
            now.partitions
                .iter()
                .filter(|it| then.partitions.binary_search(it).is_err())
        });
        lost.copied().collect()
    }
}

/// Assigns all `partitions` (ascending) round-robin to the members, in key order.
///
/// Raises the generation even if the group has no member. Replaces all earlier assignments, and
/// cancels all pending revocations.
pub(crate) fn assign_eager(group: &mut Group, partitions: &[u32]) {
    group.generation = group.generation.wrapping_add(1);
    for member in group.members.values_mut() {
        member.partitions.clear();
        member.pending.clear();
    }
    if group.members.is_empty() {
        return;
    }
    let keys: Vec<u32> = group.members.keys().copied().collect();
    for (partition, key) in partitions.iter().zip(keys.iter().cycle()) {
        if let Some(member) = group.members.get_mut(key) {
            member.partitions.push(*partition);
        }
    }
}

/// After a join, assigns partitions to the members that own none.
///
/// `partitions` are those of the topic, ascending. `in_flight` are those that a member may still be
/// processing: they get a pending revocation, and move later. `now` is the prepare's timestamp in
/// microseconds, and becomes the start of those revocations.
fn assign_cooperative(group: &mut Group, partitions: &[u32], in_flight: &BTreeSet<u32>, now: u64) {
    group.generation = group.generation.wrapping_add(1);
    if partitions.is_empty() || group.members.is_empty() {
        return;
    }
    give_unowned(group, partitions);
    let idle = idle_members(group);
    if idle.is_empty() {
        return;
    }
    let excess = collect_excess(group, partitions.len());
    for ((partition, source), target) in excess.into_iter().zip(idle.iter().copied().cycle()) {
        if in_flight.contains(&partition) {
            let created_at = now;
            if let Some(member) = group.members.get_mut(&source) {
                member.pending.push(Revocation {
                    partition,
                    target,
                    created_at,
                });
            }
        } else {
            transfer(group, partition, source, target);
        }
    }
}

/// Completes the revocation of `partition`: moves it from the member with the key `source` to the
/// revocation's `target`, the member that is to get it.
///
/// Returns false and changes nothing if no such revocation is pending.
pub(crate) fn complete_revocation(group: &mut Group, source: u32, partition: u32) -> bool {
    let Some(member) = group.members.get_mut(&source) else {
        return false;
    };
    let Some(position) = member
        .pending
        .iter()
        .position(|entry| entry.partition == partition)
    else {
        return false;
    };
    let target = member.pending.remove(position).target;
    member.partitions.retain(|owned| *owned != partition);
    if let Some(member) = group.members.get_mut(&target) {
        member.partitions.push(partition);
        group.generation = group.generation.wrapping_add(1);
    } else {
        // The target is no longer a member, so reassign all partitions.
        let mut union: BTreeSet<u32> = owned(group);
        union.insert(partition);
        let union: Vec<u32> = union.into_iter().collect();
        assign_eager(group, &union);
    }
    true
}

/// Partitions owned by any member of the group.
fn owned(group: &Group) -> BTreeSet<u32> {
    group
        .members
        .values()
        .flat_map(|member| member.partitions.iter().copied())
        .collect()
}

/// Assigns the unowned partitions round-robin to the members that own none.
fn give_unowned(group: &mut Group, partitions: &[u32]) {
    let taken = owned(group);
    let unowned: Vec<u32> = partitions
        .iter()
        .copied()
        .filter(|partition| !taken.contains(partition))
        .collect();
    let idle: Vec<u32> = group
        .members
        .iter()
        .filter(|(_, member)| member.partitions.is_empty())
        .map(|(key, _)| *key)
        .collect();
    for (partition, key) in unowned.into_iter().zip(idle.iter().cycle()) {
        if let Some(member) = group.members.get_mut(key) {
            member.partitions.push(partition);
        }
    }
}

/// Returns the *idle* members: those that own no partition and are the target of no revocation, by
/// ascending key.
fn idle_members(group: &Group) -> Vec<u32> {
    let targets: BTreeSet<u32> = group
        .members
        .values()
        .flat_map(|member| member.pending.iter().map(|entry| entry.target))
        .collect();
    group
        .members
        .iter()
        .filter(|(key, member)| member.partitions.is_empty() && !targets.contains(key))
        .map(|(key, _)| *key)
        .collect()
}

/// Returns the partitions that members own beyond an even split, as (partition, member key), in the
/// order in which they are reassigned.
fn collect_excess(group: &Group, partition_count: usize) -> Vec<(u32, u32)> {
    let members = group.members.len();
    let fair = partition_count / members;
    // This many members may keep one partition more than `fair`.
    let mut remainder = partition_count % members;
    let mut excess = Vec::new();
    for (key, member) in &group.members {
        let effective = effective(member);
        let limit = if remainder > 0 { fair + 1 } else { fair };
        if effective.len() <= limit {
            if effective.len() > fair {
                remainder = remainder.saturating_sub(1);
            }
            continue;
        }
        remainder = remainder.saturating_sub(1);
        let surplus = effective.len() - limit;
        excess.extend(
            effective
                .iter()
                .rev()
                .take(surplus)
                .map(|partition| (*partition, *key)),
        );
    }
    excess
}

/// Returns the partitions that the member effectively keeps: those without a pending revocation, in
/// list order.
fn effective(member: &Member) -> Vec<u32> {
    let pending: BTreeSet<u32> = member.pending.iter().map(|entry| entry.partition).collect();
    member
        .partitions
        .iter()
        .copied()
        .filter(|owned| !pending.contains(owned))
        .collect()
}

/// Moves one partition from the list of `source` to the end of the list of `target`.
fn transfer(group: &mut Group, partition: u32, source: u32, target: u32) {
    if let Some(member) = group.members.get_mut(&source) {
        member.partitions.retain(|owned| *owned != partition);
    }
    if let Some(member) = group.members.get_mut(&target) {
        member.partitions.push(partition);
    }
}
