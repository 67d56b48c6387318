//! The manual's three ways to move in from Apache Iggy, and the way back.

use std::time::{Duration, Instant};

use iggy::prelude::{Durability, IggyExpiry, TopicClient as _, TopicUpdateOptions};

use super::content::{self, Content, STREAM, Served, USER};
use super::load::Load;
use super::mixed::{ENCRYPTION, SHARDS};
use super::site::Server::{Biplane, Iggy};
use super::site::Site;
use crate::backup::site::{ends_with, succeeds};
use crate::operations::workload;
use crate::support::background::Background;
use crate::support::deployment::Setup;
use crate::support::raw_client::RawClient;
use crate::support::sdk::named;
use crate::support::{self, ensure};

const ALL: [usize; 3] = [0, 1, 2];

/// The manual's steps to replace the nodes one at a time. `on_ready` runs after each node.
fn move_node_by_node(site: &mut Site, mut on_ready: impl FnMut(&mut Site, usize)) {
    for node in site.all() {
        site.replace_with(node, Biplane, |site| {
            if node == 0 {
                println!("{}", succeeds(&mut site.command(node, "refill")));
            }
        });
        on_ready(site, node);
    }
}

/// Checks the end of a move, which a restart of all nodes must not change.
fn assert_moved(site: &mut Site, content: &Content, wanted: &Served) {
    site.wait_status(0);
    site.stop_all();
    site.launch_each(&Vec::from_iter(site.all()));
    for node in site.all() {
        content.assert_at(site, node, wanted);
    }
    RawClient::login_as(site.address(0), USER.0, USER.1).expect("the user's password");
}

/// Moves a cluster to which `history` has happened. Each topic is named after what followed that.
fn moves_after(history: fn(&mut Site), sections: &str) {
    let mut site = Site::start(&[Iggy; 3], sections);
    let mut content = Content::new(&mut site);
    let kinds = [Durability::Replicated, Durability::Persisted];
    for kind in kinds {
        for sequel in ["nothing", "offset", "message", "purge"] {
            let topic = format!("{kind}-{sequel}");
            content.add_topic(&mut site, &topic, kind, 2);
            content::fill(&mut site, &topic, 0..1);
        }
        // A stored offset would hold retention.
        let topic = format!("{kind}-retention");
        content.add_topic(&mut site, &topic, kind, 1);
        (0..7).for_each(|_| content::send(&mut site, (&topic, 0), 60, 10_000));
    }
    content.agreed(&mut site);

    history(&mut site);
    site.renew_admin();
    for kind in kinds {
        content::store(&mut site, (&format!("{kind}-offset"), 0), 11);
        content::send(&mut site, (&format!("{kind}-message"), 0), 1, 20);
        let (stream, purged) = (named(STREAM), named(&format!("{kind}-purge")));
        site.call(async |client| client.purge_topic(&stream, &purged).await);
        let name = format!("{kind}-retention");
        let limit = TopicUpdateOptions {
            message_expiry: Some(IggyExpiry::ExpireDuration(Duration::from_secs(1).into())),
            ..TopicUpdateOptions::default()
        };
        let topic = named(&name);
        site.call(async |client| client.update_topic(&stream, &topic, &name, &limit).await);
    }
    for (node, kind) in ALL.into_iter().flat_map(|it| kinds.map(|kind| (it, kind))) {
        site.wait("the purge and retention", |nodes| {
            let first = |sequel| {
                let (raw, topic) = (nodes.login(node), format!("{kind}-{sequel}"));
                let polled = raw.and_then(|mut raw| raw.poll(STREAM, &topic, 0, 0, 1));
                let messages = polled.map_err(|error| error.to_string())?.messages;
                Ok::<_, String>(messages.first().map(|message| message.offset))
            };
            let (purged, trimmed) = (first("purge")?, first("retention")?);
            let seen = format!("node {node}, {kind}: {purged:?}, {trimmed:?}");
            ensure(purged.is_none() && trimmed == Some(6 * 60), seen)
        });
    }
    let wanted = content.agreed(&mut site);
    for kind in kinds {
        assert!(!wanted[&format!("{kind}-nothing/0")].starts_with("0 "));
    }

    let mut load = Load::start(&mut site);
    move_node_by_node(&mut site, |site, node| {
        content.assert_at(site, node, &wanted);
        load.go_on(site);
    });
    load.finish(&mut site);
    assert_moved(&mut site, &content, &wanted);
}

