//! `consume` writes large messages in pieces.

use std::io::Read as _;
use std::process::{Command, Stdio};

use base64ct::{Base64, Encoding as _};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::site::{Site, isolate, printed};

#[test]
fn the_pieces_of_a_message_join_without_a_seam() {
    let site = Site::start(1);
    let text = "a€\u{1f600}\"ö".repeat(30_000);
    let binary = [text.as_bytes(), b"\xff"].concat();
    site.produce(
        "s t --create",
        [text.as_bytes(), b"\nb\n", &binary].concat(),
    );
    let lines = site.run("consume s t --json");
    let messages = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    let messages: Vec<Value> = messages.collect();
    assert!(messages[0]["payload"] == text && messages[1]["payload"] == "b");
    assert!(messages[2]["payload_base64"] == Base64::encode_string(&binary));
    assert!(site.run("consume s t --json --group g") == lines);
    assert_eq!(site.run("consume s t --group g"), "");
    let (_, screen) = site.on_terminal(&site.command("consume s t --from 2"), "", "");
    assert!(screen == format!("{text}\\xff\r\n"));
}

#[test]
fn a_member_that_stops_within_a_message_stores_only_whole_ones() {
    let site = Site::start(1);
    let lines = ["a", "b", "c"].map(|letter| letter.repeat(900_000) + "\n");
    site.produce("s t --create", lines.concat());
    let mut member = site.command("consume s t --group g --follow");
    let mut member = member.stdout(Stdio::piped()).spawn().unwrap();
    let pipe = member.stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&member), Signal::TERM).unwrap();
    let written = printed(member.wait_with_output().unwrap());
    assert!(lines.concat()[1..].starts_with(&written));
    let whole = written.matches('\n').count();
    assert!(site.run("consume s t --group g") == lines[whole..].concat());
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_json_of_a_message_need_not_fit_into_memory() {
    const ZEROS: usize = 24_000_000;
    let site = Site::start(1);
    site.produce("s t --create --raw --max-size 64MB", vec![0; ZEROS]);
    for words in ["consume s t --json", "consume s t --json --group g"] {
        let consume = site.command(words);
        let mut limited = Command::new("prlimit");
        isolate(&mut limited, &site.cluster.folder().join("home"))
            .args(["--core=0", "--data=250000000"])
            .arg(consume.get_program())
            .args(consume.get_args())
            .env("BIPLANE_ADDRESS", &site.address)
            .env("BIPLANE_TOKEN", site.token());
        let line = printed(limited.output().unwrap());
        assert!(line.ends_with(&format!("\"{}\"}}\n", "\\u0000".repeat(ZEROS))));
    }
}
