//! `biplane consume --exec`.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::Shop;
use crate::support::deployment::Setup;

impl Shop {
    /// Returns the exit code, and the standard error.
    fn exec(&self, command: &str, more: &[&str]) -> (i32, String) {
        let words = [
            "consume", "shop", "orders", "--group", "new", "--exec", command,
        ];
        let output = self.command(&words).args(more).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    fn dead_letters(&self) -> Vec<Value> {
        let output = self
            .command(&["consume", "shop", "failed", "--json"])
            .output()
            .unwrap();
        let lines = String::from_utf8(output.stdout).unwrap();
        Vec::from_iter(
            lines
                .lines()
                .map(|line| serde_json::from_str(line).unwrap()),
        )
    }
}

#[test]
fn a_message_is_acknowledged_only_after_exit_code_0_and_stays_text() {
    let shop = Shop::new(Setup::new(1), 1);
    std::fs::write(
        shop.cluster.folder().join("input"),
        "$(touch run)\n'; touch run\n",
    )
    .unwrap();
    let input = std::fs::File::open(shop.cluster.folder().join("input")).unwrap();
    let mut produce = shop.command(&["produce", "shop", "orders", "--key", "`touch run`"]);
    assert!(produce.stdin(input).output().unwrap().status.success());
    let log = r#"echo "$MESSAGE_PARTITION $MESSAGE_OFFSET $MESSAGE_KEY $(cat)" >>log"#;

    let (code, told) = shop.exec(
        &format!("{log}; test $MESSAGE_OFFSET = 0"),
        &["--retries", "1"],
    );
    assert!(
        code == 1 && told.contains("code 1 at partition 0, offset 1"),
        "{told}"
    );
    assert_eq!(shop.exec(log, &["--count", "1"]).0, 0);
    let second = "0 1 `touch run` '; touch run\n";
    assert_eq!(
        shop.written("log"),
        format!("0 0 `touch run` $(touch run)\n{}", second.repeat(3))
    );
    assert!(!shop.cluster.folder().join("run").exists());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_failing_message_becomes_a_dead_letter_but_a_typo_makes_none() {
    let shop = Shop::new(Setup::new(1), 1);
    shop.send(0, &[b"\xff", b"slow", b"good"]);
    let options = [
        "--retries",
        "0",
        "--dead-letter",
        "shop/failed",
        "--count",
        "3",
    ];
    let (code, told) = shop.exec("./no-such-program", &options);
    assert!(code == 1 && told.contains("code 127"), "{told}");
    for target in ["shop/orders", "shop/missing", "failed"] {
        assert_eq!(
            shop.exec("touch run", &["--dead-letter", target]).0,
            1,
            "{target}"
        );
    }
    assert!(shop.dead_letters().is_empty() && !shop.cluster.folder().join("run").exists());

    let command = "case $MESSAGE_OFFSET in 0) exit 7;; 1) sleep 600;; esac";
    let (code, told) = shop.exec(command, &[&options[..], &["--exec-timeout", "1s"]].concat());
    assert_eq!(code, 0, "{told}");
    let [failed, slow] = &shop.dead_letters()[..] else {
        panic!("two dead letters: {told}");
    };
    assert_eq!(failed["payload_base64"], "/w==");
    assert_eq!(failed["headers"]["biplane-exit-code"], "7");
    assert_eq!(slow["headers"]["biplane-exit-code"], "timeout");
    assert_eq!(slow["headers"]["biplane-origin-offset"], "1");
    assert_eq!(slow["headers"]["biplane-origin-topic"], "orders");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_without_follow_outlasts_the_lease_of_a_killed_worker() {
    let shop = Shop::new(Setup::new(1), 1);
    shop.send(0, &[b"left"]);
    shop.fetch(0, "lease=5");
    let words = [
        "consume", "shop", "orders", "--group", "billing", "--exec", "cat",
    ];
    let output = shop.command(&words).output().unwrap();
    assert!(
        output.status.success() && output.stdout == b"left",
        "{output:?}"
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_run_without_follow_outlasts_any_lease_that_a_silent_node_may_have() {
    const LEASE: Duration = Duration::from_secs(15);
    let mut shop = Shop::new(Setup::new(3), 1);
    shop.send(0, &[b"only"]);
    let backup = (shop.cluster.primary() + 1) % 3;
    shop.cluster.kill(&[backup]);
    let started = Instant::now();
    let (code, told) = shop.exec("cat >>log", &[]);
    assert_eq!((code, &*shop.written("log")), (0, "only"), "{told}");
    assert!(started.elapsed() >= LEASE, "it has ended early");
}
