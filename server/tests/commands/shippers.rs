//! The example producers, and the shippers with the settings that the manual shows.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::json;

use super::site::{Site, feed, printed};
use crate::support::background::Background;
use crate::support::ports::ClaimedPort;
use crate::support::sample::extent;
use crate::support::wait_until;
use crate::support::web::{self, WebRequest};

const PAGE: &str = include_str!("../../../docs/reference/http.md");
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
const LIMIT: Duration = Duration::from_secs(150);

/// Saves the block whose first line names `file`, with these replacements.
fn save(site: &Site, file: &str, replacements: &[(&str, &str)]) -> PathBuf {
    let mut blocks = PAGE
        .split("```")
        .filter_map(|it| Some(it.split_once('\n')?.1));
    let block = blocks.find(|it| it.lines().next().is_some_and(|line| line.ends_with(file)));
    let replace = |text: String, (old, new): &(&str, &str)| text.replace(old, new);
    let text = replacements.iter().fold(block.unwrap().to_owned(), replace);
    let path = site.cluster.folder().join(file);
    fs::write(&path, text).unwrap();
    path
}

#[test]
#[ignore = "needs node and go: scripts/test-long system"]
fn the_producers_in_node_and_go_send_keyed_lines() {
    let site = Site::start(1);
    for (topic, program, words, file) in [
        ("js", "node", &[][..], "node/producer.mjs"),
        ("go", "go", &["run"], "go/producer/main.go"),
    ] {
        site.run(&format!("topic create cafe {topic}"));
        let url = format!("http://{}/streams/cafe/topics/{topic}", site.http(0));
        let mut command = Command::new(program);
        command.args(words).arg(format!("{EXAMPLES}/{file}"));
        command.env("TOPIC_URL", url).env("TOKEN", site.token());
        printed(feed(&mut command, b"{\"customer\":\"ada\"}\n\n"));
        assert_eq!(site.json(&format!("consume cafe {topic}"))["key"], "ada");
    }
}

#[test]
#[ignore = "needs Alertmanager and syslog-ng, sampled: scripts/test-long system"]
fn shippers_lose_nothing_in_a_failover_and_an_outage() {
    let mut site = Site::start(3);
    site.run("topic create cafe alerts --partitions 3");
    site.run("topic create cafe logs --partitions 3");
    let primary = site.cluster.primary();
    site.address = site.http((primary + 1) % 3);
    let folder = site.cluster.folder().to_owned();
    let log = folder.join("app.log");
    let mut writer = fs::File::create(&log).unwrap();
    let replacements = [
        ("127.0.0.1:8290", &*site.address),
        ("TOKEN", site.token()),
        ("/var/log/app.log", log.to_str().unwrap()),
    ];
    let port = ClaimedPort::any();
    let _alertmanager = Background::start(
        Command::new("prometheus-alertmanager")
            .arg("--config.file")
            .arg(save(&site, "alertmanager.yml", &replacements))
            .arg("--storage.path")
            .arg(folder.join("alerts"))
            .arg(format!("--web.listen-address={}", port.address))
            .arg("--cluster.listen-address="),
    );
    let mut syslog = Command::new("/usr/sbin/syslog-ng");
    syslog.args(["--foreground", "--stderr", "--no-caps", "--cfgfile"]);
    syslog.arg(save(&site, "syslog-ng.conf", &replacements));
    for option in ["persist-file", "pidfile", "control"] {
        syslog.arg(format!("--{option}")).arg(folder.join(option));
    }
    let syslog = Background::start(&mut syslog);
    let mut count = 0;
    let mut emit_for = |time: Duration| {
        let started = Instant::now();
        while started.elapsed() < time {
            let name = format!("event-{count}-end");
            std::io::Write::write_all(&mut writer, format!("{name}\n").as_bytes()).unwrap();
            let alert = json!([{ "labels": { "alertname": name } }]).to_string();
            let request = WebRequest::new("POST", "/api/v2/alerts", None).with_json(&alert);
            let answer = wait_until("Alertmanager", LIMIT, || web::send(port.address, &request));
            assert_eq!(answer.status, 200, "{}", answer.text());
            count += 1;
            thread::sleep(Duration::from_millis(500));
        }
    };
    emit_for(Duration::from_secs(3));
    site.cluster.kill(&[primary]);
    emit_for(Duration::from_secs(6));
    let outage = Duration::from_secs(extent(6, 120));
    // The shippers' node stays up without a majority, and then goes too.
    site.cluster.kill(&[(primary + 2) % 3]);
    emit_for(outage / 2);
    site.cluster.kill(&[(primary + 1) % 3]);
    emit_for(outage / 2);
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    for topic in ["logs", "alerts"] {
        wait_until(topic, LIMIT, || {
            let stored = site.run(&format!("consume cafe {topic}"));
            let is_missing = |number: &u32| !stored.contains(&format!("event-{number}-end"));
            match Vec::from_iter((0..count).filter(is_missing)) {
                missing if missing.is_empty() => Ok(()),
                missing => Err(format!("{missing:?} are missing\n{}", syslog.told())),
            }
        });
    }
}
