//! What the examples run against, and what is missing from it after each of them.

use std::collections::BTreeSet;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use super::examples::{Life, is_server};
use super::run::{Group, Run, Sink, nohup};
use crate::commands::apply::items;
use crate::commands::site::{Site, isolate, numbers, printed};
use crate::settings::file_modes::readable_by_others;
use crate::support::deployment::{Deployment, LIMIT, SECRET, SECRET_VARIABLE, Setup};
use crate::support::files::copy_directory;
use crate::support::ports::HeldPorts;
use crate::support::{TestFolder, wait_until};

/// The kinds of things in an inventory. Each comes before those that go with it.
pub(super) const KINDS: [&str; 8] = [
    "stream",
    "topic",
    "partition",
    "group",
    "message",
    "user",
    "profile",
    "token",
];
const ROOT: &str = "--username iggy --password iggy";

pub(super) struct Scene {
    /// A live member of a consumer group.
    _member: Group,
    /// The cluster of most examples. It is a single node, so no answer is behind another.
    single: Site,
    three: Site,
    /// A node that only an example starts.
    unstarted: Deployment,
    dev_ports: HeldPorts,
    /// [`Self::inventory`] before the next example.
    before: BTreeSet<String>,
}

impl Scene {
    pub(super) fn new() -> Self {
        let single = Site::start(1);
        single.produce("live events --create", "a\n");
        let mut member = single.command("consume live events --group workers --follow");
        let member = Group::spawn(member.stdout(Stdio::null()));

        let mut three = Site::start(3);
        three.produce("shop orders --create", numbers(0..10));
        let folder = three.cluster.folder().to_owned();
        three.run(&format!("backup {}", folder.join("backup").display()));
        three.cluster.stop(&[2]);
        copy_directory(&three.cluster.data(2), &folder.join("stopped"));
        three.cluster.start(2);
        three.cluster.wait_all_ready();

        let shape = [0, 100, 200, 300, 1000].map(|it| [it, it + 1, it + 2]);
        let mut scene = Self {
            _member: member,
            single,
            three,
            unstarted: Deployment::new(Setup::new(1)),
            dev_ports: HeldPorts::shaped(shape.as_flattened()),
            before: BTreeSet::new(),
        };
        scene.member();
        scene.furnish();
        scene
    }

    /// Creates anew what the examples work on.
    fn furnish(&mut self) {
        let site = &self.single;
        let deletions = [
            "/streams/shop",
            "/streams/old",
            "/users/ada",
            "/users/new",
            "/personal-access-tokens/spare",
            "/personal-access-tokens/new",
        ];
        for path in deletions {
            site.call(0, site.token(), &format!("DELETE {path}"), &Value::Null);
        }
        site.run("topic create shop orders --partitions 2");
        for partition in 0..2 {
            site.produce(
                &format!("shop orders --partition {partition}"),
                numbers(0..3),
            );
        }
        site.run("consume shop orders --group billing --count 1");
        site.run("user create ada --consume shop --with-token");
        site.run("token create spare");
        site.run(&format!("login --profile work {ROOT}"));
        self.before = self.inventory();
    }

    fn get(&self, path: &str) -> Value {
        let site = &self.single;
        site.call(0, site.token(), &format!("GET {path}"), &Value::Null)
            .json()
    }

    /// All that exists, each thing with one of [`KINDS`] as its first word.
    fn inventory(&self) -> BTreeSet<String> {
        let mut things = BTreeSet::new();
        for stream in items(&self.get("/streams")) {
            things.insert(format!("stream {}", stream["name"]));
            let topics = format!("/streams/{}/topics", stream["id"]);
            for topic in items(&self.get(&topics)) {
                let name = format!("{}/{}", stream["name"], topic["name"]);
                for (kind, key) in [
                    ("message", "messages_count"),
                    ("partition", "partitions_count"),
                ] {
                    let numbers = 0..topic[key].as_u64().unwrap();
                    things.extend(numbers.map(|number| format!("{kind} {number} of {name}")));
                }
                let groups = self.get(&format!("{topics}/{}/consumer-groups", topic["id"]));
                things.extend(items(&groups).map(|it| format!("group {} of {name}", it["name"])));
                things.insert(format!("topic {name}"));
            }
        }
        for user in items(&self.get("/users")) {
            let name = &user["username"];
            let tokens = self.get(&format!("/users/{}/personal-access-tokens", user["id"]));
            things.extend(items(&tokens).map(|it| format!("token {} of {name}", it["name"])));
            things.insert(format!("user {name}"));
        }
        let profiles = std::fs::read_dir(self.single.cluster.folder().join("home/profiles"));
        let profiles = profiles.unwrap().flatten();
        things.extend(profiles.map(|file| format!("profile {}", file.file_name().display())));
        things
    }

