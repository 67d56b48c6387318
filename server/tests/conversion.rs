//! The conversion of `replicated` topics to `persisted`, on real processes.

mod automatic;
mod backups;
mod load;
mod old_folder;

use std::process::Command;

use serde_json::{Value, json};

use self::load::Load;
use crate::backup::power::Power;
use crate::backup::site::{STREAM, Site, assert_says, succeeds};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::{PASSWORD, USER, server, wait_until};

/// The `replicated` topic of [`Site::create_topics`].
const TOPIC: &str = "replicated";

impl Site {
    /// Gives the stream of the archives of earlier releases the name that these helpers use.
    fn rename_old_stream(&mut self) {
        self.call("PUT", "/streams/old", json!({ "name": STREAM }));
    }

    /// A command of the root user, at the first node that runs.
    fn command(&self, words: &str) -> Command {
        let address = self.cluster.ports(self.cluster.running()[0]).http.address;
        let mut command = Command::new(server::program_under_test());
        command.args(words.split(' ')).env_remove("BIPLANE_TOKEN");
        command.env("BIPLANE_HOME", self.path("home"));
        command.env("BIPLANE_ADDRESS", address.to_string());
        command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        command
    }

    pub(crate) fn conversion_command(&self, topic: &str) -> Command {
        self.command(&format!(
            "topic alter {STREAM} {topic} --durability persisted --yes"
        ))
    }

    /// `replicated`, `converting` or `persisted`, as the first node that runs has it.
    fn durability(&mut self, topic: &str) -> String {
        let target = format!("/streams/{STREAM}/topics/{topic}");
        let options = self.get(self.cluster.running()[0], &target)["options"].take();
        match options["conversion"]["value"].as_str() {
            Some("running") => "converting".to_owned(),
            _ => options["durability"]["value"].as_str().unwrap().to_owned(),
        }
    }

    fn wait_persisted(&mut self, topic: &str) {
        wait_until("the end of the conversion", LIMIT, || {
            let now = self.durability(topic);
            let report = || self.cluster.report(self.cluster.running()[0]);
            let progress = || report().map(|it| it["conversion"].to_string());
            (now == "persisted")
                .then_some(())
                .ok_or_else(|| format!("{now}: {:?}", progress()))
        });
    }

    /// Asks for a conversion, and does not wait for it.
    fn begin_conversion(&mut self, topic: &str) {
        let target = format!("/streams/{STREAM}/topics/{topic}");
        self.call("PUT", &target, json!({ "durability": "persisted" }));
    }

    /// The messages and stored offsets at a node, without the records that a conversion changes.
    fn data(&mut self, node: usize) -> Vec<(String, Value)> {
        let content = self.content(node).into_iter();
        Vec::from_iter(content.filter(|(path, _)| path.contains("partition_id=")))
    }

    fn assert_data(&mut self, expected: &[(String, Value)]) {
        for node in self.cluster.running() {
            wait_until(&format!("the data at node {node}"), LIMIT / 4, || {
                let found = self.data(node);
                assert_eq!(found.len(), expected.len());
                let other = found.iter().zip(expected).find(|(a, b)| a != b);
                other.map_or(Ok(()), |it| Err(format!("{:.2000}", format!("{it:?}"))))
            });
        }
    }

    /// No node runs yet. The nodes sync a `replicated` partition so late that a cut would show it.
    fn with_power(setup: Setup) -> (Self, Power) {
        let (mut site, power) = (Self::new(setup.nodes), Power::new());
        site.cluster = Deployment::new(setup);
        site.cluster.set_all("IGGY_PARTITION_SYNC_DELAY", "1h");
        for node in site.cluster.all() {
            site.cluster
                .preload(node, &power.variables(&site.cluster.data(node)));
        }
        (site, power)
    }

    fn cut_power(&mut self, power: &Power) {
        self.cluster.kill_all();
        for node in self.cluster.all() {
            power.cut(&self.cluster.data(node));
        }
    }
}

async fn converts_under_applications(nodes: usize) {
    let (mut site, power) = Site::with_power(Setup::new(nodes));
    site.start();
    site.create_topics();
    site.send_to_all(5, 100);
    site.store_offset(TOPIC, 3);
    let primary = site.cluster.primary();
    let before = site.data(primary);
    let load = Load::start(&mut site, TOPIC, 2).await;
    assert_says(
        &succeeds(&mut site.conversion_command(TOPIC)),
        "It is persisted",
    );
    assert_eq!(site.durability(TOPIC), "persisted");
    let sent = load.finish().await;

    // The last partition gets its first message after the conversion.
    site.send((TOPIC, 2), 1, 100);
    let primary = site.cluster.primary();
    let after = site.data(primary);
    for ((path, old), (_, new)) in before.iter().zip(&after) {
        match (old["messages"].as_array(), new["messages"].as_array()) {
            (Some(old), Some(new)) => assert!(new.starts_with(old), "{path}"),
            _ => assert_eq!(old.get("stored_offset"), new.get("stored_offset"), "{path}"),
        }
    }
    for is_power_cut in [false, true] {
        site.send((TOPIC, 2), 1, 100);
        if is_power_cut {
            site.cut_power(&power);
        } else {
            site.cluster.kill_all();
        }
        site.start();
        sent.assert_stored(&mut site, 5);
    }
    site.send((TOPIC, 2), 1, 100);
    let primary = site.cluster.primary();
    let polled = site
        .cluster
        .raw(primary)
        .poll(STREAM, TOPIC, 2, 0, 9)
        .unwrap();
    let offsets = Vec::from_iter(polled.messages.iter().map(|it| it.offset));
    assert_eq!(offsets, [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn one_node_converts_under_applications_and_then_loses_nothing() {
    converts_under_applications(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn three_nodes_convert_under_applications_and_then_lose_nothing() {
    converts_under_applications(3).await;
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_are_wiped_after_a_conversion_refill() {
    let mut site = Site::with_topics(3);
    site.send_to_all(5, 100);
    site.store_offset(TOPIC, 3);
    succeeds(&mut site.conversion_command(TOPIC));
    for node in [2, 1] {
        site.cluster.kill(&[node]);
        site.cluster.wipe(node);
        site.send_to_all(2, 100);
        site.cluster.start(node);
        site.cluster.wait_all_ready();
        site.cluster.wait_status(0);
    }
    let primary = site.cluster.primary();
    let expected = site.data(primary);
    site.assert_data(&expected);
    // The refilled nodes alone have everything, and form a quorum.
    site.cluster.kill_all();
    site.cluster.start_each(&[1, 2]);
    site.cluster.primary_among(&[1, 2]);
    site.assert_data(&expected);
    site.send_to_all(1, 100);
}
