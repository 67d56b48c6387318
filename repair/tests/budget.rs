//! Several groups share one limit on their repair sessions.

use biplane_repair::Budget;
use biplane_wire::Op;

use crate::support::{Backup, partition_group};

/// The retry interval of the tiny limits, in ticks.
const RETRY: u32 = 10;

#[test]
fn budget_lets_groups_in_one_by_one() {
    let mut budget = Budget::new(2, 1);
    let mut groups: Vec<Backup> = (0..4)
        .map(|seed| Backup::new(partition_group(), 5, 9, seed))
        .collect();
    let mut first_sent = Vec::new();
    for _ in 0..4 {
        budget.begin_tick();
        for (index, backup) in groups.iter_mut().enumerate() {
            backup.tick_within(&mut budget);
            if !backup.sent().is_empty() {
                first_sent.push(index);
            }
        }
    }
    assert_eq!(first_sent, [0, 1], "one a tick, two at once");
    groups[0].view.commit_min = Op(9);
    for _ in 0..2 {
        budget.begin_tick();
        for backup in &mut groups {
            backup.tick_within(&mut budget);
        }
    }
    assert!(groups[2].requester.has_session(), "a place became free");
}

#[test]
fn group_without_luck_steps_back_for_those_who_wait() {
    let mut budget = Budget::new(1, 1);
    let mut groups: Vec<Backup> = (0..2)
        .map(|seed| Backup::new(partition_group(), 5, 9, seed))
        .collect();
    let mut asked = [0, 0];
    for _ in 0..8 * RETRY {
        budget.begin_tick();
        for (index, backup) in groups.iter_mut().enumerate() {
            backup.tick_within(&mut budget);
            asked[index] += backup.sent().len();
        }
    }
    assert!(
        asked[0] > 0 && asked[1] > 0,
        "neither peer answers, both groups get a turn: {asked:?}"
    );
}
