//! What a `replicated` topic keeps when many nodes end together, and that it resumes by itself.

use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::Operation;
use iggy::prelude::Durability;
use serde_json::Value;

use super::scenario::Scenario;
use super::variation::Variation;
use super::workload::{RUNTIME, STREAM, create_topic};
use crate::support::deployment::{Deployment, Setup};
use crate::support::messages::Plan;
use crate::support::raw_client::send_body;
use crate::support::sdk::Application;
use crate::support::{Random, ensure};

/// Kills `dead` together, while they hold acknowledged messages in memory if there is load.
pub(super) fn kill_together(it: &mut Scenario, dead: &[usize]) {
    let mark = it.mark_flushed(&it.cluster.running());
    if it.variation.loaded {
        it.wait_served();
    }
    it.cluster.kill(dead);
    it.permit_replicated_loss(&mark);
}

/// Starts `nodes` at once under a supervisor, else one after the other.
fn start_again(it: &mut Scenario, nodes: &[usize]) {
    let mut random = Random::new(it.variation.seed);
    for node in nodes {
        if !it.variation.supervised {
            thread::sleep(Duration::from_millis(random.between(0, 2_500)));
        }
        it.cluster.start(*node);
    }
}

pub(crate) fn topics_resume_after_all_are_killed(variation: Variation) {
    let mut it = Scenario::start(variation);
    let nodes = it
        .cluster
        .all_from(variation.seed as usize % variation.nodes);
    kill_together(&mut it, &nodes);
    start_again(&mut it, &nodes);
    it.finish();
}

/// Under load the survivors have just been restarted, and may still be catching up.
pub(crate) fn topics_resume_after_a_majority_is_killed(variation: Variation) {
    let mut it = Scenario::start(variation);
    let first = it.target();
    let nodes = it.cluster.all_from(first);
    let (dead, survivors) = nodes.split_at(variation.majority());
    let mark = it.mark_flushed(&nodes);
    if variation.loaded {
        it.cluster.stop(survivors);
        it.wait_served();
        it.cluster.start_each(survivors);
        let millis = Random::new(variation.seed).between(0, 1_000);
        thread::sleep(Duration::from_millis(millis));
    }
    it.cluster.kill(dead);
    it.permit_replicated_loss(&mark);
    start_again(&mut it, dead);
    it.finish();
}

/// The survivors know of commits whose messages died with the majority. No election can satisfy
/// them, so the group stands still unless they give up that commit point.
pub(crate) fn topics_resume_when_known_commits_are_lost(variation: Variation) {
    const NEVER: &str = "10m";
    // With these, a survivor neither repairs a gap nor starts an election.
    const PASSIVE: [&str; 2] = [
        "IGGY_CLUSTER_REPAIR_GAP_DEBOUNCE_INTERVAL",
        "IGGY_CLUSTER_HEARTBEAT_TIMEOUT",
    ];
    let mut cluster = Deployment::new(Setup {
        proxies: true,
        ..variation.setup()
    });
    cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", NEVER);
    let mut it = Scenario::start_on(cluster, variation);
    it.load.stop();
    let first = it.target();
    let nodes = it.cluster.all_from(first);
    let (dead, survivors) = nodes.split_at(variation.majority());
    let restart_survivors = |it: &mut Scenario, value| {
        it.cluster.stop(survivors);
        it.write(0);
        for node in survivors {
            PASSIVE
                .iter()
                .for_each(|key| it.cluster.set(*node, key, value));
        }
        it.cluster.start_each(survivors);
        // Also waits for all links, so that no prepare is dropped by accident.
        it.cluster.wait_status(dead[0]);
    };
    restart_survivors(&mut it, NEVER);
    let mark = it.mark_applied(survivors);

    // The official client would look for a partition's primary at the blocked nodes too.
    let mut writers: Vec<_> = dead.iter().map(|node| it.cluster.raw(*node)).collect();
    it.cluster.block_inbound(survivors);
    for partition in it
        .load
        .partitions
        .iter()
        .filter(|it| it.topic == "replicated")
    {
        let ledger = &partition.ledger;
        let message = ledger.plan.message(ledger.begin(partition.id, 1));
        let (topic, id) = (partition.topic, partition.id);
        let body = send_body(STREAM, topic, id, message.id, &message.payload);
        it.cluster.wait(&format!("a write to {partition}"), |_| {
            writers.rotate_left(1);
            writers[0].next_request();
            let written = writers[0].write(Operation::SendMessages, &body);
            written.map_err(|error| error.to_string())
        });
    }
    it.cluster.reset_links(survivors);
    it.cluster.block_inbound(&[]);
    for node in survivors {
        it.cluster
            .wait("a survivor to learn of the commits", |cluster| {
                let groups = &cluster.report(*node)?["groups"];
                let lags = |group: &&Value| {
                    let name = group["name"].as_str().unwrap_or_default();
                    name.contains("replicated") && group["lag"].as_u64() > Some(0)
                };
                let lagging = groups.as_array().into_iter().flatten().filter(lags);
                ensure(lagging.count() > 0, groups.to_string())
            });
    }
    it.cluster.kill(dead);
    it.permit_replicated_loss(&mark);
    start_again(&mut it, dead);
    if variation.loaded {
        it.load.start();
    } else {
        dead.iter().for_each(|node| it.cluster.wait_ready(*node));
    }
    it.wait_served();
    it.load.stop();
    it.assert_loss_reported();
    restart_survivors(&mut it, "");
    it.finish();
}

