//! Each alert rule under `promtool`, on scrapes of real nodes in the state that it is for.
//!
//! Each rule must also fire equally often under the labels that a ServiceMonitor adds.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::promtool::{self, Discovery, MINUTES, Scrapes, extra_rows, two_clusters};
use super::site::{SEGMENT, TOPICS};
use super::standby_gauges;
use crate::agreement::command;
use crate::backup::site::{Site, succeeds};
use crate::deploy::deploy;
use crate::support::deployment::{Deployment, SECRET_VARIABLE, Setup};
use crate::support::dev_cluster::text;
use crate::support::raw_client::RawClient;
use crate::support::shim::Shim;
use crate::support::web_tls::Certificate;
use crate::support::{Credential, ensure};

fn scrapes(cluster: &mut Deployment) -> Scrapes {
    let page = |node| {
        if cluster.running().contains(&node) {
            linted(cluster.scrape(node).unwrap()) + "up 1\n"
        } else {
            "up 0\n".to_owned()
        }
    };
    cluster.all().map(page).collect()
}

fn linted(page: String) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, &page).unwrap();
    let mut promtool = Command::new("promtool");
    promtool
        .args(["check", "metrics"])
        .stdin(file.reopen().unwrap());
    let output = promtool.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    page
}

/// The file of rules with only those that `names` matches, which is `.*` or names between bars.
/// No rule reads the result of another, and each costs `promtool` time.
fn rules_named(names: &str) -> String {
    const START: &str = "      - alert: Biplane";
    let file = deploy("monitoring/alerts.yaml");
    let mut parts = Vec::from_iter(file.split(START));
    let head = parts[0];
    parts.retain(|part| {
        let matches = |name: &str| name == ".*" || part.starts_with(&format!("{name}\n"));
        *part == head || names.split('|').any(matches)
    });
    parts.join(START)
}