fn stop_and_start(site: &mut Site) {
    site.stop_all();
    site.launch_each(&ALL);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_cluster_that_was_never_restarted_moves_node_by_node() {
    moves_after(|_| (), "");
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_cluster_that_was_restarted_in_turn_moves_node_by_node() {
    let restart_in_turn = |site: &mut Site| {
        for node in ALL {
            site.stop(&[node]);
            site.leader();
            site.launch_each(&[node]);
        }
    };
    moves_after(restart_in_turn, "");
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_cluster_that_was_stopped_moves_node_by_node() {
    moves_after(stop_and_start, "");
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_cluster_that_was_killed_moves_node_by_node() {
    let kill_and_start = |site: &mut Site| {
        site.kill_all();
        site.launch_each(&ALL);
    };
    moves_after(kill_and_start, "");
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn an_encrypted_cluster_with_several_shards_moves_node_by_node() {
    moves_after(stop_and_start, &format!("{SHARDS}{ENCRYPTION}"));
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_node_that_restarts_with_only_the_ops_of_refill_still_gets_the_messages() {
    let mut site = Site::start(&[Iggy; 3], "");
    let mut content = Content::new(&mut site);
    content.add_topic(&mut site, "t", Durability::Replicated, 1);
    content::send(&mut site, ("t", 0), 60, 10_000);
    let wanted = content.agreed(&mut site);
    stop_and_start(&mut site);
    site.replace_with(0, Biplane, |site| {
        site.wait("the reason", |nodes| {
            let reasons = nodes.get(0, "/health/ready", None)?.text();
            ensure(reasons.contains("state_withheld"), reasons)
        });
        // The ops fit, and the segment does not.
        site.limit_file_size(0, Some(300_000));
        ends_with(1, &mut site.command(0, "refill --timeout 4s"));
        site.kill(&[0]);
        site.start(0);
    });
    content.assert_at(&mut site, 0, &wanted);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_thousand_idle_partitions_move_node_by_node() {
    // With short timers, the heartbeats of so many groups would take the machine.
    let setup = Setup {
        timers: "",
        patience: 5 * support::deployment::LIMIT,
        ..Setup::new(3)
    };
    // The manual's setting, without which Apache Iggy serves one partition a second.
    let faster = "[partition]\ntransfer_served_cache_bytes_max = \"64 GiB\"\n";
    let mut site = Site::start_with(&[Iggy; 3], faster, setup);
    let mut content = Content::new(&mut site);
    for (kind, count) in [(Durability::Replicated, 900), (Durability::Persisted, 100)] {
        let topic = kind.to_string();
        content.add_topic(&mut site, &topic, kind, count);
        content::fill(&mut site, &topic, 0..1);
        for partition in (1..count).filter(|id| id % 5 != 4) {
            content::send(&mut site, (&topic, partition), 10, 20);
        }
    }
    let mut sent = content.agreed(&mut site);
    stop_and_start(&mut site);
    let wanted = content.agreed(&mut site);
    // The restart of Apache Iggy lowers the offsets of a `persisted` partition to 0.
    let offsets = "persisted/0, offsets";
    sent.insert(offsets.to_owned(), wanted[offsets].clone());
    content::compare(&sent, &wanted).unwrap();

    let mut since = Instant::now();
    let mut steps = Vec::new();
    move_node_by_node(&mut site, |site, node| {
        steps.push(since.elapsed().as_secs_f64());
        content.assert_at(site, node, &wanted);
        since = Instant::now();
    });
    let total: f64 = steps.iter().sum();
    println!("1,000 partitions have moved in {total:.1} s; by node: {steps:.1?}");
    assert_moved(&mut site, &content, &wanted);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn the_folder_of_a_single_node_opens() {
    let mut site = Site::start(&[Iggy], "[metadata]\njournal_slots = 256\n");
    let content = Content::usual(&mut site);
    // Each login is an op, so these cause a checkpoint of the metadata.
    (0..300).for_each(|_| drop(site.raw(0)));
    let wanted = content.agreed(&mut site);
    let load = Load::start(&mut site);
    site.stop_all();
    site.servers[0] = Biplane;
    site.launch_each(&[0]);
    content.assert_at(&mut site, 0, &wanted);
    load.finish(&mut site);
    assert_moved(&mut site, &content, &wanted);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn topics_are_copied_with_the_positions_of_their_groups() {
    let mut old = Site::start(&[Iggy; 3], "");
    let mut new = Site::start(&[Biplane; 3], "");
    let mut load = Load::start(&mut old);
    let source = old.leader();
    let source = old.address(source);
    let copy = |topic: &str, flags: &str| {
        let stream = workload::STREAM;
        let words = format!("topic copy {stream} {topic} --from-iggy {source}{flags}");
        let mut command = new.command(0, &words);
        command.env("BIPLANE_FROM_TOKEN", old.access_token());
        Background::start(&mut command)
    };
    let topics = Vec::from_iter(load.topics().map(|it| it.topic));
    let mirrors = Vec::from_iter(topics.iter().map(|topic| copy(topic, " --follow")));
    for partition in load.workload.partitions.iter() {
        let end = partition.end();
        support::wait_until("a later message", support::deployment::LIMIT, || {
            let held = new
                .login(0)
                .and_then(|mut raw| partition.read(&mut raw, end));
            ensure(
                held.as_ref().is_ok_and(|it| !it.is_empty()),
                format!("{held:?}"),
            )
        });
    }
    load.pause();
    mirrors.into_iter().for_each(|mut it| _ = it.terminate());
    for topic in topics {
        let told = copy(topic, "").ends_with(0);
        assert!(!told.contains("arning"), "{told}");
    }
    let positions = load.positions(&mut old);
    assert!(positions.iter().all(Option::is_some), "{positions:?}");
    assert_eq!(load.positions(&mut new), positions);
    load.workload.keep_only_streams([].into());
    load.resume(&mut new);
    load.finish(&mut new);
}

#[test]
#[ignore = "needs Apache Iggy: scripts/test-long iggy"]
fn a_cluster_moves_back_node_by_node() {
    let mut site = Site::start(&[Biplane; 3], "");
    let content = Content::usual(&mut site);
    let wanted = content.agreed(&mut site);
    let mut load = Load::start(&mut site);
    for node in ALL {
        site.replace(node, Iggy);
        content::compare(&wanted, &content.agreed(&mut site)).unwrap();
        load.go_on(&mut site);
        load.wait_held_by(&mut site, node);
    }
    load.finish(&mut site);
}
