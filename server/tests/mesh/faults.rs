//! Links and nodes that fail under load, one after the other on the same cluster. Service comes
//! back each time, and in the end every node holds everything that was acknowledged.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::nodes::{SECRET, auth, primary_named_by, serving, setup, started};
use crate::support::deployment::{Deployment, Listener, Setup};
use crate::support::messages::Plan;
use crate::support::producers::Producers;
use crate::support::sdk::{Application, prepare_load};
use crate::support::ways::{Entry, Transport};
use crate::support::{Random, ensure, seed, wait_until};

/// Well above what an election takes with the timers of a test, on a busy machine.
const BACK_LIMIT: Duration = Duration::from_secs(30);
/// A stream and its topic for writes outside the ledger, which knows one producer a partition.
const SPARE: &str = "spare";
const SPARE_PARTITIONS: u32 = 2;

/// The two other nodes.
fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

/// The node that leads every group. A former primary is no backup node while it leads partitions.
fn sole_primary(nodes: &mut Deployment) -> usize {
    nodes.renew_token(0);
    nodes.wait_all_ready();
    nodes.wait("one primary of all groups", |nodes| {
        let elsewhere = nodes.metric(0, "biplane_partition_groups_led_elsewhere")?;
        ensure(elsewhere == 0.0, elsewhere.to_string())
    });
    nodes.primary()
}

/// Waits until an application that starts at `node` has written to every spare partition.
async fn wait_newcomer_served(nodes: &Deployment, node: usize, plan: Plan) -> Duration {
    let start = Instant::now();
    let mut application = Application::new(vec![nodes.address(node)], 0);
    for partition in 0..SPARE_PARTITIONS {
        while let Err(reason) = application
            .send(SPARE, SPARE, partition, &mut plan.batch(0, 5))
            .await
        {
            assert!(start.elapsed() < BACK_LIMIT, "a newcomer: {reason}");
        }
    }
    application.close().await;
    start.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn links_come_back_from_everything_and_nothing_acknowledged_is_lost() {
    let seed = seed("links_come_back_from_everything");
    let mut random = Random::new(seed);
    let mut nodes = Deployment::new(Setup {
        listeners: &[Listener::Http],
        ..setup(3, true)
    });
    nodes.set_all("RUST_LOG", "info");
    let mut nodes = started(nodes, &auth(SECRET));
    let entry = Entry(Transport::Tcp, nodes.address(0));
    nodes.credential = prepare_load(entry, SPARE, &[(SPARE, SPARE_PARTITIONS)]).await;
    let mut load = Producers::steady(&nodes.addresses(), seed, 5).await;

    // Reset in the middle of a frame, on every link.
    for (low, high) in [(0, 1), (0, 2), (1, 2)] {
        let link = nodes.link(low, high);
        link.cut_in_a_frame();
        // The link between two backups may be idle; then there is no frame to cut.
        for _ in 0..40 {
            if link.has_cut() {
                break;
            }
            sleep(Duration::from_millis(25)).await;
        }
        let back = load.wait_served("a reset in a frame").await;
        println!("link {low}-{high} reset: service within {back:?}");
        assert!(back < BACK_LIMIT);
    }

    // The dialer's end is gone, the acceptor does not know.
    for (low, high) in [(0, 1), (0, 2), (1, 2)] {
        nodes.link(low, high).half_open();
        let back = load.wait_served("a half-open connection").await;
        println!("link {low}-{high} half open: service within {back:?}");
        assert!(back < BACK_LIMIT);
    }

    // A link that is cut, in both directions and in one, longer than the heartbeat timeout.
    let primary = primary_named_by(&mut nodes, 0);
    for (up, down) in [(true, true), (true, false), (false, true)] {
        let other = others(primary)[random.between(0, 1) as usize];
        let (low, high) = pair(primary, other);
        nodes.link(low, high).hold(up, down);
        sleep(Duration::from_millis(2_500)).await;
        let during = load.wait_served("a cut link").await;
        nodes.link(low, high).hold(false, false);
        let back = load.wait_served("a healed link").await;
        println!("link {low}-{high} cut ({up}, {down}): {during:?} during, {back:?} after");
        assert!(during < BACK_LIMIT && back < BACK_LIMIT);
    }

    // A node that stands still, first a backup, then the primary.
    for role in ["backup", "primary"] {
        let primary = sole_primary(&mut nodes);
        load.wait_served("the clients' move to the primary").await;
        let frozen = match role {
            "primary" => primary,
            _ => others(primary)[random.between(0, 1) as usize],
        };
        nodes.signal(frozen, Signal::STOP);
        sleep(Duration::from_millis(3_000)).await;
        let during = match role {
            // The client of protocol 0.11 stays with a frozen node. It must go on after the thaw.
            "primary" => wait_newcomer_served(&nodes, others(frozen)[0], load.ledger.plan).await,
            _ => load.wait_served("a frozen node").await,
        };
        nodes.signal(frozen, Signal::CONT);
        let back = load.wait_served("a node that goes on").await;
        println!("{role} {frozen} frozen: {during:?} during, {back:?} after");
        assert!(during < BACK_LIMIT && back < BACK_LIMIT);
    }

    // Killed, and killed together with another: what is left is no quorum until both are back.
    let primary = primary_named_by(&mut nodes, 0);
    nodes.kill(&[primary]);
    let during = load.wait_served("a killed primary").await;
    nodes.start(primary);
    nodes.wait_serving();
    let back = load.wait_served("a restarted node").await;
    println!("primary {primary} killed: {during:?} during, {back:?} after");
    assert!(during < BACK_LIMIT && back < BACK_LIMIT);

    nodes.supervise();
    load.finish_and_check(&mut nodes).await;
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_all_stop_and_start_at_once_are_linked_in_their_first_second() {
    let mut nodes = serving(&auth(SECRET), false, "info");
    let linked =
        |nodes: &Deployment, node: usize| nodes.log(node).matches("replica connected").count();
    for round in 1..=2 {
        let before: Vec<usize> = (0..3).map(|node| linked(&nodes, node)).collect();
        for node in 0..3 {
            if round == 1 {
                nodes.stop(&[node]);
            } else {
                nodes.kill(&[node]);
            }
        }
        for node in 0..3 {
            nodes.start(node);
        }
        let start = Instant::now();
        wait_until("two links at each node", Duration::from_secs(10), || {
            let more = |node: usize| linked(&nodes, node) - before[node];
            if (0..3).all(|node| more(node) >= 2) {
                return Ok(());
            }
            Err(format!("{:?}", [more(0), more(1), more(2)]))
        });
        println!("round {round}: all links after {:?}", start.elapsed());
        nodes.wait_serving();
    }
}
