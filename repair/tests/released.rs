//! Calls every deprecated wrapper of this crate.
#![expect(deprecated, reason = "released programs call these")]

use biplane_repair::{Connect, ConnectFacts, HeldOp, WindowFacts, connect};
use biplane_wire::Op;

#[test]
fn deprecated_wrappers_keep_their_effects() {
    let floor = Op(4);
    for (to, held, verdict) in [
        (
            Op(5),
            HeldOp::Batch { base_offset: 10 },
            Connect::Raise(floor),
        ),
        (Op(5), HeldOp::Batch { base_offset: 11 }, Connect::Refused),
        (Op(5), HeldOp::Other, Connect::Raise(floor)),
        (Op(5), HeldOp::PurgedBatch, Connect::Refused),
        (Op(5), HeldOp::Missing, Connect::Wait),
        (floor, HeldOp::Other, Connect::Refused),
    ] {
        let facts = ConnectFacts {
            floor,
            to,
            stand_in: 10,
            window: WindowFacts::scan(floor, to, to, |_| held),
        };
        assert_eq!(connect(&facts), verdict, "{facts:?}");
    }
}
