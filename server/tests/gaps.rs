//! After a crash that may have lost messages no offset is given out again, and everything that
//! counts or copies messages knows the offsets that were skipped.

use std::sync::{Arc, Mutex};

use futures::StreamExt as _;
use iggy::prelude::{IggyClient, PollingStrategy};

use crate::backup::site::{Content, STREAM, Site, TOPICS, files, messages, program, succeeds};
use crate::operations::first_boot::WAITS_FOR_ALL;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;
use crate::support::ways::{self, Entry, Transport};

const PLACE: (&str, u32) = (TOPICS[1], 0);
const LAG: &str = "biplane_consumer_lag_max_messages";

/// No timer decides what a kill takes.
fn write_only_at_stops(site: &mut Site) {
    site.cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "1h");
    site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
}

/// Nodes that a kill makes lose their last messages, and that have heard each other.
fn forgetful(nodes: usize) -> Site {
    let mut site = Site::new(nodes);
    write_only_at_stops(&mut site);
    site.start();
    site.create_topics();
    site
}

fn kill_all_and_start(site: &mut Site) {
    let nodes = site.cluster.running();
    site.cluster.kill(&nodes);
    site.start();
}

fn offsets(content: &Content) -> Vec<u64> {
    let polled = messages(content, 1, 0).iter();
    Vec::from_iter(polled.filter_map(|message| message["header"]["offset"].as_u64()))
}

/// Ten messages, of which consumer 1 has read all, and one behind each of two gaps.
fn with_gaps() -> (Site, Content) {
    let mut site = forgetful(3);
    site.send(PLACE, 10, 10);
    site.store_offset(PLACE.0, 9);
    for _ in 0..2 {
        site.cluster.stop_all();
        site.start();
        site.send(PLACE, 5, 10);
        kill_all_and_start(&mut site);
        site.send(PLACE, 1, 10);
    }
    let primary = site.cluster.primary();
    let content = site.content(primary);
    let offsets = offsets(&content);
    let gaps = offsets.windows(2).filter(|pair| pair[1] > pair[0] + 5);
    assert_eq!(gaps.count(), 2, "{offsets:?}");
    (site, content)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn counts_transfers_and_backups_know_a_gap_and_it_takes_no_space() {
    let (mut site, content) = with_gaps();
    let count = offsets(&content).len();
    let assert_counts = |site: &mut Site| {
        site.assert_holds(&content);
        for node in site.cluster.all() {
            wait_until("the count and the lag", LIMIT / 4, || {
                let topic = site.get(node, "/streams/0/topics/1");
                let lag = site.cluster.metric(node, LAG);
                let is_right = topic["messages_count"] == count && lag == Ok(count as f64 - 10.0);
                is_right.then_some(()).ok_or(format!("{topic}, {lag:?}"))
            });
        }
    };
    assert_counts(&mut site);
    // After this no node has the ops in memory, so the wiped one needs a transfer.
    site.cluster.stop_all();
    site.cluster.wipe(2);
    site.start();
    assert_counts(&mut site);

    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::restored(3, &backup);
    assert_counts(&mut restored);
    for mut site in [site, restored] {
        site.cluster.stop_all();
        succeeds(&mut program("verify", &site.cluster.data(2)));
        let stored = files(&site.cluster.data(2).join("streams/0/topics/1"));
        assert!(stored.values().map(Vec::len).sum::<usize>() < 1 << 20);
    }
}

/// Loses ten messages in a kill of all running nodes, and sends one more after `restart`.
fn assert_no_reuse(mut site: Site, restart: impl FnOnce(&mut Site)) {
    site.send(PLACE, 10, 10);
    site.cluster.kill(&site.cluster.running());
    restart(&mut site);
    site.send(PLACE, 1, 1);
    let offset = site.cluster.wait("the new message", |cluster| {
        let login = cluster.login(0);
        let polled = login.and_then(|mut raw| raw.poll(STREAM, PLACE.0, PLACE.1, 0, 100));
        let last = polled.map_err(|error| error.to_string())?.messages.pop();
        let new = last.filter(|message| message.payload.len() == 1);
        Ok(new.ok_or("not served yet")?.offset)
    });
    assert!(offset >= 10, "offset {offset} is given out twice");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_order_to_lead_after_a_kill_of_all_nodes_reuses_no_offset() {
    assert_no_reuse(forgetful(3), |site| {
        // Whichever node wins has the order.
        for node in site.cluster.all() {
            site.cluster.recover(node, &["force-lead"]);
        }
        site.start();
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_whose_third_node_has_never_started_reuses_no_offset() {
    let mut site = Site::new(3);
    write_only_at_stops(&mut site);
    site.cluster.set_all(WAITS_FOR_ALL, "false");
    site.cluster.start_each(&[0, 1]);
    site.cluster.wait_all_ready();
    site.renew_token();
    site.create_topics();
    assert_no_reuse(site, |site| site.cluster.start_each(&[0, 1]));
}

/// Notes the length of every payload that it reads.
async fn consume(client: IggyClient, lengths: Arc<Mutex<Vec<usize>>>) {
    let builder = client.consumer("reader", STREAM, PLACE.0, PLACE.1).unwrap();
    let mut consumer = builder.polling_strategy(PollingStrategy::next()).build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        let length = received.map(|received| received.message.payload.len());
        lengths.lock().unwrap().extend(length);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_running_consumer_of_0_11_gets_what_is_sent_after_a_kill_or_a_restore_of_all_nodes() {
    ways::side_by_side(&[1, 3], async |nodes| {
        let mut site = forgetful(*nodes);
        let entry = Entry(Transport::Tcp, site.cluster.address(0));
        let client = entry.connect_with_defaults().await.unwrap();
        let lengths = Arc::<Mutex<Vec<usize>>>::default();
        tokio::spawn(consume(client, Arc::clone(&lengths)));
        let deliver = |site: &mut Site, length: usize| {
            site.send(PLACE, 10, length);
            wait_until("ten new messages", LIMIT / 2, || {
                let read = lengths.lock().unwrap();
                let count = read.iter().filter(|found| **found == length).count();
                (count >= 10).then_some(()).ok_or(format!("{read:?}"))
            });
        };
        deliver(&mut site, 1);
        for length in 2..4 {
            kill_all_and_start(&mut site);
            deliver(&mut site, length);
        }
        let backup = site.path("backup");
        succeeds(&mut site.backup(&backup));
        // The consumer reads beyond the backup.
        deliver(&mut site, 5);
        site.cluster.stop_all();
        for node in site.cluster.all() {
            site.cluster.wipe(node);
            succeeds(&mut site.restore(node, &backup));
        }
        site.start();
        deliver(&mut site, 4);
    });
}

#[test]
fn a_poll_beyond_the_end_is_counted_and_warned_of() {
    let mut site = Site::with_topics(1);
    site.send(PLACE, 3, 10);
    let mut client = site.cluster.raw(0);
    for (offset, count) in [(3, 0.0), (4, 1.0)] {
        client.poll(STREAM, PLACE.0, PLACE.1, offset, 1).unwrap();
        site.cluster.wait("the count", |cluster| {
            let found = cluster.metric(0, "biplane_polls_beyond_end_total")?;
            let is_warned = cluster.log(0).contains("polls beyond the end");
            let is_right = found == count && is_warned == (count > 0.0);
            is_right.then_some(()).ok_or(found.to_string())
        });
    }
}