/// The alerts that were seen to fire, without their prefix.
#[derive(Default)]
struct Fired(BTreeSet<&'static str>);

impl Fired {
    /// These alerts fire at some time, and no other that matches `quiet`.
    #[track_caller]
    fn expect(&mut self, moments: &[Scrapes], firing: &[&'static str], quiet: &str) {
        let fired = |names: &str, job: &str| {
            let labels = format!(r#"alertname=~"Biplane({names})",job="{job}""#);
            format!(r#"max_over_time(ALERTS{{alertstate="firing",{labels}}}[1h])"#)
        };
        // `expr` must give `value` for each alert of `firing`, and nothing else.
        let test = |series: Vec<Value>, expr: String, value: u32| {
            let labels = firing
                .iter()
                .map(|it| format!(r#"{{alertname="Biplane{it}"}}"#));
            let samples = labels.map(|labels| json!({ "labels": labels, "value": value }));
            json!({
                "interval": "1m",
                "input_series": series,
                "promql_expr_test": [{
                    "expr": expr,
                    "eval_time": format!("{}m", MINUTES - 1),
                    "exp_samples": Vec::from_iter(samples),
                }],
            })
        };
        let names = firing.join("|");
        let watched = format!("{names}|{quiet}");
        let seen = fired(&watched, Discovery::Static.job());
        let seen = format!("max by (alertname) ({seen})");
        let rules = rules_named(&watched);
        let series = Discovery::Static.series(moments, &rules);
        promtool::passes(&rules, &test(series, seen, 1));
        if !firing.is_empty() {
            let extra = extra_rows("alertname", |job| fired(&names, job));
            let rules = rules_named(&names);
            promtool::passes(&rules, &test(two_clusters(moments, &rules), extra, 0));
        }
        self.0.extend(firing);
    }
}

#[test]
#[ignore = "needs promtool: scripts/test-long system"]
fn each_rule_fires_in_its_state() {
    Command::new("promtool")
        .arg("--version")
        .output()
        .expect("promtool is installed");
    let fired: BTreeSet<_> = std::thread::scope(|scope| {
        let plays = [
            elections,
            bad_hardware,
            hung_disk,
            one_node,
            backups,
            incident,
        ]
        .map(|play| {
            scope.spawn(move || {
                let mut fired = Fired::default();
                play(&mut fired);
                fired.0
            })
        });
        plays
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect()
    });
    let rules = deploy("monitoring/alerts.yaml");
    let all = rules
        .lines()
        .filter_map(|it| it.trim().strip_prefix("- alert: Biplane"));
    assert_eq!(fired, all.collect());
}

fn elections(fired: &mut Fired) {
    let cluster = &mut Deployment::new(Setup::new(3));
    cluster.open_shop();
    cluster.wait_status(0);
    fired.expect(&[scrapes(cluster)], &[], ".*");
    // Of a refused scrape Prometheus keeps only that it failed.
    let mut refused = scrapes(cluster);
    refused[cluster.primary()] = "up 0\n".to_owned();
    fired.expect(&[refused], &["NodeDown"], ".*");

    let mut moments = Vec::new();
    for round in 0..8 {
        if round > 0 {
            cluster.call("DELETE", &format!("{TOPICS}/again"), &Value::Null);
        }
        cluster.create_topic("again", "persisted");
        cluster.wait_sum(0, "biplane_partition_groups{state=\"normal", |it| it == 2.0);
        moments.push(scrapes(cluster));
    }
    assert!(cluster.sum(0, "biplane_partition_view_max").unwrap() > 7.0);
    fired.expect(&moments, &[], "ViewsChange");
    for _ in 0..6 {
        let next = (cluster.primary() + 1) % 3;
        cluster.call("PUT", &format!("/cluster/primary/{next}"), &Value::Null);
        cluster.wait_sum(next, "biplane_partition_groups_led ", |it| it == 2.0);
        moments.push(scrapes(cluster));
    }
    fired.expect(&moments[7..], &["ViewsChange"], "");
    assert!(
        cluster
            .sum(0, "biplane_view_changes_total{scope=\"partitions")
            .unwrap()
            >= 6.0
    );

    cluster.wait_status(0);
    let primary = cluster.primary();
    let [_, first, second] = cluster.all_from(primary)[..] else {
        unreachable!()
    };
    cluster.kill(&[first]);
    cluster.wait_sum(primary, "biplane_link_up", |it| it == 1.0);
    cluster.wait_all_ready();
    fired.expect(&[scrapes(cluster)], &["NodeDown", "LinkDown"], "NoPrimary");
    cluster.kill(&[second]);
    cluster.wait_sum(primary, "biplane_ready", |it| it == 0.0);
    let alone = scrapes(cluster);
    fired.expect(
        std::slice::from_ref(&alone),
        &["NoPrimary", "NotReady"],
        "HandshakesFail",
    );

    let failures = "biplane_mesh_events_total{kind=\"handshakes_failed";
    let before = cluster.sum(primary, failures).unwrap();
    cluster.set(first, SECRET_VARIABLE, &"another secret, ".repeat(2));
    cluster.start(first);
    cluster.wait_sum(primary, failures, |it| it > before + 10.0);
    cluster.kill(&[first]);
    fired.expect(&[alone, scrapes(cluster)], &["HandshakesFail"], "");
    cluster.kill(&[primary]);
    fired.expect(&[scrapes(cluster)], &["ScrapesFail"], "NoPrimary");
}

fn bad_hardware(fired: &mut Fired) {
    let shim = Shim::new();
    // Node 0 stays the primary, and goes on sending to a node that does not answer.
    let timers = "heartbeat_timeout = \"60s\"\ncommit_broadcast_interval = \"100ms\"\n\
                  repair_gap_debounce_interval = \"50s\"\nrepair_chunk_max = 8";
    let cluster = &mut Deployment::new(Setup {
        proxies: true,
        timers,
        ..Setup::new(3)
    });
    cluster.preload(2, &shim.variables());
    cluster.set_all("IGGY_MESSAGE_BUS_PEER_QUEUE_CAPACITY", "16");
    cluster.open_shop();
    cluster.create_topic("orders", "persisted");
    let raw = &mut cluster.raw(0);
    cluster.send(raw, "orders", 0, &[9]);
    cluster.wait_sum(2, "biplane_topic_messages", |it| it == 1.0);

    let well = scrapes(cluster);
    cluster.wait("a slow sync", |it| {
        shim.hang_syncs(true);
        it.send(raw, "orders", 0, &[9]);
        std::thread::sleep(Duration::from_millis(500));
        shim.hang_syncs(false);
        let syncs = |le| {
            it.sum(
                2,
                &format!("biplane_disk_sync_seconds_bucket{{of=\"redo\",le=\"{le}"),
            )
        };
        ensure(syncs("+Inf")? > syncs("0.25")?, "all were fast")
    });
    let mut moments = vec![well.clone(), scrapes(cluster)];
    fired.expect(&moments, &["DiskSlow"], "FallsBehind|FramesCorrupted");

    // Node 2 loses a prepare, and no request for a repair gets out.
    cluster.wait("a gap", |it| {
        it.block_inbound(&[2]);
        it.send(raw, "orders", 0, &[9; 3]);
        it.reset_links(&[2]);
        it.block_inbound(&[]);
        for node in it.all() {
            it.wait_sum(node, "biplane_link_up", |links| links == 2.0);
        }
        it.hold_links(|from, _| from == 2);
        it.send(raw, "orders", 0, &[9; 3]);
        std::thread::sleep(Duration::from_millis(300));
        ensure(it.sum(2, "biplane_partition_lag_operations")? > 3.0, "none")
    });
    let mut lag = 0.0;
    for _ in 0..8 {
        cluster.send(raw, "orders", 0, &[9]);
        lag = cluster.wait_sum(2, "biplane_partition_lag_operations", |it| it > lag);
        moments.push(scrapes(cluster));
    }
    fired.expect(&moments, &["FallsBehind"], "");

    cluster.block_inbound(&[2]);
    cluster.wait("a full queue", |it| {
        it.send(raw, "orders", 1, &[SEGMENT / 2; 2]);
        let dropped = "biplane_mesh_events_total{kind=\"dropped_queue_full";
        ensure(it.sum(0, dropped)? + it.sum(1, dropped)? > 0.0, "no drop")
    });
    cluster.block_inbound(&[]);
    shim.set_clock_ahead(30);
    cluster.wait("a corrupted frame", |it| {
        it.corrupt_frame(0, 1);
        ensure(it.sum(1, "biplane_seal_failures_total")? > 0.0, "none")
    });
    cluster.wait_sum(2, "biplane_warnings{warning=\"clock_skew", |it| it > 0.0);
    let firing = ["FramesDropped", "FramesCorrupted", "NodesDisagree"];
    fired.expect(&[well, scrapes(cluster)], &firing, "");
}

fn backups(fired: &mut Fired) {
    const COMPLETED: &str = "biplane_backup_completed_timestamp_seconds";
    let mut site = Site::with_topics(1);
    site.cluster.issue_access_token(0);
    // Also what a node shows after a restart.
    let without = scrapes(&mut site.cluster);
    succeeds(&mut site.backup(&site.path("backup")));
    let completed = site.cluster.sum(0, COMPLETED).unwrap();
    assert!(completed > 0.0);
    let hours_ago = |hours: f64| vec![format!("{COMPLETED} {}", completed - hours * 3600.0)];
    fired.expect(&[hours_ago(25.0), without.clone()], &[], "BackupOverdue");
    fired.expect(&[hours_ago(25.8), without.clone()], &["BackupOverdue"], "");
    fired.expect(
        &[hours_ago(30.0), scrapes(&mut site.cluster)],
        &[],
        "BackupOverdue",
    );
    fired.expect(&[without, Vec::new()], &["TargetsGone"], ".*");
    let current = standby_gauges(&site);
    let standby_at = |seconds: f64| {
        [vec![format!(
            "biplane_standby_current_timestamp_seconds {seconds}"
        )]]
    };
    fired.expect(&[vec![linted(current)]], &[], "StandbyOld");
    fired.expect(&standby_at(completed - 6.0 * 3600.0), &["StandbyOld"], ".*");
    assert!(command(&site, 0, &["freeze"]).0);
    fired.expect(&[scrapes(&mut site.cluster)], &["Frozen"], "NotReady");

    // These are series of kube-state-metrics, so they are made up.
    let job = r#"{cronjob="biplane-backup"}"#;
    let created = format!("kube_cronjob_created{job} -100000");
    let succeeded = format!("{created}\nkube_cronjob_status_last_successful_time{job} 1");
    fired.expect(&[vec![created]], &["BackupNeverSucceeded"], ".*");
    fired.expect(&[vec![succeeded]], &[], ".*");
}

fn hung_disk(fired: &mut Fired) {
    let shim = Shim::new();
    let node = &mut Deployment::new(Setup::new(1));
    node.preload(0, &shim.variables());
    node.set(0, "IGGY_PARTITION_SYNC_DELAY", "2s");
    node.open_shop();
    node.create_topic("orders", "replicated");
    let raw = &mut node.raw(0);
    let well = scrapes(node);
    // The hang begins within the sync delay. The send comes first, because with forced compression
    // it may have to expand its segment, which takes syncs.
    node.send(raw, "orders", 0, &[9]);
    shim.hang_syncs(true);
    node.wait_sum(0, "biplane_disk_behind_seconds_total", |seconds| {
        seconds > 5.0
    });
    fired.expect(&[well, scrapes(node)], &["DiskBehind"], "");
    shim.hang_syncs(false);
}

fn one_node(fired: &mut Fired) {
    let node = &mut Deployment::new(Setup::new(1));
    node.open_shop();
    node.create_topic("orders", "replicated");
    let raw = &mut node.raw(0);
    node.send(raw, "orders", 0, &[9, SEGMENT, 9]);
    node.store_offset("orders", 0, "7", 0);
    node.wait_ready(0);
    fired.expect(&[scrapes(node)], &[], ".*");
    let batch = json!({
        "partitioning": { "kind": "partition_id", "value": "AAAAAA==" },
        "messages": vec![json!({ "payload": "eA==" }); 10_000],
    });
    node.call("POST", &format!("{TOPICS}/orders/messages"), &batch);
    node.expire("orders");
    node.wait_sum(0, "biplane_warnings", |it| it > 0.0);
    let behind = scrapes(node);
    let nameless = behind[0].lines().filter(|it| !it.contains("shop"));
    for page in [Vec::from_iter(nameless).join("\n"), behind[0].clone()] {
        fired.expect(&[vec![page]], &["ConsumerLags", "RetentionBlocked"], ".*");
    }

    node.stop_all();
    let offset = node
        .data(0)
        .join("streams/0/topics/0/partitions/0/offsets/consumers/7");
    fs::write(offset, [1; 16]).unwrap();
    let certificate = Certificate::issue(node.folder(), "short", "127.0.0.1", 3, None);
    node.set(0, "IGGY_TCP_TLS_ENABLED", "true");
    node.set(
        0,
        "IGGY_TCP_TLS_CERT_FILE",
        certificate.cert.to_str().unwrap(),
    );
    node.set(
        0,
        "IGGY_TCP_TLS_KEY_FILE",
        certificate.key.to_str().unwrap(),
    );
    node.start(0);
    node.wait_sum(0, "biplane_possible_losses_total", |it| it > 0.0);
    fs::write(&certificate.key, "").unwrap();
    node.wait_sum(0, "biplane_warnings{warning=\"reload_failed", |it| it > 0.0);
    let firing = [
        "PossibleLoss",
        "DataDamaged",
        "CertificateExpires",
        "ReloadFailed",
    ];
    fired.expect(&[scrapes(node)], &firing, "");

    node.stop_all();
    node.set(0, "IGGY_TCP_TLS_ENABLED", "false");
    node.set(0, "IGGY_PARTITION_MIN_FREE_SPACE", "1000000 GB");
    node.start(0);
    node.wait_sum(0, "biplane_needs_operator", |it| it > 0.0);
    fired.expect(&[scrapes(node)], &["DiskFull", "NeedsOperator"], "");

    // These are the node exporter's series, so they are made up.
    let disk = |free| {
        let at = "_bytes{mountpoint=\"/var/lib/biplane\"}";
        [vec![format!(
            "node_filesystem_avail{at} {free}\nnode_filesystem_size{at} 100"
        )]]
    };
    fired.expect(&disk(11), &[], ".*");
    fired.expect(&disk(9), &["DiskFills"], ".*");
}

#[test]
#[ignore = "needs promtool: scripts/test-long system"]
fn the_certificate_alert_waits_until_a_renewal_is_overdue() {
    let hours = time::Duration::hours;
    for (lifetime, left, fires) in [
        (24, 8, false),
        (7 * 24, 7 * 24, false),
        (7 * 24, 56, false),
        (7 * 24, 36, true),
        (7 * 24, -1, true),
        (90 * 24, 15 * 24, false),
        (90 * 24, 13 * 24, true),
    ] {
        let node = &mut Deployment::new(Setup::new(1));
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = time::OffsetDateTime::now_utc() + hours(left);
        params.not_before = params.not_after - hours(lifetime);
        let key = rcgen::KeyPair::generate().unwrap();
        let files = ["0.cert", "0.key"].map(|name| node.folder().join(name));
        fs::write(&files[0], params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&files[1], key.serialize_pem()).unwrap();
        node.use_files(0, &["WEBSOCKET_TLS"]);
        node.set(0, "IGGY_WEBSOCKET_ENABLED", "true");
        node.set(0, "IGGY_WEBSOCKET_ADDRESS", "127.0.0.1:0");
        node.open_shop();
        let pages = scrapes(node);
        let alert = ["CertificateExpires"];
        let firing = if fires { &alert[..] } else { &[] };
        Fired::default().expect(std::slice::from_ref(&pages), firing, alert[0]);
        if left == 13 * 24 {
            // An earlier release has no such series.
            let older = pages[0].replace("certificate_lifetime", "other");
            Fired::default().expect(&[vec![older]], &alert, "");
        }
    }
}

fn incident(fired: &mut Fired) {
    let node = &mut Deployment::new(Setup::new(1));
    node.open_shop();
    node.create_topic("orders", "persisted");
    let well = scrapes(node);
    node.create_topic("brief", "persisted");
    let raw = &mut node.raw(0);
    node.send(raw, "brief", 0, &[9, 9]);
    node.store_offset("brief", 0, "7", 0);
    let limits = json!({ "message_expiry": 1_000_000, "retention_mode": "strict" });
    node.call("PUT", &format!("{TOPICS}/brief"), &limits);
    node.wait_sum(0, "biplane_retention_skipped_messages_total", |it| {
        it == 1.0
    });
    fired.expect(
        &[well.clone(), scrapes(node)],
        &["UnreadMessagesDeleted"],
        ".*",
    );

    for _ in 0..30 {
        node.get(0, "/streams", Some("guessed")).unwrap();
    }
    fired.expect(&[well, scrapes(node)], &["AccessRefused"], "GroupStalled");

    for (name, days, firing) in [("distant", 8, &[][..]), ("soon", 6, &["TokenExpires"])] {
        let body = json!({ "name": name, "expiry": days * 86_400_000_000_u64 });
        let created = node.call("POST", "/personal-access-tokens", &body);
        let token = Credential::Token(created["token"].as_str().unwrap().to_owned());
        let _client = RawClient::login_with(node.address(0), &token).unwrap();
        fired.expect(&[scrapes(node)], firing, "TokenExpires");
    }

    node.call(
        "POST",
        &format!("{TOPICS}/orders/consumer-groups"),
        &json!({ "name": "idle" }),
    );
    let raw = &mut node.raw(0);
    node.send(raw, "orders", 0, &[9]);
    node.wait_sum(0, "biplane_consumer_stalled_seconds", |seconds| {
        seconds > 0.0
    });
    let brief = scrapes(node);
    // Each second becomes a thousand.
    let stretch = |line: &str| {
        if line.starts_with("biplane_consumer_stalled") {
            format!("{line}000\n")
        } else {
            format!("{line}\n")
        }
    };
    let lines = brief[0].lines().map(stretch);
    let nameless: String = lines
        .clone()
        .filter(|line| !line.contains("shop"))
        .collect();
    for page in [lines.collect(), nameless] {
        fired.expect(&[vec![page]], &["GroupStalled"], "ConsumerLags");
    }
    fired.expect(&[brief], &[], "GroupStalled");
}
