//! `biplane bench produce --light`.

use serde_json::Value;

use crate::support::deployment::{Deployment, Setup, success};
use crate::support::{PASSWORD, ensure, server};

fn node() -> Deployment {
    let mut node = Deployment::new(Setup::new(1));
    node.start(0);
    node.wait_ready(0);
    node.renew_token(0);
    node
}

fn get(node: &Deployment, target: &str) -> Value {
    node.get_as_root(0, target)
        .and_then(success)
        .unwrap()
        .json()
}

/// Returns the sends that the load reports. On a starved machine there may be none.
fn light_load(node: &Deployment, more: &str) -> u64 {
    let words = "bench produce --light --producers 3 --batch 1 --size 100 --seconds 0.2 \
                 --warmup 0 --no-probes --json -";
    let output = server::program()
        .args(words.split_whitespace().chain(more.split_whitespace()))
        .args(["--address", &node.address(0).to_string()])
        .env("BIPLANE_PASSWORD", PASSWORD)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["light_client_cpu_seconds"].is_f64(), "{report}");
    report["produce"]["requests"].as_u64().unwrap()
}

#[test]
fn the_light_client_sends_to_all_partitions_in_turn_and_counts_each_send() {
    for protocol in ["0.11", "0.12"] {
        let mut node = node();
        let more = format!("--streams 2 --partitions 4 --keep --protocol {protocol}");
        // Each partition gets one send before the load.
        let sends = light_load(&node, &more) + 8;
        let expected: Vec<_> = (0..8)
            .map(|turn| Some((sends - turn).div_ceil(8)))
            .collect();
        node.wait("an even share of the sends in each partition", |node| {
            let topics = [0, 1].map(|stream| get(node, &format!("/streams/{stream}/topics/0")));
            let count =
                |turn: usize| topics[turn % 2]["partitions"][turn / 2]["messages_count"].as_u64();
            let stored: Vec<_> = (0..8).map(count).collect();
            ensure(stored == expected, format!("{stored:?} of {sends}"))
        });
        assert_eq!(get(&node, "/personal-access-tokens"), Value::Array(vec![]));
    }
}

#[test]
fn the_light_client_keeps_below_its_rate_and_removes_its_stream() {
    let node = node();
    // A send is due every 125 ms, and at the lowest rate only the first is.
    assert!(light_load(&node, "--rate 0.0008") <= 2);
    assert!(light_load(&node, "--rate 1e-300") <= 1);
    assert_eq!(get(&node, "/streams"), Value::Array(vec![]));
}
