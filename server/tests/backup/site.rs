//! A cluster with its administrator: fills it, reads all it holds, and runs the three commands.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::{Codec as _, Operation};
use serde_json::{Value, json};

use crate::support::bodies::named;
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::durability;
use crate::support::files::files_below;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::web::{WebAnswer, WebRequest};
use crate::support::{PASSWORD, Random, USER, server};

pub(crate) const STREAM: &str = "shop";
/// Topics by the name of their durability, with ids 0 and 1.
pub(crate) const TOPICS: [&str; 2] = ["persisted", "replicated"];
/// The last one never gets a message.
pub(crate) const PARTITIONS: u32 = 3;
/// The offset of the first message after a restore.
pub(crate) const RESTORED: u64 = 1 << 40;
/// The flag which says that a source was never restored.
pub(super) const FIRST: &str = "--jumps=first";
const NOT_ACCEPTED: u32 = 58;

/// All that a node serves, by the path at which it does.
pub(crate) type Content = BTreeMap<String, Value>;

pub(crate) struct Site {
    pub(crate) cluster: Deployment,
    bearer: String,
    writer: Option<RawClient>,
}

impl Site {
    /// No node runs yet.
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            cluster: Deployment::new(Setup::new(nodes)),
            bearer: String::new(),
            writer: None,
        }
    }

    /// Runs, with the stream and its topics.
    pub(crate) fn with_topics(nodes: usize) -> Self {
        let mut site = Self::new(nodes);
        site.start();
        site.create_topics();
        site
    }

    /// Runs, with every node restored from `source` and without the variables of a first boot.
    pub(crate) fn restored(nodes: usize, source: &Path) -> Self {
        Self::restored_with(nodes, source, |_| {})
    }

    /// The same, with more flags or variables for each `restore`.
    pub(crate) fn restored_with(nodes: usize, source: &Path, add: impl Fn(&mut Command)) -> Self {
        let mut site = Self::new(nodes);
        for node in 0..nodes {
            let mut restore = site.restore(node, source);
            add(&mut restore);
            succeeds(&mut restore);
        }
        site.cluster.set_all("IGGY_ROOT_USERNAME", "");
        site.cluster.set_all("IGGY_ROOT_PASSWORD", "");
        site.start();
        site
    }

    pub(crate) fn start(&mut self) {
        self.cluster.start_all();
        self.cluster.wait_all_ready();
        self.renew_token();
    }

    pub(crate) fn renew_token(&mut self) {
        self.bearer = self.cluster.renew_token(0);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(name)
    }

    pub(crate) fn create_topics(&mut self) {
        self.call("POST", "/streams", json!({ "name": STREAM }));
        TOPICS.iter().for_each(|topic| self.create_topic(topic));
    }

    pub(crate) fn create_topic(&mut self, durability: &str) {
        let topic = json!({
            "name": durability, "partitions_count": PARTITIONS, "compression_algorithm": "none",
            "message_expiry": 86_400_000_000_u64, "max_topic_size": 0,
            "options": { "durability": durability, "segment_size": "1 MiB" },
        });
        self.post_topic(&topic);
    }

    /// Creates a topic in [`STREAM`], which opts out if its options ask for `replicated`.
    pub(crate) fn post_topic(&mut self, topic: &Value) {
        let (node, target) = (
            self.cluster.running()[0],
            format!("/streams/{STREAM}/topics"),
        );
        let answer = durability::post_topic(topic, |body| self.ask(node, "POST", &target, body));
        assert!(answer.status < 300, "{topic}: {}", answer.text());
    }

    /// A user with the password `secret` and these global permissions.
    pub(crate) fn create_user(&mut self, name: &str, may: impl Fn(&str) -> bool) {
        let flags = "manage_servers read_servers manage_users read_users manage_streams \
                     read_streams manage_topics read_topics poll_messages send_messages";
        let global: BTreeMap<&str, bool> = flags.split(' ').map(|it| (it, may(it))).collect();
        let user = json!({
            "username": name, "password": "secret", "status": "active",
            "permissions": { "global": global },
        });
        self.call("POST", "/users", user);
    }

    fn ask(&mut self, node: usize, method: &str, target: &str, body: &Value) -> WebAnswer {
        let request = WebRequest::new(method, target, Some(&self.bearer));
        self.cluster.ask_until_served(node, request, body)
    }

    /// Creates a consumer group of the first topic. Returns the target that lists the topic's
    /// groups, and the body of a request to join.
    pub(crate) fn create_group(&mut self) -> (String, Vec<u8>) {
        let groups = format!("/streams/{STREAM}/topics/{}/consumer-groups", TOPICS[0]);
        self.call("POST", &groups, json!({ "name": "g" }));
        let [stream, topic, group] = [STREAM, TOPICS[0], "g"].map(named);
        (
            groups,
            ConsumerGroupRequest {
                stream,
                topic,
                group,
            }
            .encode(),
        )
    }

    /// A request of the root user that must succeed.
    pub(crate) fn call(&mut self, method: &str, target: &str, body: Value) -> WebAnswer {
        let answer = self.ask(self.cluster.running()[0], method, target, &body);
        assert!(answer.status < 300, "{method} {target}: {}", answer.text());
        answer
    }

    pub(crate) fn get(&mut self, node: usize, target: &str) -> Value {
        match self.ask(node, "GET", target, &Value::Null) {
            answer if answer.status == 200 => answer.json(),
            answer => json!(answer.status),
        }
    }

    /// Sends `count` batches of one message of `size` bytes, each at whichever node takes it.
    pub(crate) fn send(&mut self, (topic, partition): (&str, u32), count: u64, size: usize) {
        for number in 0..count {
            let payload = Random::new(number).bytes(size);
            let body = send_body(STREAM, topic, partition, (number + 1).into(), &payload);
            self.send_body(&body);
        }
    }

    /// Like [`Self::send`], with payloads that compress to about a quarter.
    pub(crate) fn send_text(&mut self, (topic, partition): (&str, u32), count: u64, size: usize) {
        for number in 0..count {
            let words = Random::new(number).bytes(size.div_ceil(16)).into_iter();
            let words = words.map(|word| format!("{{\"amount\": {word:03}}},"));
            let payload = &String::from_iter(words).into_bytes()[..size];
            let body = send_body(STREAM, topic, partition, (number + 1).into(), payload);
            self.send_body(&body);
        }
    }

    /// Sends a batch at whichever node takes it.
    pub(crate) fn send_body(&mut self, body: &[u8]) {
        let writer = &mut self.writer;
        let mut turn = 0;
        // An attempt that may have been stored is repeated as the same request.
        let mut uncertain = None;
        self.cluster.wait("an acknowledgement", |cluster| {
            let running = cluster.running();
            turn += usize::from(writer.is_none());
            let node = running[turn % running.len()];
            let raw = match uncertain {
                Some(request) => RawClient::resume(cluster.address(node), request),
                None => writer.take().map_or_else(|| cluster.login(node), Ok),
            };
            let mut raw = raw.map_err(|error| error.to_string())?;
            if uncertain.is_none() {
                raw.next_request();
            }
            if let Err(error) = raw.write(Operation::SendMessages, body) {
                if !matches!(error, RawError::Status(NOT_ACCEPTED)) {
                    uncertain = Some(raw.request_id());
                }
                return Err(error.to_string());
            }
            *writer = Some(raw);
            Ok(())
        });
    }

    /// Sends to the first two partitions of each topic.
    pub(crate) fn send_to_all(&mut self, count: u64, size: usize) {
        for topic in TOPICS {
            (0..2).for_each(|partition| self.send((topic, partition), count, size));
        }
    }

    /// For consumer 1, in partition 0.
    pub(crate) fn store_offset(&mut self, topic: &str, offset: u64) {
        let target = format!("/streams/{STREAM}/topics/{topic}/consumer-offsets");
        let body = json!({ "consumer_id": 1, "partition_id": 0, "offset": offset });
        self.call("PUT", &target, body);
    }

    pub(crate) fn purge(&mut self, topic: &str) {
        let target = format!("/streams/{STREAM}/topics/{topic}/purge");
        self.call("DELETE", &target, json!({}));
    }

    /// Users, tokens, streams, topics, groups, messages and the offsets of consumer 1.
    pub(crate) fn content(&mut self, node: usize) -> Content {
        let mut content = Content::new();
        let mut read = |target: String| {
            let mut value = self.get(node, &target);
            drop_figures(&mut value);
            let entries = value.as_array().cloned().unwrap_or_default();
            content.insert(target, value);
            entries
        };
        read("/personal-access-tokens".to_owned());
        for user in read("/users".to_owned()) {
            read(format!("/users/{}", user["id"]));
        }
        for stream in read("/streams".to_owned()) {
            for topic in read(format!("/streams/{}/topics", stream["id"])) {
                let path = format!("/streams/{}/topics/{}", stream["id"], topic["id"]);
                read(path.clone());
                read(format!("{path}/consumer-groups"));
                for id in 0..topic["partitions_count"].as_u64().expect("a count") {
                    read(format!(
                        "{path}/messages?partition_id={id}&kind=first&count=1000000"
                    ));
                    read(format!(
                        "{path}/consumer-offsets?consumer_id=1&partition_id={id}"
                    ));
                }
            }
        }
        content
    }

    /// Waits until every running node serves `expected`: backups learn of a commit a moment later.
    pub(crate) fn assert_holds(&mut self, expected: &Content) {
        for node in self.cluster.running() {
            let what = format!("the expected content at node {node}");
            crate::support::wait_until(&what, crate::support::deployment::LIMIT / 4, || {
                let found = self.content(node);
                let mut paths = expected.keys().chain(found.keys());
                let show = |value: Option<&Value>| format!("{:.600}", json!(value).to_string());
                match paths.find(|path| found.get(*path) != expected.get(*path)) {
                    None => Ok(()),
                    Some(it) => Err(format!(
                        "{it} is {}, not {}",
                        show(found.get(it)),
                        show(expected.get(it))
                    )),
                }
            });
        }
    }

    /// `biplane backup` as the root user, at the first node that runs.
    pub(crate) fn backup(&self, directory: &Path) -> Command {
        let node = self.cluster.running().first().copied().unwrap_or(0);
        let mut command = program("backup", directory);
        let address = self.cluster.ports(node).http.address.to_string();
        command.args(["--address", &address]);
        command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        command
    }

    /// `biplane restore` for a cluster that has no consumer of any earlier restore.
    pub(crate) fn restore(&self, node: usize, source: &Path) -> Command {
        let mut command = self.plain_restore(node, source);
        command.arg(FIRST);
        command
    }

    pub(crate) fn follow(&self, node: usize, source: &Path) -> Command {
        let mut command = self.plain_restore(node, source);
        command.arg("--follow");
        command
    }

    /// `biplane restore` with only the arguments of the node's `serve`.
    pub(crate) fn plain_restore(&self, node: usize, source: &Path) -> Command {
        let mut command = program("restore", source);
        command
            .arg("--config")
            .arg(self.path(&format!("node-{node}.toml")));
        command.arg("--data").arg(self.cluster.data(node));
        command.env("IGGY_ENV_PATH", "/dev/null");
        command.env(
            crate::support::deployment::SECRET_VARIABLE,
            crate::support::deployment::SECRET,
        );
        if self.cluster.len() > 1 {
            command.args(["--replica-id", &node.to_string()]);
        }
        command
    }
}

