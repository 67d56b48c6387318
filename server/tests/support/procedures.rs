//! Every row of the guarantees' table and every procedure of the manual, as an operator brings them
//! about on three nodes. The applications of both client protocols run through the same lists.
//!
//! The nodes have one topic, with the ids 0/0, and their configurations in `node-N.toml`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ALL: [usize; 3] = [0, 1, 2];
const PARTITION: &str = "streams/0/topics/0/partitions/0";
const SECRET: &str = "0123456789abcdef0123456789abcdef";
const SECRET_VARIABLE: &str = "IGGY_CLUSTER_AUTH_SHARED_SECRET";
/// How long the applications work between two steps of an operator.
const A_WHILE: Duration = Duration::from_secs(1);

pub(crate) trait Nodes {
    fn folder(&self) -> &Path;
    fn data(&self, node: usize) -> PathBuf;
    fn program(&self) -> PathBuf;
    fn http(&self, node: usize) -> SocketAddr;
    /// From the next start on; an empty value unsets the variable.
    fn set(&mut self, node: usize, variable: &str, value: &str);
    fn start(&mut self, nodes: &[usize]);
    fn stop(&mut self, nodes: &[usize]);
    fn kill(&mut self, nodes: &[usize]);
    fn leader(&mut self) -> usize;
}

/// What the offsets of new messages are after an event.
#[derive(Clone, Copy)]
pub(crate) enum Offsets {
    /// Consumers get every such message.
    New,
    /// A consumer may skip messages until a partition has passed its position.
    Reused,
}

