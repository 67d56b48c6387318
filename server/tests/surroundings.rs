//! Nodes with failing name servers, and in a container. `surroundings/shim.c` stands in for both.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::support::deployment::{Deployment, Setup, success};
use crate::support::server;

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
    let compiled = Command::new(std::env::var_os("CC").unwrap_or("cc".into()))
        .args(["-shared", "-fPIC", "-Wall", "-o"])
        .arg(cluster.folder().join("shim.so"))
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/surroundings/shim.c"
        ))
        .arg("-ldl")
        .status();
    assert!(compiled.expect("a C compiler").success());
    for (variable, value) in variables(&cluster) {
        cluster.set_all(variable, &value);
    }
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
        .env("IGGY_ENV_PATH", cluster.folder().join("none.env"))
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
            (found == expected)
                .then_some(())
                .ok_or(format!("{found:?}"))
        });
    }
}
