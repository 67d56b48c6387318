//! `biplane bench` in client protocol 0.12. Only that it measures is checked, never a speed.

use serde_json::Value;

use super::ready;
use crate::support::deployment::Setup;
use crate::support::ports::HeldPorts;
use crate::support::{PASSWORD, TestFolder, server};

fn succeeds(command: &mut std::process::Command) -> String {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_load_of_the_new_protocol_finds_the_primary_and_its_consumers_wait() {
    let (mut cluster, _) = ready(Setup::new(3), &[]);
    let words = "bench latency --protocol 0.12 --batch 1 --size 100 --rate 0.001 --seconds 3 \
                 --warmup 0 --no-probes --json - --address";
    let report = succeeds(
        server::program()
            .args(words.split_whitespace())
            .arg(cluster.address(1).to_string())
            .env("BIPLANE_PASSWORD", PASSWORD),
    );
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["protocol"], "0.12");
    let consumed = |figure: &str| report["consume"][figure].as_u64().unwrap();
    assert!(consumed("messages") > 0, "{report}");
    // An empty read takes its whole wait of half a second.
    assert!(consumed("empty_polls") <= 7, "{report}");
    cluster.stop_all();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_comparison_of_protocols_gives_each_ratio_and_leaves_nothing() {
    let folder = TestFolder::new();
    let shape = [0, 100, 200, 300, 1_000].map(|it| [it, it + 1, it + 2]);
    let port = HeldPorts::shaped(shape.as_flattened()).ports[0];
    let words =
        "bench protocols --repetitions 1 --seconds 0.1 --fill 1 --idle-consumers 11 --wait 1";
    let table = succeeds(
        server::program()
            .args(words.split(' '))
            .args(["--base-port", &port.to_string(), "--folder"])
            .arg(folder.path()),
    );
    assert_eq!(table.matches("(target ").count(), 5, "{table}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}
