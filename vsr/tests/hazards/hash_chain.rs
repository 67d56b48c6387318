//! Which parent the primary gives to a new prepare.

use biplane_wire::{Checksum, Command, Op, PrepareHeader};

use crate::support::Cluster;
use crate::support::solo::Solo;

/// H9: what is repaired late does not become the parent of the next prepare.
#[test]
fn h09_parent_of_the_next_prepare_is_the_head() {
    let mut cluster = Cluster::metadata(3);
    cluster.commit(4);
    // Node 1 misses op 5 but gets 6 and later; then it leads.
    cluster.lose(|packet| {
        let is_five = packet.message.command() == Command::Prepare
            && packet.message.header::<PrepareHeader>().op() == Op(5);
        is_five && packet.to == 1
    });
    cluster.commit(1);
    cluster.heal();
    cluster.commit(3);
    cluster.assert_converges();
    cluster.crash(0);
    cluster.commit(2);
    let log = cluster.replica(1).log();
    for op in 2..=10 {
        let below = log.header(Op(op - 1)).expect("held").frame.checksum();
        assert_eq!(log.header(Op(op)).expect("held").parent(), below, "op {op}");
    }
}

#[test]
fn the_chain_restarts_with_parent_zero_if_the_identity_of_the_head_is_unknown() {
    let known = Checksum(77);
    for (identity, expected) in [(None, Checksum::ZERO), (Some(known), known)] {
        // The state of op 6 is installed without its prepare, as by a state transfer.
        let mut primary = Solo::normal(0, 0);
        let Solo {
            replica,
            plane,
            out,
            ..
        } = &mut primary;
        replica.install_floor(Op(6), identity, Op(6), plane, out);
        primary.confirm_writes();

        primary.admit(1);
        primary.admit(2);
        let log = primary.replica.log();
        let [first, second] = [7, 8].map(|op| log.header(Op(op)).expect("a prepare"));
        assert_eq!(first.parent(), expected);
        assert_eq!(second.parent(), first.frame.checksum());
    }
}
