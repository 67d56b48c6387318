//! Calls every deprecated constructor and setter of the plane, and checks that each still has its
//! effect. Programs written for earlier releases depend on that.

use biplane_journal::{Disk as _, MemoryDisk};
use biplane_wire::{ClusterId, ReplicaId};

use super::*;
use crate::config::limits::{Limits, TopicOptions};
use crate::config::log::Log;
use crate::node::io::{Input, Output};

fn config(replica_count: u8) -> Config {
    Config {
        cluster: ClusterId(1),
        replica: ReplicaId(0),
        replica_count,
        limits: Limits {
            retention_enabled: true,
            ..Limits::default()
        },
        timers: biplane_vsr::Timers::default(),
        view_probe_attempts_max: 5,
        seed: 1,
    }
}

fn run_disk(plane: &mut PartitionPlane, disk: &mut MemoryDisk, out: &mut Outputs) {
    loop {
        for output in out.drain(..) {
            if let Output::Disk(request) = output {
                disk.submit(request);
            }
        }
        let Some(done) = disk.poll() else { return };
        plane.step(Input::Disk(done), out);
    }
}

#[test]
#[expect(deprecated, reason = "released programs call these")]
fn deprecated_wrappers_keep_their_effects() {
    let [first, second] = [0, 1].map(|id| GroupId::partition(0, 0, id).unwrap());
    let spec = |group| Log::new(group, 1, TopicOptions::default()).into_spec(true);
    let disk = &mut MemoryDisk::new();
    let out = &mut Vec::new();
    let mut plane = PartitionPlane::new(config(1));
    // The host, and not a `coordinator` in the plane, watches the peers and the disk.
    assert!(plane.coordinator.is_none());
    // `open_group` reads the partition's folder at once. `begin_open` leaves that to `recover`.
    plane.open_group(spec(first), disk, out);
    plane.begin_open(spec(second), out);
    run_disk(&mut plane, disk, out);
    assert!(plane.replica(first).is_some() && plane.replica(second).is_none());
    plane.recover(disk, out);
    run_disk(&mut plane, disk, out);
    assert!(plane.replica(second).is_some());

    let options = RecoveryOptions {
        scrub_interval_ticks: 77,
        ..RecoveryOptions::default()
    };
    let mut plane = PartitionPlane::with_options(config(3), options);
    assert_eq!(plane.cx.options.scrub_interval_ticks, 77);
    // Partitions created up to this revision may have run here before a loss of data.
    plane.set_refilled_revision(9);
    assert_eq!(plane.loss_detector.may_have_run_through, 9);
    plane.set_logs_retention(true);
    for is_on in [true, false] {
        plane.set_prompt_retention(first, is_on);
        assert_eq!(plane.cx.rolls_early(first), is_on);
        plane.set_preallocating(first, is_on);
        assert_eq!(plane.cx.disk.preallocates(first), is_on);
        plane.set_spread(first, is_on);
        assert_eq!(plane.preferred_primary(first).is_some(), is_on);
        plane.set_cut_off(is_on, out);
        assert_eq!(plane.cx.is_cut_off, is_on);
        plane.set_logs_jumps(is_on);
        assert_eq!(plane.cx.peers.all_support_jumps, is_on);
        plane.set_disk_full(is_on, out);
        assert_eq!(plane.cx.disk.is_full, is_on);
        plane.set_lacks_inodes(is_on);
        assert_eq!(plane.cx.disk.lacks_inodes, is_on);
    }
    plane.set_disk_pace(DiskPace::Stalled);
    assert_eq!(plane.cx.disk.pace, DiskPace::Stalled);
    plane.set_retention_clock(5);
    assert_eq!(plane.cx.retention.clock_or(0), 5);
    // The host's next read index round is 3, and round 2 has completed. The result says whether the
    // plane wants a round, which it does once `confirms` has returned `false`.
    assert!(!plane.set_read_index(3, 2));
    assert!(plane.cx.read_index.confirms(2) && !plane.cx.read_index.confirms(3));
    assert!(plane.set_read_index(3, 2));

    let peers = plane.identity().peers();
    plane.set_linked_elsewhere(peers);
    assert_eq!(plane.cx.peers.linked_elsewhere, peers);
    plane.set_vouching(peers, 0);
    assert_eq!(plane.cx.peers.coalescing_heartbeats, peers);
    let mut delays = Delays::default();
    delays.live = 7;
    plane.heed_delays(&delays);
    assert_eq!(plane.cx.peers.delays, delays);
    plane.limit_pipelines(4);
    assert_eq!(plane.cx.peers.pipeline_depth_max, 4);

    // The handovers and the scrub show their private fields only through `Debug`.
    plane.set_lead(Lead::Leave(None));
    plane.set_spread_hosts(peers);
    // Six other planes of the node share the rate of the scrub.
    plane.share_scrub(6);
    let state = format!("{:?} {:?}", plane.handovers, plane.scrub);
    for field in [
        "lead: Leave(None)",
        &format!("spread_peers: {peers:?}"),
        "others: 6",
    ] {
        assert!(state.contains(field), "{field} is not in {state}");
    }
}