/// Leaves out what follows from the messages, the roster, or who is connected. Each login moves
/// `metadata_op`.
fn drop_figures(value: &mut Value) {
    const FIGURES: [&str; 8] = [
        "size",
        "messages_count",
        "segments_count",
        "current_offset",
        "members",
        "members_count",
        "replication_factor",
        "metadata_op",
    ];
    match value {
        Value::Array(entries) => entries.iter_mut().for_each(drop_figures),
        Value::Object(fields) => {
            fields.retain(|name, _| !FIGURES.contains(&name.as_str()));
            fields.values_mut().for_each(drop_figures);
        }
        _ => {}
    }
}

/// The messages of a partition of stream 0.
pub(crate) fn messages(content: &Content, topic: usize, partition: u32) -> &[Value] {
    let path = format!("/streams/0/topics/{topic}/messages?partition_id={partition}&");
    let polled = content.range(path..).next().expect("the partition").1;
    polled["messages"].as_array().expect("a poll")
}

pub(crate) fn program(subcommand: &str, directory: &Path) -> Command {
    let mut command = server::program();
    command.arg(subcommand).arg(directory);
    for name in ["BIPLANE_TOKEN", "BIPLANE_USERNAME", "BIPLANE_PASSWORD"] {
        command.env_remove(name);
    }
    // No test may reach the store of whoever runs it.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("AWS_") {
            command.env_remove(name);
        }
    }
    command
}

