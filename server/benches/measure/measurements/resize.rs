//! `resize`: the pause of a resize, and a standby after the loss of a site. Both go through
//! MinIO, with 100 busy partitions beside those of the applications.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;

use crate::applications::{Applications, Commits, Protocol, held_by};
use crate::backup::site::{listed, succeeds};
use crate::fixture::MB;
use crate::report::{Report, Target, per};
use crate::steps::{FOLLOWED, Resize, cluster};
use crate::support::background::Background;
use crate::support::checker::Duplicates;
use crate::support::deployment::{Deployment, LIMIT, memory_of, success};
use crate::support::ports::ClaimedPort;
use crate::support::web::{self, WebRequest};
use crate::support::{PASSWORD, TestFolder, wait_until};
use crate::turns::{Bench, Turn};

const PARTITIONS: u64 = 100;
const INTERVAL: (&str, Duration) = ("10s", Duration::from_secs(10));
const SECONDS: Target = Target::AtMost(10.0);
/// For the first copy.
const COPY_LIMIT: Duration = Duration::from_secs(3600);
const KEY: &str = "benchmark";

struct Minio {
    _process: Background,
    port: ClaimedPort,
    _folder: TestFolder,
}

impl Minio {
    fn start() -> Self {
        let (folder, port) = (TestFolder::new(), ClaimedPort::any());
        fs::create_dir_all(folder.path().join("store/bucket")).expect("a folder");
        let program = std::env::var_os("MINIO_PROGRAM").expect("run scripts/resize --bench");
        let mut command = Command::new(program);
        command.args(["server", "store", "--address", &port.address.to_string()]);
        command.current_dir(folder.path()).env_clear();
        command.env("HOME", folder.path());
        command.envs(["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"].map(|name| (name, KEY)));
        let unwanted = ["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"];
        let process = Background::start(command.envs(unwanted.map(|name| (name, "off"))));
        let health = WebRequest::new("GET", "/minio/health/cluster", None);
        wait_until("MinIO", LIMIT, || {
            success(web::send(port.address, &health)?)
        });
        Self {
            _process: process,
            port,
            _folder: folder,
        }
    }

    /// Returns when the standbys are as far as they get, just before the next run.
    fn follow(&self, turn: &Turn<'_>, old: Deployment, nodes: usize) -> Resize {
        let mut resize = Resize::new(old, turn.setup(nodes), 1);
        resize.backup = format!("s3://bucket/to-{nodes}").into();
        resize.interval = INTERVAL.0;
        resize.variables = vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", self.port.address)),
            ("AWS_ACCESS_KEY_ID", KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", KEY.to_owned()),
        ];
        resize.start_feed();
        let feed = resize.feed.as_mut().expect("it has started");
        feed.wait_long_for("It is generation", 1, COPY_LIMIT);
        resize.start_standbys();
        for standby in &mut resize.standbys {
            standby.wait_long_for(FOLLOWED, 3, COPY_LIMIT);
        }
        let feed = resize.feed.as_mut().expect("it has started");
        feed.wait_for(
            "Generation ",
            feed.told().matches("Generation ").count() + 1,
        );
        sleep(INTERVAL.1.mul_f64(0.7));
        resize
    }
}

fn peak_memory(resize: &Resize) -> Report {
    let peak = |program: &Background| per(memory_of(program.pid()).1, MB);
    let most = resize.standbys.iter().map(peak).fold(0.0, f64::max);
    let name = format!("peak of {} standby(s), MB", resize.new.len());
    Report::default().check(&name, most, Target::AtMost(256.0))
}

fn fill(cluster: &Deployment, megabytes: u64) {
    let load = format!(
        "bench consume --partitions {PARTITIONS} --fill {} --seconds 0.1 --warmup 0 --no-probes \
         --keep --address {}",
        megabytes.div_ceil(PARTITIONS),
        cluster.address(0)
    );
    let mut command = Command::new(cluster.binary(0));
    command.args(load.split(' ')).env_clear();
    succeeds(command.env("BIPLANE_PASSWORD", PASSWORD));
}

/// To the second.
fn start_of(generation: &str) -> SystemTime {
    let time: Timestamp = generation[..16].parse().expect("a name");
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_second() as u64)
}

pub(super) fn run(bench: &mut Bench, megabytes: u64) {
    let title = format!("resize with {megabytes} MB");
    bench.row(&title, 1, &[], |turn| measure(turn, megabytes));
}

fn measure(turn: &Turn<'_>, megabytes: u64) -> Report {
    let minio = Minio::start();
    let mut first = cluster(turn.setup(1), None);
    first.start_all();
    first.wait_all_ready();
    fill(&first, megabytes);
    let applications = Applications::start(
        first.address(0),
        &Protocol::BOTH,
        Commits::ByDefault,
        Duplicates::Forbidden,
    );
    applications.keep_all_topics_busy(first.address(0));

    let mut resize = minio.follow(turn, first, 3);
    let mut report = peak_memory(&resize);
    let began = Instant::now();
    resize.change_over();
    applications.go_on();
    for (protocol, sends, reads) in applications.traffic().pauses(began) {
        for (client, pause) in [("producer", sends), ("consumer", reads)] {
            let name = format!("1 to 3 nodes: pause of the {client} of {protocol}, s");
            report = report.check(&name, pause.as_secs_f64(), SECONDS);
        }
    }
    applications.traffic().assert_no_violation();

    let Resize { old, new, .. } = resize;
    drop(old);
    let mut resize = minio.follow(turn, new, 1);
    report = report.and(peak_memory(&resize));
    resize.feed = None;
    resize.old.kill_all();
    // They would write at the offsets of what is lost.
    let acknowledged = applications.traffic().acknowledged.clone();
    drop(applications);

    let began = Instant::now();
    let name = listed(resize.program("backup").arg(&resize.backup)).remove(0);
    resize.finish(&name);
    resize.switch();
    let held = resize.new.wait("messages", |new| held_by(new, 0));
    let served = began.elapsed().as_secs_f64();

    let numbers: BTreeSet<&u64> = held.values().collect();
    let is_retained = |place: (u32, u64)| held.range((place.0, 0)..place).next().is_some();
    let lacking = acknowledged
        .iter()
        .filter(|(number, (_, place))| !numbers.contains(number) && place.is_some_and(is_retained));
    let times: Vec<SystemTime> = lacking.map(|(_, (at, _))| *at).collect();
    let early = times.iter().filter(|at| **at < start_of(&name)).count();
    report
        .check("loss of a site: until polls are served, s", served, SECONDS)
        .figure("messages that the standby lacks", times.len() as f64)
        .check(
            "of those, from before its generation",
            early as f64,
            Target::ZERO,
        )
}
