//! Clusters that stay mixed: failover, repair and state transfer between the two servers.

use iggy::prelude::{Durability, StreamClient as _};

use super::content::{self, Content, STREAM};
use super::load::Load;
use super::site::Server::{Biplane, Iggy};
use super::site::{Server, Site};
use crate::backup::site::{assert_says, ends_with, succeeds};
use crate::support::ensure;
use crate::support::outages::JUMP;

pub(super) const SHARDS: &str = "[sharding]\ncpu_allocation = 2\n";
pub(super) const ENCRYPTION: &str =
    "[encryption]\nenabled = true\nkey = \"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\"\n";

/// The leader stops and returns, and then the next one is killed and returns.
fn survives_its_leaders(servers: [Server; 3], sections: &str) {
    let mut site = Site::start(&servers, sections);
    let mut load = Load::start(&mut site);
    for is_killed in [false, true] {
        let leader = site.leader();
        println!("== node {leader} leaves");
        // Under Apache Iggy, only a Biplane node that stops frees the partitions of its members.
        let strands_members = is_killed || servers[leader] == Iggy;
        if strands_members {
            load.end_members(&mut site);
        }
        if is_killed {
            site.kill(&[leader]);
        } else {
            site.stop(&[leader]);
        }
        load.workload.wait_served(&mut site);
        // A former primary of Apache Iggy can exit on its own uncommitted ops, also among its kind.
        if servers[leader] == Iggy {
            site.wipe(leader);
        }
        site.launch_each(&[leader]);
        load.wait_held_by(&mut site, leader);
        if strands_members {
            load.start_members(&site);
        }
        load.go_on(&mut site);
    }
    load.finish(&mut site);
}

macro_rules! layouts {
    ($($name:ident: $servers:expr, $sections:expr;)*) => {$(
        #[test]
        #[ignore = "needs Apache Iggy: scripts/test-long iggy"]
        fn $name() {
            survives_its_leaders($servers, $sections);
        }
    )*};
}

layouts! {
    iggy_biplane_biplane: [Iggy, Biplane, Biplane], "";
    biplane_iggy_biplane: [Biplane, Iggy, Biplane], "";
    biplane_biplane_iggy: [Biplane, Biplane, Iggy], "";
    biplane_iggy_iggy: [Biplane, Iggy, Iggy], "";
    iggy_biplane_iggy: [Iggy, Biplane, Iggy], "";
    iggy_iggy_biplane: [Iggy, Iggy, Biplane], "";
    with_several_shards: [Iggy, Biplane, Iggy], SHARDS;
    with_encryption: [Biplane, Iggy, Biplane], ENCRYPTION;
}

/// The last node misses more ops of both planes than its peers retain.
fn catches_up_by_transfers(servers: [Server; 3]) {
    let small_logs = "[metadata]\njournal_slots = 256\n[partition]\nevicted_ring_capacity = 4\n";
    let mut site = Site::start(&servers, small_logs);
    let content = Content::usual(&mut site);
    site.stop(&[2]);
    site.leader();
    for topic in ["replicated", "persisted"] {
        (0..40).for_each(|_| content::send(&mut site, (topic, 0), 60, 1_000));
        content::store(&mut site, (topic, 0), 500);
    }
    for number in 0..300 {
        site.call(async |client| client.create_stream(&format!("stream-{number}")).await);
    }
    let wanted = content.agreed(&mut site);
    site.launch_each(&[2]);
    content::compare(&wanted, &content.agreed(&mut site)).unwrap();
    assert_eq!(site.raw(2).streams().unwrap().len(), 301);
    // The quorum now needs that node.
    site.stop(&[0]);
    Load::start(&mut site);
    content::compare(&wanted, &content.agreed(&mut site)).unwrap();
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn biplane_gets_the_state_of_both_planes_from_iggy() {
    catches_up_by_transfers([Iggy, Iggy, Biplane]);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn iggy_gets_the_state_of_both_planes_from_biplane() {
    catches_up_by_transfers([Biplane, Biplane, Iggy]);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn iggy_joins_after_an_offset_jump_and_serves_the_messages_on_both_sides() {
    let mut site = Site::start(&[Biplane; 3], "");
    Content::new(&mut site).add_topic(&mut site, "t", Durability::Replicated, 1);
    content::send(&mut site, ("t", 0), 200, 20);
    // The stop writes the messages, and the kill causes the jump.
    site.stop_all();
    site.launch_each(&[0, 1, 2]);
    site.kill_all();
    site.launch_each(&[0, 1, 2]);
    let node = (site.leader() + 2) % 3;
    site.replace(node, Iggy);
    site.renew_admin();
    content::send(&mut site, ("t", 0), 1, 20);

    let leader = site.leader();
    let mut biplane = site.raw(leader);
    let before = biplane.poll(STREAM, "t", 0, 0, 200).unwrap().messages;
    let after = biplane.poll(STREAM, "t", 0, 200, 10).unwrap().messages;
    assert_eq!((before.len(), after.len()), (200, 1));
    assert!(after[0].offset >= JUMP, "no jump: {after:?}");
    let read = |site: &mut Site, offset, count, wanted: &dyn Fn(&[_]) -> bool| {
        site.wait(&format!("offset {offset} at Apache Iggy"), |nodes| {
            let raw = nodes.login(node);
            let polled = raw.and_then(|mut raw| raw.poll(STREAM, "t", 0, offset, count));
            let found = polled.map_err(|error| error.to_string())?.messages;
            let seen = format!("{} messages from {:?}", found.len(), found.first());
            ensure(wanted(&found), seen)
        });
    };
    read(&mut site, 0, 200, &|found| found == before);
    read(&mut site, after[0].offset, 10, &|found| found == after);
    // A consumer gets through the gap, in which it reads empty messages with the id 0.
    for offset in [200, JUMP / 2, after[0].offset - 100] {
        read(&mut site, offset, 100, &|found| {
            let fillers = found
                .iter()
                .filter(|it| it.id == 0 && it.payload.is_empty());
            fillers.map(|it| it.offset).eq(offset..offset + 100)
        });
    }
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_sole_iggy_primary_may_purge_and_no_deleted_topic_is_created_again_under_it() {
    let mut site = Site::start(&[Iggy, Biplane, Biplane], "");
    Content::new(&mut site).add_topic(&mut site, "t", Durability::Persisted, 1);
    content::send(&mut site, ("t", 0), 3, 20);
    assert_eq!(site.leader(), 0);
    for verb in ["purge", "delete"] {
        succeeds(&mut site.command(1, &format!("topic {verb} {STREAM} t --yes")));
    }
    let create = format!("topic create {STREAM} t");
    let told = ends_with(1, &mut site.command(1, &create));
    assert_says(&told, "stop that node until a Biplane node leads");
    site.stop(&[0]);
    site.leader();
    succeeds(&mut site.command(1, &create));
}