/// The names that a `backup --list` shows.
#[track_caller]
pub(crate) fn listed(backup: &mut Command) -> Vec<String> {
    let told = succeeds(backup.arg("--list"));
    let names = told.lines().filter_map(|line| line.split(' ').next());
    names.map(str::to_owned).collect()
}

/// Runs a command that must end with `code`; all that it printed.
#[track_caller]
pub(crate) fn ends_with(code: i32, command: &mut Command) -> String {
    let output = command.output().expect("the command runs");
    assert_eq!(output.status.code(), Some(code), "{}", text(&output));
    text(&output)
}

#[track_caller]
pub(crate) fn succeeds(command: &mut Command) -> String {
    ends_with(0, command)
}

#[track_caller]
pub(crate) fn assert_says(told: &str, words: &str) {
    assert!(told.contains(words), "{words:?} is not in:\n{told}");
}

/// A shell with the command's environment, whose script gets the command as its arguments.
pub(crate) fn through_shell(script: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]);
    shell.arg(command.get_program()).args(command.get_args());
    with_environment_of(command, shell)
}

pub(super) fn with_environment_of(model: &Command, mut command: Command) -> Command {
    for (name, value) in model.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}

/// Runs a command and kills it in the write that takes a file beyond 256 KiB.
#[track_caller]
pub(crate) fn interrupt(command: &Command) {
    let mut shell = through_shell(
        "ulimit -c 0 && ulimit -f 512 && exec \"$0\" \"$@\"",
        command,
    );
    let output: Output = shell.output().expect("the command runs");
    assert_eq!(output.status.code(), None, "a signal: {}", text(&output));
}

/// Every file below `folder` with its content.
pub(crate) fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), fs::read(path).expect("a file"));
    files_below(folder).into_iter().map(read).collect()
}

/// Changes the JSON of the latest manifest, and corrects its checksum.
pub(crate) fn edit_manifest(backup: &Path, edit: impl FnOnce(&mut Value)) {
    let path = backup.join("backup.manifest");
    let text = fs::read_to_string(&path).expect("a manifest");
    let (head, json) = text.split_once('\n').expect("two lines");
    let format = head.split(' ').nth(1).expect("a format");
    let mut manifest = serde_json::from_str(json).expect("JSON");
    edit(&mut manifest);
    let checksum = blake3::hash(format!("{format}{manifest}").as_bytes());
    fs::write(
        path,
        format!("biplane-backup {format} {checksum}\n{manifest}"),
    )
    .expect("a file");
}

/// Flips one bit; a second call undoes it.
pub(crate) fn flip(path: &Path, position: usize) {
    let mut bytes = fs::read(path).expect("a file");
    bytes[position] ^= 0x10;
    fs::write(path, bytes).expect("a file");
}
