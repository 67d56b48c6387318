//! Three processes of the example, through a kill, a restart and a wiped replica.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use super::dialogue;

const PATIENCE: Duration = Duration::from_secs(120);
const TEST: &str = "tests::changes_survive_a_kill_a_restart_and_a_wiped_replica";

struct Process {
    child: Child,
    answers: Receiver<String>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct Cluster {
    running: BTreeMap<u8, Process>,
    folder: tempfile::TempDir,
    created: Vec<String>,
    attempts: u32,
}

impl Cluster {
    /// Cargo builds a tested example only as a test, so the test's own binary is the replica.
    fn start(&mut self, id: u8) {
        let (lines, answers) = channel();
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args([TEST, "--exact", "--nocapture", "--quiet"])
            .env("EXAMPLE_FOLDER", self.folder.path())
            .env("EXAMPLE_ID", id.to_string())
            .env("EXAMPLE_IS_NEW", (self.attempts == 0).to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = Process {
            child: command.spawn().unwrap(),
            answers,
        };
        let output = BufReader::new(process.child.stdout.take().unwrap()).lines();
        let output = output
            .map_while(Result::ok)
            .skip_while(|line| !line.ends_with("started"));
        thread::spawn(move || output.skip(1).try_for_each(|line| lines.send(line)));
        self.running.insert(id, process);
    }

    fn kill(&mut self, id: u8) {
        // Another program may get the port next.
        fs::remove_file(self.folder.path().join(format!("{id}.address"))).unwrap();
        self.running.remove(&id);
    }

    fn ask(&self, id: u8, line: &str) -> String {
        let process = &self.running[&id];
        writeln!(process.child.stdin.as_ref().unwrap(), "{line}").unwrap();
        process.answers.recv_timeout(PATIENCE).unwrap()
    }

    /// Makes one more change, and returns the replica that acknowledged it.
    fn create(&mut self) -> u8 {
        eventually(|| {
            let mut refusals = String::new();
            for &id in self.running.keys() {
                self.attempts += 1;
                let name = format!("name-{:06}", self.attempts);
                let answer = self.ask(id, &format!("{} {name}", dialogue::WRITE));
                if !answer.starts_with("failed") {
                    self.created.push(name);
                    return Ok(id);
                }
                refusals += &answer;
            }
            Err(refusals)
        })
    }

    /// Each replica gets all that was acknowledged.
    fn check(&self) {
        for &id in self.running.keys() {
            eventually(|| {
                let answer = self.ask(id, dialogue::READ);
                if self.created.iter().all(|name| answer.contains(name)) {
                    return Ok(());
                }
                assert!(
                    dialogue::MAY_LAG || answer.starts_with("failed"),
                    "{id} has only {answer}"
                );
                Err(answer)
            });
        }
    }
}

fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(refusal) => assert!(began.elapsed() < PATIENCE, "{refusal}"),
        }
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn changes_survive_a_kill_a_restart_and_a_wiped_replica() {
    if let (Ok(folder), Ok(id)) = (env::var("EXAMPLE_FOLDER"), env::var("EXAMPLE_ID")) {
        println!("started");
        let is_new = env::var("EXAMPLE_IS_NEW").unwrap() == "true";
        return dialogue::run(
            Path::new(&folder),
            id.parse().unwrap(),
            &folder.repeat(8),
            is_new,
        )
        .unwrap();
    }
    let mut cluster = Cluster {
        running: BTreeMap::new(),
        folder: tempfile::tempdir().unwrap(),
        created: Vec::new(),
        attempts: 0,
    };
    (0..3).for_each(|id| cluster.start(id));
    let behind = cluster.create();
    cluster.check();
    cluster.kill(behind);
    let wiped = cluster.create();

    // Only the third replica still has the second change. The other two must wait for it.
    let complete = 3 - behind - wiped;
    cluster.kill(complete);
    cluster.kill(wiped);
    fs::remove_dir_all(cluster.folder.path().join(wiped.to_string())).unwrap();
    cluster.start(behind);
    cluster.start(wiped);
    for id in [behind, wiped].repeat(10) {
        assert!(cluster.ask(id, dialogue::READ).starts_with("failed"));
        thread::sleep(Duration::from_millis(50));
    }
    cluster.start(complete);
    cluster.check();

    // The wiped replica counts again.
    cluster.kill(complete);
    cluster.create();
    cluster.check();
}
