//! `copy`: the rate and the memory of `biplane topic copy` on single nodes.

use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::Value;

use crate::fixture::cluster::Cluster;
use crate::fixture::link::Shape;
use crate::fixture::producer::Batch;
use crate::fixture::relay::{FAR_HOST, Relay};
use crate::fixture::{MB, STREAM, Setting, System as _, TOPIC, usage};
use crate::report::{Report, Target, per};
use crate::support::Credential;
use crate::turns::{Bench, Rows, Turn};

/// The default batch of `biplane bench produce`.
const LARGE: Batch = Batch::new(1000, 1000);
const FAR: Shape = Shape::new(1000, 30);
/// How often the copy's memory is read.
const SAMPLE_PERIOD: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// 2 GB in 1 partition, within one node, beside `bench produce` with 1 producer
    #[value(name = "loopback-1")]
    Loopback1,
    /// 2 GB in 8 partitions, within one node, beside `bench produce` with 8 producers
    #[value(name = "loopback-8")]
    Loopback8,
    /// 1 GB in 1,000 partitions, within one node
    Partitions,
    /// 500 MB in 8 partitions from a far source; 1 Gbit/s, 30 ms
    FarSource,
    /// 500 MB in 8 partitions to a far target; 1 Gbit/s, 30 ms
    FarTarget,
    /// 500 MB in 1 partition to a far target; 1 Gbit/s, 30 ms
    #[value(name = "far-target-1")]
    FarTarget1,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        bench.row(&title, 1, &[], |turn| match row {
            Row::Loopback1 => loopback(turn, 1),
            Row::Loopback8 => loopback(turn, 8),
            Row::Partitions => {
                let node = filled(turn, turn.scaled(1000) as u32, 1000);
                copy(turn, Side::near(&node), Side::near(&node)).1
            }
            Row::FarSource => over_link(turn, 8, true),
            Row::FarTarget => over_link(turn, 8, false),
            Row::FarTarget1 => over_link(turn, 1, false),
        });
    }
}

/// A node whose topic has this many megabytes of payload, before `--scale`.
fn filled(turn: &Turn<'_>, partitions: u32, megabytes: u64) -> Cluster {
    let mut node = Cluster::launch(turn, &Setting::of(1));
    node.create_topic(TOPIC, partitions);
    node.fill(TOPIC, partitions, LARGE, turn.scaled(megabytes));
    node
}

/// A node, and the HTTP address at which the copy reaches it.
struct Side<'a>(&'a Cluster, String);

impl<'a> Side<'a> {
    fn near(node: &'a Cluster) -> Self {
        Self(node, node.http().address.to_string())
    }

    fn token(&self) -> &str {
        match &self.0.nodes.credential {
            Credential::Token(token) => token,
            Credential::Password => unreachable!("the fixture issues a token"),
        }
    }
}

/// Runs a whole copy. Returns its megabytes of payload a second, from its start to its exit.
fn copy(turn: &Turn<'_>, source: Side<'_>, target: Side<'_>) -> (f64, Report) {
    let mut command = Command::new(turn.program());
    command
        .args(["topic", "copy", STREAM, TOPIC, STREAM, "copied", "--json"])
        .args(["--from-address", &source.1, "--address", &target.1])
        .env_remove("BIPLANE_PROFILE")
        .env("BIPLANE_FROM_TOKEN", source.token())
        .env("BIPLANE_TOKEN", target.token())
        .env("BIPLANE_HOME", target.0.nodes.folder().join("home"));
    let expected = source
        .0
        .http()
        .topics("GET", &format!("/{TOPIC}"), &Value::Null);
    let began = Instant::now();
    let mut process = command.stdout(Stdio::piped()).spawn().expect("the program");
    let mut peak = 0;
    while process.try_wait().expect("a child").is_none() {
        peak = peak.max(usage::peak_of(process.id()));
        thread::sleep(SAMPLE_PERIOD);
    }
    let seconds = began.elapsed().as_secs_f64();
    let output = process.wait_with_output().expect("its output");
    assert!(output.status.success(), "the copy has failed");
    let result: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(result["messages"], expected.json()["messages_count"]);
    let rate = per(result["bytes"].as_u64().expect("a number"), MB) / seconds;
    let report = Report::default()
        .figure("copy, MB/s", rate)
        .figure("copy, s", seconds)
        .check("peak of the copy, MB", per(peak, MB), Target::AtMost(200.0));
    (rate, report)
}

/// Touches and frees the memory that the page cache will need. The host of a virtual machine may
/// take free pages back, and only the load would otherwise find some that were in use just before.
fn touch_free_memory(turn: &Turn<'_>) {
    std::hint::black_box(vec![1_u8; (turn.scaled(3000) * MB) as usize]);
}

fn loopback(turn: &Turn<'_>, partitions: u32) -> Report {
    let node = filled(turn, partitions, 2000);
    touch_free_memory(turn);
    let (rate, report) = copy(turn, Side::near(&node), Side::near(&node));
    drop(node);
    // The load gets a node that has stored as much as the copy's had at its start.
    let node = filled(turn, partitions, 2000);
    touch_free_memory(turn);
    let produced = node.produce_rate(turn, turn.window(2), &format!("--producers {partitions}"));
    let share = rate / produced;
    report.figure("bench produce, MB/s", produced).check(
        "copy, of bench produce",
        share,
        Target::AtLeast(0.5),
    )
}

fn over_link(turn: &Turn<'_>, partitions: u32, is_source_far: bool) -> Report {
    let nodes = [
        filled(turn, partitions, 500),
        Cluster::launch(turn, &Setting::of(1)),
    ];
    let mut sides = nodes.each_ref().map(Side::near);
    let far = &mut sides[usize::from(!is_source_far)];
    let ports = far.0.nodes.ports(0);
    let _relay = Relay::to_server(&[ports.http.address, ports.tcp.address], FAR);
    far.1 = format!("{FAR_HOST}:{}", ports.http.port());
    let [source, target] = sides;
    copy(turn, source, target).1
}