pub(crate) fn topics_resume_while_a_node_stays_down(variation: Variation) {
    let mut it = Scenario::start(variation);
    let absent = it.target();
    let nodes = it.cluster.all_from(absent);
    kill_together(&mut it, &nodes);
    start_again(&mut it, &nodes[1..]);
    it.wait_served();
    // It may hold messages that the others have lost.
    it.cluster.start(absent);
    it.finish();
}

/// No timer writes during this case, so the stop itself must.
pub(crate) fn a_clean_stop_of_all_loses_nothing(variation: Variation) {
    let mut cluster = Deployment::new(variation.setup());
    cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "10m");
    let mut it = Scenario::start_on(cluster, variation);
    if !variation.loaded {
        it.write(0);
    }
    it.cluster.stop_all();
    it.cluster.start_all();
    it.finish();
}

/// One small message neither creates nor seals a segment, so only the sync timer can sync it.
pub(crate) fn the_active_segment_is_synced(variation: Variation) {
    const SYNCS: &str = "biplane_disk_sync_seconds_count{of=\"partition\"}";
    let mut cluster = Deployment::new(variation.setup());
    cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "500ms");
    cluster.start_all();
    cluster.wait_all_ready();
    cluster.renew_token(0);
    let mut application = Application::new(cluster.addresses(), 0);
    let policy = Durability::Replicated;
    create_topic(&mut cluster, &mut application, "default", policy, 1);
    let plan = Plan {
        seed: variation.seed,
        payload_max: 100,
    };
    let syncs = |cluster: &Deployment| -> Result<Vec<f64>, String> {
        cluster.all().map(|it| cluster.metric(it, SYNCS)).collect()
    };
    for number in 1..=3 {
        let mut last = (Instant::now(), Vec::new());
        let before = cluster.wait("an idle cluster to stop syncing", |cluster| {
            let now = syncs(cluster)?;
            if now != last.1 {
                last = (Instant::now(), now.clone());
            }
            let is_quiet = last.0.elapsed() > Duration::from_millis(1_500);
            is_quiet.then_some(now).ok_or(format!("{last:?}"))
        });
        cluster.wait("a write", |_| {
            let mut message = plan.batch(number, 1);
            RUNTIME.block_on(application.send(STREAM, "default", 0, &mut message))
        });
        cluster.wait("every node to sync the message", |cluster| {
            let now = syncs(cluster)?;
            let synced = now.iter().zip(&before).all(|(now, before)| now > before);
            ensure(synced, format!("{before:?} to {now:?}"))
        });
    }
}
