//! `biplane refill`: lets a new node refill the idle partitions that Apache Iggy leads.
//!
//! Such a primary serves its state only once it has committed an op since its start, and answers
//! the node alike for an empty partition. It tells a client more: it refuses to store an offset in
//! an empty partition, and otherwise commits that as an op.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use biplane_partition_plane::REFILL_CONSUMER;
use biplane_wire::ErrorCode;
use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::connect::{self, Access, Cluster, Outcome, Request};
use super::terminal::Format;
use crate::driver::os::runtime::block_on;

/// How long the command waits while the node's reasons for not being ready stay the same.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it waits for a node that does not answer or takes no login yet.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);
const WITHHELD: &str = "/status/groups?state_withheld=true&count=200";

#[derive(Args)]
#[command(mut_arg("address", |it| it.help("HTTP address of the new node")))]
pub(super) struct RefillArgs {
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RefillError {
    #[error(transparent)]
    Ask(#[from] connect::Error),
    #[error(
        "the node has come no further for {PROGRESS_TIMEOUT:?}: {0}. Run the command again when \
         `biplane status` names `state_withheld`"
    )]
    Stuck(String),
    #[error("{0} is no node of Biplane; give --address the node that has replaced Apache Iggy")]
    OtherServer(SocketAddr),
    #[error(
        "{0}. The command needs the rights to manage servers and to poll all topics, as root has"
    )]
    Rights(connect::Error),
}

/// A partition that waits for this command.
#[derive(Deserialize)]
struct Partition {
    /// `stream/topic/partition` by number.
    group: String,
    partition: u32,
    primary: u8,
}

pub(super) fn run(args: &RefillArgs) -> Result<(), RefillError> {
    let address = wait_for_node(&Cluster::open(args.access.settings()?)?)?;
    let cluster = Cluster::connect(&args.access)?;
    let mut handled = Vec::new();
    let (mut last, mut since) = (Vec::new(), Instant::now());
    loop {
        let reasons = block_on(cluster.reasons(address))?;
        let Some(reason) = reasons.first() else {
            break;
        };
        let mut trouble = reason["message"].as_str().unwrap_or_default().to_owned();
        match handle_page(&cluster, address, &mut handled) {
            Err(error) if error.is_transient() => trouble = error.to_string(),
            Err(error) if error.has_status(403) => return Err(RefillError::Rights(error)),
            outcome => outcome?,
        }
        if reasons != last {
            (last, since) = (reasons, Instant::now());
        } else if since.elapsed() >= PROGRESS_TIMEOUT {
            return Err(RefillError::Stuck(trouble));
        }
        std::thread::sleep(PAUSE);
    }
    handled.sort_unstable();
    handled.dedup();
    let count = handled.len();
    args.format.show(
        &json!({ "address": address, "partitions": count }),
        [format!(
            "The node is ready. Partitions that waited for this command: {count}."
        )],
    );
    Ok(())
}

/// Returns the address of the node once it listens, since it may have started a moment ago.
fn wait_for_node(cluster: &Cluster) -> Result<SocketAddr, RefillError> {
    let (address, began) = (cluster.entry(), Instant::now());
    loop {
        match block_on(cluster.at(address, Request::get("/health/live"))) {
            Err(error) if error.is_transient() && began.elapsed() < START_TIMEOUT => {}
            Err(error) if error.is_unknown_route() => {
                return Err(RefillError::OtherServer(address));
            }
            answer => return Ok(answer.and_then(|_| cluster.only_address())?),
        }
        std::thread::sleep(PAUSE);
    }
}

/// Handles the first of the partitions that wait at the node, and adds their numbers to `handled`.
fn handle_page(cluster: &Cluster, node: SocketAddr, handled: &mut Vec<String>) -> Outcome<()> {
    let page = block_on(cluster.at(node, Request::get(WITHHELD)))?;
    let waiting = Vec::<Partition>::deserialize(&page["groups"])
        .map_err(|error| connect::Error::Protocol(error.to_string()))?;
    for partition in waiting {
        if !commit_offset(cluster, &partition)? {
            let target = format!("/refill/{}/empty", partition.group);
            block_on(cluster.at(node, Request::change("PUT", &target, &[])))?;
        }
        handled.push(partition.group);
    }
    Ok(())
}

/// Stores an offset at the partition's primary, and deletes it. Returns `false` if the partition is
/// empty.
fn commit_offset(cluster: &Cluster, it: &Partition) -> Outcome<bool> {
    let list = cluster.list();
    let primary = list.nodes.iter().find(|node| node.replica_id == it.primary);
    let address = primary.and_then(|node| block_on(cluster.address_of(node)));
    let address = address.ok_or("the roster has no HTTP address for a partition's primary")?;
    let change = |method, target: &str, body: &str| {
        block_on(cluster.at(address, Request::change(method, target, body.as_bytes())))
    };
    let mut ids = it.group.split('/');
    let [stream, topic] = [(); 2].map(|()| ids.next().unwrap_or_default());
    let offsets = format!("/streams/{stream}/topics/{topic}/consumer-offsets");
    let id = it.partition;
    let store = json!({ "consumer_id": REFILL_CONSUMER, "partition_id": id, "offset": 0 });
    match change("PUT", &offsets, &store.to_string()) {
        Err(error) if error.code() == Some(ErrorCode::InvalidOffset) => return Ok(false),
        stored => stored?,
    };
    let stored = format!("{offsets}/{REFILL_CONSUMER}?partition_id={id}");
    change("DELETE", &stored, "").map(|_| true)
}
