//! Too much of everything: handshakes, frames, and peers that do not read.

use std::io::Read as _;
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use biplane_wire::ReplicaId;

use super::super::MeshConfig;
use super::support::*;

/// Frames of one view would take each other's place in the queue.
fn large(view: u32, bytes: usize) -> biplane_wire::Message {
    let header = *commit(view).header::<biplane_wire::CommitHeader>();
    biplane_wire::Message::sealed(header, &vec![0; bytes])
}

#[test]
fn a_peer_that_does_not_read_blocks_no_other_peer() {
    let addresses = addresses();
    let running = Running::start(MeshConfig {
        queue_bytes_max: 2 << 20,
        ..config(2, &addresses)
    });
    let mut stuck = Raw::connect(addresses[2]);
    stuck.say(&hello(None));
    running.wait_up(0);
    let mut alive = Raw::connect(addresses[2]);
    alive.say(&with(&hello(None), 61, &[1]));
    running.wait_up(1);

    // Enough for the queue and for whatever the kernel buffers. The frames are made beforehand,
    // because the kernel ends a link whose peer has read nothing for ten seconds.
    let frames: Vec<_> = (0..100).map(|view| large(view, 100_000)).collect();
    let mut dropped = 0;
    for frame in frames {
        if !running.mesh.send(ReplicaId(0), frame) {
            dropped += 1;
        }
    }
    assert!(dropped > 0, "the queue has an end");
    let counted = running.wait_total("dropped_queue_full", 1);
    assert_eq!(counted, dropped);
    let dropped_for = |peer| {
        let link = running.mesh.link_counters(ReplicaId(peer));
        link.expect("a member of the roster").dropped()
    };
    let [stuck_lost, alive_lost] = [0, 1].map(dropped_for);
    assert!(
        stuck_lost.contains(&("queue_full", dropped)),
        "{stuck_lost:?}"
    );
    assert!(
        alive_lost.iter().all(|(_, count)| *count == 0),
        "{alive_lost:?}"
    );
    assert!(
        running.mesh.queued(ReplicaId(0)) > 0,
        "it still does not read"
    );

    for view in 0..50 {
        assert!(running.mesh.send(ReplicaId(1), commit(view)));
        let frame = alive.frame();
        assert_eq!(frame[52..56], view.to_le_bytes());
    }
    alive.say(&commit_from(1, 3).to_vec());
    assert_eq!(running.wait_frame(1), 3);
}

#[test]
fn a_burst_leaves_in_a_few_writes_and_in_order() {
    let addresses = addresses();
    let running = Running::secured(2, &addresses, None, None);
    let mut raw = Raw::connect(addresses[2]);
    raw.say(&hello(None));
    running.wait_up(0);
    // The kernel cannot buffer the first frame, so the writer waits while the burst is queued.
    let first_body = 8 << 20;
    assert!(running.mesh.send(ReplicaId(0), large(0, first_body)));
    for view in 1..200 {
        assert!(running.mesh.send(ReplicaId(0), commit(view)));
    }
    let mut received = vec![0; first_body + 200 * 256];
    raw.socket.read_exact(&mut received).expect("all frames");
    for (view, frame) in (1u32..).zip(received[256 + first_body..].chunks(256)) {
        assert_eq!(frame[52..56], view.to_le_bytes());
    }
    // The last frame may be here before it is counted there.
    assert_eq!(running.wait_total("frames_out", 200), 200);
    running.shut_down();
    let link = running.mesh.link_counters(ReplicaId(0));
    let sent = link.expect("a member of the roster").sent.report();
    assert_eq!(
        (sent[0].traffic, sent[0].bytes),
        ("replication", received.len() as u64)
    );
    let writes = running.mesh.counters().batches_out.load(Ordering::Relaxed);
    assert!(writes <= 3, "200 frames in {writes} writes");
}

#[test]
fn what_is_queued_is_written_before_a_link_closes_and_the_port_is_free_again() {
    let addresses = addresses();
    let running = Running::start(MeshConfig {
        close_timeout: NEVER,
        ..config(2, &addresses)
    });
    let mut raw = Raw::connect(addresses[2]);
    raw.say(&hello(None));
    running.wait_up(0);
    for view in 0..200 {
        assert!(running.mesh.send(ReplicaId(0), commit(view)));
    }
    running.shut_down();
    assert!(
        !running.mesh.send(ReplicaId(0), commit(1)),
        "no link any more"
    );
    assert_eq!(raw.rest().len(), 200 * 256);
    drop(running);
    // In the same process, at the same address.
    let again = Running::secured(2, &addresses, None, None);
    let mut raw = Raw::connect(addresses[2]);
    raw.say(&hello(None));
    again.wait_up(0);
}

#[test]
fn shutting_down_does_not_wait_for_a_peer_that_does_not_read() {
    let addresses = addresses();
    let running = Running::start(MeshConfig {
        close_timeout: Duration::from_millis(300),
        ..config(2, &addresses)
    });
    let mut raw = Raw::connect(addresses[2]);
    raw.say(&hello(None));
    running.wait_up(0);
    for view in 0..100 {
        running.mesh.send(ReplicaId(0), large(view, 1 << 20));
    }
    running.shut_down();
}

#[test]
fn the_257th_unknown_host_is_closed_at_once_and_slots_come_back() {
    let addresses = addresses();
    let running = Running::start(MeshConfig {
        handshake_grace: NEVER,
        ..config(2, &addresses)
    });
    let silent: Vec<TcpStream> = (0..300)
        .map(|_| TcpStream::connect(addresses[2]).expect("the backlog is long"))
        .collect();
    let overflow = running.wait_count(|counters| &counters.handshakes_overflow, 44);
    assert_eq!(overflow, 44);
    let closed = |socket: &TcpStream| {
        socket.set_nonblocking(true).expect("an option");
        matches!((&mut &*socket).read(&mut [0]), Ok(0))
            || matches!((&mut &*socket).read(&mut [0]), Err(error)
                if error.kind() == std::io::ErrorKind::ConnectionReset)
    };
    let start = Instant::now();
    while silent.iter().filter(|socket| closed(socket)).count() < 44 {
        assert!(start.elapsed() < LIMIT, "the surplus is closed");
        std::thread::sleep(Duration::from_millis(10));
    }
    drop(silent);
    running.wait_count(|counters| &counters.probes, 256);
    let mut raw = Raw::connect(addresses[2]);
    raw.say(&hello(None));
    running.wait_up(0);
}

#[test]
fn a_link_comes_back_quickly_after_its_acceptor_was_away() {
    let addresses = addresses();
    let low = Running::start(MeshConfig {
        reconnect_period: NEVER,
        ..config(0, &addresses)
    });
    let high = Running::secured(2, &addresses, None, None);
    low.wait_up(2);
    high.wait_up(0);
    std::thread::sleep(Duration::from_millis(1_100));
    drop(high);
    low.wait_down(2);
    std::thread::sleep(Duration::from_millis(700));
    let high = Running::secured(2, &addresses, None, None);
    low.wait_up(2);
    high.wait_up(0);
}
