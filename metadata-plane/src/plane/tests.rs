//! Calls every deprecated method of this crate. Released programs still use them, so they must keep
//! their effects.

use biplane_journal::MemoryDisk;
use biplane_wire::{ClusterId, ReplicaId};

use super::{BootOptions, Config, Limits, MetadataPlane, RootUser, Timers};

#[test]
#[expect(deprecated, reason = "released programs call these")]
fn deprecated_wrappers_keep_their_effects() {
    let config = |replica_count| Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count,
        root: RootUser {
            username: "iggy".into(),
            password_hash: "a hash".into(),
        },
        limits: Limits::default(),
        timers: Timers::default(),
        incarnation: 1,
        seed: 1,
    };
    let disk = MemoryDisk::new();
    // On an empty disk, `open` assumes that the replica never ran. `open_with` assumes that it may
    // have lost data, so it is recovering until its peers have answered.
    let (trusting, _) = MetadataPlane::open(config(3), &disk, 1).unwrap();
    assert!(!trusting.is_recovering());
    let (asking, _) =
        MetadataPlane::open_with(config(3), BootOptions::default(), &disk, 1).unwrap();
    assert!(asking.is_recovering());

    let (mut plane, _) = MetadataPlane::open(config(1), &disk, 1).unwrap();
    // A silent node counts as cut off.
    for is_silent in [true, false] {
        plane.set_silent(is_silent);
        assert_eq!(plane.is_cut_off(), is_silent);
    }
    let mut delays = biplane_vsr::Delays::default();
    delays.live = 7;
    plane.heed_delays(&delays);
    assert_eq!(plane.delays, delays);
    // `keep_sessions` makes a primary with a full client table refuse a login instead of evicting a
    // session. Only then are refused logins counted.
    assert_eq!(plane.state_machine.logins_refused, None);
    plane.keep_sessions();
    assert_eq!(plane.state_machine.logins_refused, Some(0));
}
