//! No node deletes or gives up messages because of what it alone sees. With real processes.

mod absences;
mod deletions;
mod folders;
mod foreign_files;
mod foreign_logs;
mod healed;
mod interface;
mod mounts;
mod removals;
mod retention;

use serde_json::json;

use biplane_partition_plane::restore_jump::UNIT as RESTORE_UNIT;

use crate::agreement::{command, one_leader_among};
use crate::backup::site::{STREAM, Site};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::shim::Shim;
use crate::support::{ensure, wait_until};

/// Three nodes whose links can be cut, with the stream and no topic. Node 0 leads.
fn with_links(variables: &[(&str, &str)]) -> Site {
    let mut site = Site::new(3);
    site.cluster = Deployment::new(Setup {
        proxies: true,
        ..Setup::new(3)
    });
    for (name, value) in variables {
        site.cluster.set_all(name, value);
    }
    site.start();
    site.cluster.issue_access_token(0);
    site.call("POST", "/streams", json!({ "name": STREAM }));
    lead(&mut site, 0);
    site
}

fn lead(site: &mut Site, node: usize) {
    wait_until("the lead to move", LIMIT, || {
        let (has_moved, told) = command(site, 0, &["lead", &node.to_string()]);
        ensure(has_moved, told)
    });
    one_leader_among(site, &[node]);
}

fn restart_with_shim(site: &mut Site, node: usize) -> Shim {
    let shim = Shim::new();
    site.cluster.stop(&[node]);
    site.cluster.preload(node, &shim.variables());
    site.cluster.start(node);
    site.cluster.wait_ready(node);
    shim
}

fn topic_path(topic: &str) -> String {
    format!("/streams/{STREAM}/topics/{topic}")
}

/// The offset and the size of each message that `node` serves of a partition.
fn served(site: &mut Site, node: usize, (topic, partition): (&str, u32)) -> Vec<(u64, usize)> {
    site.cluster.wait("a poll", |cluster| {
        let polled = cluster
            .login(node)
            .and_then(|mut raw| raw.poll(STREAM, topic, partition, 0, 1_000));
        let messages = polled.map_err(|error| error.to_string())?.messages;
        Ok(messages
            .iter()
            .map(|message| (message.offset, message.payload.len()))
            .collect())
    })
}

/// Waits until every running node serves exactly `count` messages of `size` bytes, from offset 0
/// and with no gap but jumps.
#[track_caller]
fn assert_all_serve(site: &mut Site, partition: (&str, u32), count: u64, size: usize) {
    let expected: Vec<_> = (0..count).map(|offset| (offset, size)).collect();
    for node in site.cluster.running() {
        let what = format!("{count} messages of {partition:?} at node {node}");
        wait_until(&what, LIMIT / 4, || {
            let mut found = served(site, node, partition);
            for (offset, _) in &mut found {
                // A restore continues at a multiple of the unit, behind the one message it has.
                let since_restore = offset.checked_sub(RESTORE_UNIT).map(|it| it + 1);
                *offset = site
                    .cluster
                    .outages
                    .position(since_restore.unwrap_or(*offset))?;
            }
            ensure(found == expected, format!("{found:?}"))
        });
    }
}
