//! Nodes with failing name servers, and in a container. `surroundings/shim.c` stands in for both.

mod file_systems;

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::backup::site::{assert_says, ends_with, succeeds};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::files::compile_library;
use crate::support::{ensure, server};

const NAME: &str = "names/node.test";

fn variables(cluster: &Deployment) -> [(&'static str, String); 2] {
    let folder = cluster.folder().display();
    [
        ("LD_PRELOAD", format!("{folder}/shim.so")),
        ("SURROUNDINGS", folder.to_string()),
    ]
}

/// The roster gives every node as `node.test`.
fn surrounded(setup: Setup) -> Deployment {
    let mut cluster = Deployment::new(setup);
    compile_library("surroundings/shim.c", &cluster.folder().join("shim.so"));
    cluster.preload_all(&variables(&cluster));
    cluster.edit_configs(|text| text.replace("ip = \"127.0.0.1\"", "ip = \"node.test\""));
    cluster
}

fn put(cluster: &Deployment, file: &str, text: &str) {
    let path = cluster.folder().join(file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn writes_are_forwarded_and_links_return_while_the_name_servers_fail() {
    let mut cluster = surrounded(Setup {
        proxies: true,
        ..Setup::new(3)
    });
    put(&cluster, NAME, "127.0.0.1");
    cluster.start_all();
    cluster.wait_all_ready();
    let token = cluster.renew_token(0);
    let mut streams = 0;
    let mut write_everywhere = |cluster: &mut Deployment| {
        for node in cluster.all() {
            cluster.wait("a write", |cluster| {
                streams += 1;
                let body = json!({ "name": format!("s{streams}") });
                success(cluster.post(node, "/streams", Some(&token), &body)?)
            });
        }
    };
    fs::remove_file(cluster.folder().join(NAME)).unwrap();
    write_everywhere(&mut cluster);
    cluster.reset_links(&[0, 1, 2]);
    write_everywhere(&mut cluster);
    cluster.wait("a warning", |cluster| {
        cluster
            .log(0)
            .find("keeping its last address")
            .ok_or_else(String::new)
    });

    put(&cluster, NAME, "silent");
    cluster.reset_links(&[0, 1, 2]);
    write_everywhere(&mut cluster);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_join_and_may_stop_without_waiting_for_the_search_of_one_domain_after_another() {
    let mut cluster = surrounded(Setup::new(3));
    put(
        &cluster,
        "etc/resolv.conf",
        "search a.test b.test c.test\noptions ndots:5\n",
    );
    // The system's own search never ends. The second domain wins over the quicker third.
    put(&cluster, NAME, "silent");
    put(&cluster, "names/node.test.b.test.", "127.0.0.1 1");
    put(&cluster, "names/node.test.c.test.", "127.0.0.9");
    cluster.start_all();
    cluster.wait_all_ready();

    // This is longer than the time that `may-stop` gives a node to answer.
    put(&cluster, "names/node.test.b.test.", "127.0.0.1 3");
    let output = server::program()
        .args([
            "may-stop",
            "--replica-id",
            "0",
            "--timeout",
            "2m",
            "--config",
        ])
        .arg(cluster.folder().join("node-0.toml"))
        .env("IGGY_ENV_PATH", "/dev/null")
        .envs(variables(&cluster))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[cfg(not(biplane_portable))]
fn stats_give_the_memory_of_the_container() {
    let mut node = surrounded(Setup::new(1));
    for (file, name, mebibytes) in [
        ("pod/own/memory.max", "", 256),
        ("pod/own/memory.current", "", 250),
        ("pod/own/memory.stat", "inactive_file ", 58),
        ("pod/roomy/memory.high", "", 300),
        ("pod/memory.max", "", 512),
        ("pod/memory.current", "", 432),
        ("memory/memory.limit_in_bytes", "", 128),
        ("memory/memory.usage_in_bytes", "", 128),
        ("memory/memory.stat", "total_active_file ", 32),
    ] {
        put(
            &node,
            &format!("sys/fs/cgroup/{file}"),
            &format!("{name}{}\n", mebibytes << 20),
        );
    }
    node.start(0);
    node.renew_token(0);
    for (membership, expected) in [
        ("0::/pod/own", [256, 64]),
        ("0::/pod/roomy", [300, 80]),
        ("4:memory:/docker/own", [128, 32]),
    ] {
        put(&node, "proc/self/cgroup", membership);
        node.wait(membership, |node| {
            let stats = success(node.get_as_root(0, "/stats")?)?.json();
            let found = ["total_memory", "available_memory"].map(|key| {
                let size: iggy::prelude::IggyByteSize =
                    stats[key].as_str().unwrap().parse().unwrap();
                size.as_bytes_u64() >> 20
            });
            ensure(found == expected, format!("{found:?}"))
        });
    }
}

/// A command of root, with the cluster's name servers.
fn command(cluster: &Deployment, words: &str, address: &str) -> Command {
    let mut command = server::program();
    command.args(words.split(' ')).args(["--address", address]);
    command.args([
        "--username",
        crate::support::USER,
        "--password",
        crate::support::PASSWORD,
    ]);
    command
        .env_remove("BIPLANE_TOKEN")
        .env("BIPLANE_HOME", cluster.folder().join("home"));
    command.envs(variables(cluster));
    command
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_command_uses_every_address_of_a_name_and_follows_it_when_it_moves() {
    let mut node = surrounded(Setup::new(1));
    node.start(0);
    node.wait_all_ready();
    let port = node.ports(0).http.address.port();
    let address = format!("front.test:{port}");
    put(&node, "names/front.test", "127.0.0.9,127.0.0.1");
    succeeds(&mut command(&node, "topic create s t", &address));
    assert_says(
        &ends_with(1, &mut command(&node, "drain", &address)),
        "about one node",
    );

    put(&node, "names/front.test", "127.0.0.1");
    let produce = |node: &Deployment, line: &str| {
        put(node, "input", line);
        let input = fs::File::open(node.folder().join("input")).unwrap();
        let output = command(node, "produce s t", &address)
            .stdin(input)
            .output()
            .unwrap();
        ensure(output.status.success(), format!("{output:?}"))
    };
    produce(&node, "before the move").unwrap();
    let mut consumer = Background::start(&mut command(
        &node,
        "consume s t --from start --follow",
        &address,
    ));
    consumer.wait_for("before the move", 1);
    node.stop_all();
    node.set(0, "IGGY_HTTP_ADDRESS", &format!("127.0.0.7:{port}"));
    put(&node, "names/front.test", "127.0.0.7");
    node.start(0);
    node.wait("a send", |node| produce(node, "after the move"));
    consumer.wait_for("after the move", 1);
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_command_at_the_tcp_port_waits_for_no_timeout() {
    let mut node = surrounded(Setup::new(1));
    node.start(0);
    node.wait_all_ready();
    for words in ["topic list", "status"] {
        let began = Instant::now();
        let output = command(&node, words, &node.address(0).to_string())
            .output()
            .unwrap();
        assert!(!output.status.success());
        assert_says(&crate::support::dev_cluster::text(&output), "answer");
        assert!(began.elapsed() < Duration::from_secs(4), "{words}");
    }
}