pub(crate) struct Event(&'static str, Offsets, fn(&mut dyn Nodes));

impl Event {
    /// Returns when `biplane status` exits 0 again.
    pub(crate) fn happen(&self, nodes: &mut dyn Nodes) -> (&'static str, Offsets) {
        let Self(name, offsets, steps) = *self;
        eprintln!("== {name}");
        steps(nodes);
        wait_status(nodes);
        (name, offsets)
    }
}

pub(crate) const FAILURES: &[Event] = &[
    Event("a killed leader", Offsets::New, kill_the_leader),
    Event("a lost disk", Offsets::New, replace_a_disk),
    Event("a stop of all nodes", Offsets::New, restart_all),
    Event("a killed majority", Offsets::New, kill_a_majority),
    Event("a power cut", Offsets::New, cut_the_power),
    Event("two lost disks", Offsets::Reused, lose_most_disks),
];

pub(crate) const ROUTINES: &[Event] = &[
    Event("a rolling restart", Offsets::New, restart_in_turn),
    Event("lead and drain", Offsets::New, choose_the_leader),
    Event("a new secret", Offsets::New, rotate_the_secret),
    Event("a corrected setting", Offsets::New, correct_a_setting),
    Event("full disks", Offsets::New, fill_the_disks),
    Event("an eviction", Offsets::New, evict_the_members),
];

pub(crate) const OLD_COPIES: Event =
    Event("all from their copies", Offsets::Reused, restore_all_copies);

pub(crate) const REPAIRS: &[Event] = &[
    Event("a node from its copy", Offsets::New, restore_one_node),
    Event("accepted damage", Offsets::New, accept_damage),
    Event("a refilled directory", Offsets::New, refill_a_directory),
    // After the jump of a restore, new offsets from 0 would never pass the consumer's position.
    Event("a lost directory", Offsets::Reused, lose_a_directory),
    Event("a restored backup", Offsets::New, restore_a_backup),
    OLD_COPIES,
    Event("all from one copy", Offsets::Reused, restore_from_one_copy),
];

fn biplane(nodes: &dyn Nodes, words: &str) -> Command {
    let mut command = Command::new(nodes.program());
    command.args(words.split(' ')).current_dir(nodes.folder());
    command.envs([("BIPLANE_USERNAME", "iggy"), ("BIPLANE_PASSWORD", "iggy")]);
    command.env("IGGY_ENV_PATH", "/dev/null");
    command
}

/// A command that talks to `node`.
fn at(nodes: &dyn Nodes, node: usize, words: &str) -> Command {
    biplane(nodes, &format!("{words} --address {}", nodes.http(node)))
}

/// A command on the data folder of `node`.
fn on(nodes: &dyn Nodes, node: usize, words: &str) -> Command {
    let words = format!("{words} --config node-{node}.toml --replica-id {node} --data");
    let mut command = biplane(nodes, &words);
    command.arg(nodes.data(node)).env(SECRET_VARIABLE, SECRET);
    command
}

fn succeed(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Repeats a command until `accept` takes its success and its output.
fn repeat(mut command: Command, accept: impl Fn(bool, &str) -> bool) {
    let began = Instant::now();
    loop {
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        if accept(output.status.success(), &text) {
            return;
        }
        assert!(began.elapsed().as_secs() < 120, "{command:?}: {output:?}");
        sleep(Duration::from_millis(200));
    }
}

fn until_success(command: Command) {
    repeat(command, |has_succeeded, _| has_succeeded);
}

fn wait_status(nodes: &dyn Nodes) {
    until_success(at(nodes, 0, "status"));
}

fn wait_reason(nodes: &dyn Nodes, reason: &str) {
    repeat(at(nodes, 0, "status --json"), |_, text| {
        text.contains(reason)
    });
}

fn wipe(nodes: &dyn Nodes, node: usize) {
    fs::remove_dir_all(nodes.data(node)).unwrap();
}

fn copy_of(nodes: &dyn Nodes, node: usize) -> PathBuf {
    nodes.folder().join(format!("copy-{node}"))
}

fn copy(nodes: &dyn Nodes, node: usize) {
    let mut command = Command::new("cp");
    command.arg("-a").arg(nodes.data(node));
    command.arg(copy_of(nodes, node));
    succeed(command);
}

fn put_back(nodes: &dyn Nodes, node: usize) {
    wipe(nodes, node);
    fs::rename(copy_of(nodes, node), nodes.data(node)).unwrap();
}

/// Copies the folders of these nodes while they are stopped, and lets the cluster move on, also to
/// later views.
fn back_up(nodes: &mut dyn Nodes, chosen: &[usize]) {
    nodes.stop(chosen);
    chosen.iter().for_each(|node| copy(nodes, *node));
    nodes.start(chosen);
    wait_status(nodes);
    restart_in_turn(nodes);
    sleep(A_WHILE);
}

fn restart(nodes: &mut dyn Nodes, node: usize) {
    nodes.stop(&[node]);
    nodes.start(&[node]);
    wait_status(nodes);
}

fn with_successor(leader: usize) -> [usize; 2] {
    [leader, (leader + 1) % 3]
}

fn kill_the_leader(nodes: &mut dyn Nodes) {
    let leader = nodes.leader();
    nodes.kill(&[leader]);
    sleep(A_WHILE);
    nodes.start(&[leader]);
}

fn replace_a_disk(nodes: &mut dyn Nodes) {
    let leader = nodes.leader();
    nodes.kill(&[leader]);
    wipe(nodes, leader);
    nodes.start(&[leader]);
}

fn restart_all(nodes: &mut dyn Nodes) {
    nodes.stop(&ALL);
    nodes.start(&ALL);
}

fn kill_a_majority(nodes: &mut dyn Nodes) {
    let majority = with_successor(nodes.leader());
    nodes.kill(&majority);
    nodes.start(&majority);
}

/// A node takes a copy of its folder for one that has lost its page cache.
fn cut_the_power(nodes: &mut dyn Nodes) {
    nodes.kill(&ALL);
    for node in ALL {
        copy(nodes, node);
        put_back(nodes, node);
    }
    nodes.start(&ALL);
}

fn lose_most_disks(nodes: &mut dyn Nodes) {
    let lost = with_successor(nodes.leader());
    let survivor = (lost[1] + 1) % 3;
    nodes.kill(&lost);
    lost.iter().for_each(|node| wipe(nodes, *node));
    nodes.start(&lost);
    nodes.stop(&[survivor]);
    succeed(on(nodes, survivor, "recover force-lead"));
    nodes.start(&[survivor]);
}

fn restart_in_turn(nodes: &mut dyn Nodes) {
    for node in ALL {
        succeed(on(nodes, node, "may-stop --timeout 2m"));
        restart(nodes, node);
    }
}

fn choose_the_leader(nodes: &mut dyn Nodes) {
    let [_, next] = with_successor(nodes.leader());
    until_success(at(nodes, 0, &format!("lead node-{next}")));
    sleep(A_WHILE);
    succeed(at(nodes, next, "drain"));
    sleep(A_WHILE);
    succeed(at(nodes, next, "drain --undo"));
}

fn rotate_the_secret(nodes: &mut dyn Nodes) {
    const NEW: &str = "a-new-secret-of-more-than-32-characters";
    for (secret, previous) in [(SECRET, NEW), (NEW, SECRET), (NEW, "")] {
        for node in ALL {
            nodes.set(node, SECRET_VARIABLE, secret);
            nodes.set(node, "IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET", previous);
            restart(nodes, node);
        }
    }
}

/// The leader comes back empty, and with a key that the others lack.
fn correct_a_setting(nodes: &mut dyn Nodes) {
    let leader = nodes.leader();
    let key = format!("{}=", "A".repeat(43));
    for (is_enabled, key) in [("true", key.as_str()), ("", "")] {
        nodes.stop(&[leader]);
        wipe(nodes, leader);
        nodes.set(leader, "IGGY_ENCRYPTION_ENABLED", is_enabled);
        nodes.set(leader, "IGGY_ENCRYPTION_KEY", key);
        nodes.start(&[leader]);
        sleep(2 * A_WHILE);
    }
}

/// Has the disks of all nodes count as full while `meanwhile` runs.
fn with_full_disks(nodes: &mut dyn Nodes, meanwhile: impl FnOnce(&dyn Nodes)) {
    let restart_with = |nodes: &mut dyn Nodes, least: &str| {
        for node in ALL {
            nodes.set(node, "IGGY_PARTITION_MIN_FREE_SPACE", least);
        }
        restart_all(nodes);
    };
    restart_with(nodes, "1000 TB");
    wait_reason(nodes, "disk_full");
    meanwhile(nodes);
    restart_with(nodes, "");
}

fn fill_the_disks(nodes: &mut dyn Nodes) {
    with_full_disks(nodes, |_| sleep(A_WHILE));
}

fn evict_the_members(nodes: &mut dyn Nodes) {
    let listed = succeed(at(nodes, 0, "evict"));
    let is_client = |word: &&str| word.starts_with("0x");
    let clients: Vec<_> = listed.split_whitespace().filter(is_client).collect();
    assert!(!clients.is_empty(), "{listed}");
    for client in clients {
        succeed(at(nodes, 0, &format!("evict {client}")));
    }
}

fn restore_one_node(nodes: &mut dyn Nodes) {
    let node = nodes.leader();
    back_up(nodes, &[node]);
    nodes.kill(&[node]);
    put_back(nodes, node);
    succeed(on(nodes, node, "recover rejoin"));
    nodes.start(&[node]);
}

/// Waits until `accept` takes the size of the partition's prepare log on every node.
fn wait_prepare_logs(nodes: &dyn Nodes, accept: impl Fn(u64) -> bool) {
    let began = Instant::now();
    let is_accepted = |node| {
        let entries = fs::read_dir(nodes.data(node).join(PARTITION)).unwrap();
        let mut logs = entries.flat_map(|it| it.unwrap().path().join("prepares.wal").metadata());
        logs.any(|log| accept(log.len()))
    };
    while !ALL.into_iter().all(is_accepted) {
        assert!(began.elapsed().as_secs() < 120, "a log has another size");
        sleep(Duration::from_millis(200));
    }
}

fn accept_damage(nodes: &mut dyn Nodes) {
    // A node would repair its segment from its prepare log, which it empties on a full disk.
    wait_prepare_logs(nodes, |bytes| bytes >= 64 << 10);
    with_full_disks(nodes, |nodes| {
        wait_prepare_logs(nodes, |bytes| bytes < 32 << 10)
    });
    wait_status(nodes);
    nodes.stop(&ALL);
    for node in ALL {
        let segment = nodes.data(node).join(PARTITION);
        let segment = segment.join(format!("{:020}.log", 0));
        // In a compressed file, one bit would cost all messages of a frame.
        let compressed = segment.with_extension("log.zst");
        if !segment.exists() {
            let mut zstd = Command::new("zstd");
            zstd.args(["-d", "-q", "--rm"]).arg(compressed);
            assert!(zstd.status().expect("zstd runs").success());
        }
        let mut bytes = fs::read(&segment).unwrap();
        bytes[2_000] ^= 1;
        fs::write(segment, bytes).unwrap();
    }
    nodes.start(&ALL);
    // A backup reads every batch, as the daily scrub does.
    let mut reader = at(nodes, 0, "backup unused");
    reader.stdout(Stdio::null()).stderr(Stdio::null());
    let mut reader = reader.spawn().unwrap();
    wait_reason(nodes, "damage_unrepaired");
    reader.kill().unwrap();
    reader.wait().unwrap();
    let node = nodes.leader();
    nodes.stop(&[node]);
    succeed(on(nodes, node, "recover accept-damage 0/0/0"));
    nodes.start(&[node]);
}

fn remove_directories(nodes: &mut dyn Nodes, chosen: &[usize]) {
    nodes.stop(chosen);
    for node in chosen {
        fs::remove_dir_all(nodes.data(*node).join(PARTITION)).unwrap();
    }
    nodes.start(chosen);
}

fn refill_a_directory(nodes: &mut dyn Nodes) {
    let leader = nodes.leader();
    remove_directories(nodes, &[leader]);
}

fn lose_a_directory(nodes: &mut dyn Nodes) {
    remove_directories(nodes, &ALL);
    wait_reason(nodes, "directory_missing");
    nodes.stop(&[0]);
    succeed(on(nodes, 0, "recover force-lead 0/0/0"));
    nodes.start(&[0]);
}

fn restore_a_backup(nodes: &mut dyn Nodes) {
    succeed(at(nodes, 0, "backup backup"));
    sleep(A_WHILE);
    nodes.stop(&ALL);
    for node in ALL {
        wipe(nodes, node);
        succeed(on(nodes, node, "restore backup"));
    }
    nodes.start(&ALL);
}

fn restore_all_copies(nodes: &mut dyn Nodes) {
    back_up(nodes, &ALL);
    nodes.stop(&ALL);
    ALL.iter().for_each(|node| put_back(nodes, *node));
    nodes.start(&ALL);
}

fn restore_from_one_copy(nodes: &mut dyn Nodes) {
    back_up(nodes, &[0]);
    nodes.stop(&ALL);
    put_back(nodes, 0);
    wipe(nodes, 1);
    wipe(nodes, 2);
    succeed(on(nodes, 0, "recover force-lead"));
    nodes.start(&ALL);
}
