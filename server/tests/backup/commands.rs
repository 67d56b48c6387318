//! The operator's other commands refuse what cannot be meant, and end when they are told to.

use std::net::TcpListener;
use std::process::Command;

use rustix::process::Signal;

use super::site::{Site, assert_says, ends_with, succeeds};
use crate::support::ports::ClaimedPort;
use crate::support::{PASSWORD, TestFolder, USER, server};

fn biplane(words: &str) -> Command {
    let mut command = server::program();
    command.args(words.split(' ')).env_remove("BIPLANE_TOKEN");
    command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
    command
}

#[test]
fn what_cannot_be_meant_is_refused() {
    let mut site = Site::with_topics(1);
    let address = site.cluster.ports(0).http.address;
    let told = ends_with(1, &mut biplane(&format!("drain --address {address}")));
    assert_says(&told, "single node");
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    for words in [
        "force-lead 9/9/9",
        "force-lead 0/0/3",
        "accept-damage 9/9/9",
    ] {
        let told = ends_with(1, biplane(&format!("recover {words} --data")).arg(&data));
        assert_says(&told, "check the numbers");
    }
    ends_with(
        1,
        biplane("recover force-lead --config none --data").arg(&data),
    );
    // As after `recover rejoin`.
    std::fs::write(data.join("metadata/recovering"), "").unwrap();
    ends_with(1, biplane("recover force-lead 9/9/9 --data").arg(&data));
    assert!(!data.join("force-lead.order").exists());
    // Never written to, so it has no directory.
    succeeds(biplane("recover force-lead 0/1/2 --data").arg(&data));
}

#[test]
fn a_timeout_ends_the_wait_for_a_silent_node() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let flags = format!("--address {} --timeout", silent.local_addr().unwrap());
    for words in ["status", "drain", "lead 1", "evict"] {
        let told = ends_with(1, &mut biplane(&format!("{words} {flags} 100ms")));
        assert_says(&told, "within --timeout");
        ends_with(2, &mut biplane(&format!("{words} {flags} 0")));
    }
    // Its own limit for an answer is 35 s.
    let folder = TestFolder::new();
    let mut backup = biplane(&format!("backup {flags} 100ms"));
    let mut backup = backup.arg(folder.path()).spawn().unwrap();
    let exit = crate::support::wait_until("the end", crate::support::deployment::LIMIT / 4, || {
        backup.try_wait().unwrap().ok_or_else(String::new)
    });
    assert_eq!(exit.code(), Some(1));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_may_stop_only_while_a_majority_is_ready_without_it() {
    let mut site = Site::with_topics(3);
    let config = site.path("node-2.toml");
    let may_stop = |flags: &str| {
        let mut command = biplane(&format!("may-stop --replica-id {flags} --config"));
        command.arg(&config).env("IGGY_ENV_PATH", "/dev/null");
        command
    };
    succeeds(&mut may_stop("2 --timeout 2m"));
    ends_with(1, &mut may_stop("3"));
    site.cluster.signal(1, Signal::STOP);
    ends_with(3, &mut may_stop("2 --timeout 300ms"));
    site.cluster.kill(&[1]);
    assert_says(&ends_with(3, &mut may_stop("2")), "does not answer");
    succeeds(&mut may_stop("1 --timeout 2m"));

    // It runs, and cannot refill.
    site.cluster.stop(&[0]);
    site.cluster.wipe(1);
    site.cluster.start(1);
    site.cluster
        .wait("HTTP", |it| it.get(1, "/health/live", None));
    assert_says(&ends_with(3, &mut may_stop("2")), "not ready");
    let mut waiting = may_stop("2 --timeout 2m").spawn().unwrap();
    site.cluster.start(0);
    assert!(waiting.wait().unwrap().success());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_may_stop_while_a_rolling_restart_moves_the_http_ports() {
    let mut site = Site::with_topics(3);
    let moved = [(); 3].map(|()| ClaimedPort::any());
    for node in site.cluster.all() {
        let mut text = std::fs::read_to_string(site.path(&format!("node-{node}.toml"))).unwrap();
        for (other, new) in moved.iter().enumerate() {
            let old = site.cluster.ports(other).http.port();
            text = text.replace(
                &format!("http = {old},"),
                &format!("http = {},", new.port()),
            );
            text = text.replace(&format!(":{old}\""), &format!(":{}\"", new.port()));
        }
        site.cluster.configure(node, &text);
    }
    let may_stop = |site: &Site, node: usize, timeout: &str| {
        let mut command = biplane(&format!("may-stop --replica-id {node} --timeout {timeout}"));
        command.arg("--config");
        command.arg(site.path(&format!("node-{node}.toml")));
        command.arg("--data").arg(site.cluster.data(node));
        command.env("IGGY_ENV_PATH", "/dev/null");
        command
    };
    for node in site.cluster.all() {
        succeeds(&mut may_stop(&site, node, "2m"));
        site.cluster.stop(&[node]);
        ends_with(3, &mut may_stop(&site, (node + 1) % 3, "300ms"));
        site.cluster.start(node);
    }
}
