//! Lines go through `produce` and `consume --follow` while the primary, the only node that either
//! was told of, is killed.

use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::process::Stdio;

use super::site::{Site, printed};

fn line(number: u64) -> String {
    format!("{number} {}", "x".repeat(number as usize % 50))
}

fn survive_a_kill(count: u64, batch: u32) {
    let mut site = Site::start(3);
    let primary = site.cluster.primary();
    site.address = site.http(primary);
    site.run("topic create s t");
    let spawn = |words: String| {
        let mut command = site.command(&words);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut consumer = spawn(format!(
        "consume s t --follow --count {count} --timeout 10m"
    ));
    let mut producer = spawn(format!("produce s t --batch {batch} --timeout 10m"));
    let mut input = BufWriter::new(producer.stdin.take().unwrap());
    let (killed, was_killed) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || {
        for number in 0..count {
            // However fast the cluster is, some lines are left for after the kill.
            if number == count * 9 / 10 {
                input.flush().unwrap();
                was_killed.recv().unwrap();
            }
            writeln!(input, "{}", line(number)).unwrap();
        }
    });
    let mut read = 0;
    for text in BufReader::new(consumer.stdout.take().unwrap()).lines() {
        assert_eq!(text.unwrap(), line(read));
        read += 1;
        if read == count / 10 {
            site.cluster.kill(&[primary]);
            killed.send(()).unwrap();
        }
    }
    assert!(consumer.wait().unwrap().success() && read == count);
    writer.join().unwrap();
    let told = printed(producer.wait_with_output().unwrap());
    assert!(
        told.starts_with(&format!("Sent {count} messages")),
        "{told}"
    );
    // The first address is dead. Nothing follows the last line.
    site.address = format!("{},{}", site.address, site.http((primary + 1) % 3));
    assert_eq!(site.json("topic describe s t")["messages_count"], count);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_line_is_lost_doubled_or_reordered() {
    survive_a_kill(10_000, 20);
}

#[test]
#[ignore = "long: scripts/test-long million"]
fn a_million_lines_survive_a_kill_of_the_primary() {
    survive_a_kill(1_000_000, 1000);
}
