//! A group that has just been created. The debounce is the tiny one, 5 ticks.

use biplane_wire::Op;

use crate::support::{Backup, partition_group};

#[test]
fn new_group_waits_for_a_prepare_that_its_heartbeat_has_overtaken() {
    let mut backup = Backup::new(partition_group(), 0, 0, 1);
    backup.tick();
    backup.view.commit_max = Op(1);
    backup.ticks(4);
    assert!(backup.sent().is_empty());
    backup.tick();
    assert_eq!(backup.sent().len(), 1);
}
