//! When a node opens a new partition.

use biplane_wire::GroupId;

use super::{partition, perform_seeds};

#[test]
fn a_node_opens_a_partition_when_it_applies_its_creation() {
    perform_seeds(&[1], 3, &[], |stage| {
        stage.settle();
        let late = stage.play.backup(GroupId::METADATA);
        stage.play.isolate(late);
        stage.create_topic("persisted");
        stage.play.run(500);
        // No client uses the partition, so only the metadata op can have opened it.
        for node in 0..3 {
            let is_open = stage.play.replica(node, partition()).is_some();
            let what = "only the nodes that have applied the op run the partition";
            stage.expect(is_open == (node != late), what);
        }

        stage.play.heal_network();
        stage.settle();
        let is_open = stage.play.replica(late, partition()).is_some();
        stage.expect(is_open, "the last node opens it after it has caught up");
    });
}