    /// The client id of the live member, which joins again after an eviction.
    fn member(&self) -> String {
        wait_until("the member", LIMIT, || {
            let members = self.get("/status/members");
            let member = items(&members).find(|it| it["consumer_group"] == "workers");
            let client = member.and_then(|it| it["client"].as_str());
            client.map(str::to_owned).ok_or(members.to_string())
        })
    }

    /// Takes over a second, so only the examples that need it pay for it.
    fn block_retention(&mut self) -> String {
        let site = &self.single;
        site.produce("old events --create", numbers(0..10));
        site.run("consume old events --group slow --count 1");
        site.run("topic alter old events --retention 1s --yes");
        wait_until("the expired messages", LIMIT, || {
            let lag = site.json("lag old events");
            let is_blocked = lag["consumers"][0]["held_bytes"].as_u64() > Some(0);
            is_blocked.then_some(()).ok_or(lag.to_string())
        });
        self.before = self.inventory();
        "old events --group slow".to_owned()
    }

    /// The value of a word in braces. A folder is a copy that the example may change.
    fn expand(&mut self, word: &str, place: &TestFolder) -> String {
        let config = |cluster: &Deployment, node| {
            let path = cluster.folder().join(format!("node-{node}.toml"));
            path.display().to_string()
        };
        match word {
            "{three}" => format!(
                "--address {} --token {}",
                self.three.address,
                self.three.token()
            ),
            "{config}" => config(&self.three.cluster, 2),
            "{unstarted}" => config(&self.unstarted, 0),
            "{tcp}" => self.single.cluster.address(0).to_string(),
            "{port}" => self.dev_ports.ports[0].to_string(),
            "{declaration}" => {
                let file = "[streams.shop.topics]\nnew = {}\norders.retention = \"1d\"\n";
                std::fs::write(place.path().join("state.toml"), file).unwrap();
                "state.toml".to_owned()
            }
            "{initialized}" => {
                let mut init = self.single.bare("init 10.0.0.1 --out cluster");
                printed(init.current_dir(place.path()).output().unwrap());
                "cluster".to_owned()
            }
            "{member}" => self.member(),
            "{blocking}" => self.block_retention(),
            "{backup}" | "{stopped}" => {
                let name = word.trim_matches(['{', '}']);
                copy_directory(
                    &self.three.cluster.folder().join(name),
                    &place.path().join(name),
                );
                name.to_owned()
            }
            word => word.to_owned(),
        }
    }

    /// Runs a command line in a new folder. Returns also the things that have gone meanwhile.
    pub(super) fn run(&mut self, line: &str, life: Life, sink: Sink) -> (Run, Vec<String>) {
        let place = TestFolder::new();
        let user = self.get("/users/ada");
        let words = Vec::from_iter(line.split(' ').map(|word| self.expand(word, &place)));
        let mut command = nohup();
        let home = self.single.cluster.folder().join("home");
        isolate(&mut command, &home)
            .args(words.iter().flat_map(|word| word.split(' ')))
            .env("BIPLANE_ADDRESS", &self.single.address)
            .env("BIPLANE_TOKEN", self.single.token())
            .env(SECRET_VARIABLE, SECRET);
        let signals: &[Signal] = if is_server(line) {
            &[Signal::HUP]
        } else {
            &[Signal::HUP, Signal::INT]
        };
        let mut given = readable_by_others(place.path());
        given.extend(["stdout", "stderr", "ignoring"].map(|it| place.path().join(it)));
        let run = Run::of(&mut command, life, sink, signals, place.path());
        let mut readable = &readable_by_others(place.path()) - &given;
        readable.extend(readable_by_others(&home));
        assert!(readable.is_empty(), "`{line}` leaves {readable:?} open");
        let after = self.inventory();
        let lost = self.before.difference(&after).cloned().collect();
        // The inventory has no rights, and a revocation can be made only once.
        if after != self.before || self.get("/users/ada") != user {
            self.furnish();
        }
        (run, lost)
    }
}
