//! A consumer keeps its position while its node is lost and restored from one backup, again and
//! again. The nodes are simulated, and `biplane backup` and `biplane restore` are real.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use biplane_server_core::root_password_reset::RootPasswordReset;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::PollFrom;
use biplane_simulator::options::MachineKind;
use biplane_simulator::overrides;
use biplane_simulator::play::{Entries, Play};
use biplane_wire::xxh3;

use super::client::Client;
use super::commands::{PASSWORD, ROOT_USER, program, run, temporary_directory, write_intact};
use super::scene::WRITTEN;

/// Makes `backup` from a simulated folder. Only a real node can be backed up.
fn back_up(directory: &Path, folder: &Entries) {
    write_intact(&directory.join("copy"), folder);
    let (code, told) = run(directory, &["restore", "copy", "--data=real", "--jumps=0"]);
    assert_eq!(code, Some(0), "{told}");
    let free = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
    let address = free.expect("a free port").to_string();
    let node = Command::new(program())
        .args(["serve", "--data=real", "--supervised"])
        .envs([
            ("IGGY_HTTP_ADDRESS", &*address),
            ("IGGY_TCP_ADDRESS", "127.0.0.1:0"),
        ])
        .envs(["IGGY_QUIC_ENABLED", "IGGY_WEBSOCKET_ENABLED"].map(|name| (name, "false")))
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let mut node = node.expect("the server is built");
    let login = ["--username=iggy", "--password", PASSWORD];
    let backup = [&["backup", "backup", "--address", &address], &login[..]].concat();
    let began = Instant::now();
    let (code, told) = loop {
        let outcome = run(directory, &backup);
        if outcome.0 == Some(0) || began.elapsed() > Duration::from_secs(60) {
            break outcome;
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    node.kill().and_then(|()| node.wait()).expect("a child");
    assert_eq!(code, Some(0), "{told}");
}

/// The order that gives root the simulator's kind of password hash again.
fn simulated_login() -> Vec<u8> {
    let real = ROOT_USER.lines().nth(1).expect("a hash");
    let json = format!(r#"{{"old_hash":"{real}","new_hash":"0$secret"}}"#);
    format!("{:016x}\n{json}", xxh3(json.as_bytes())).into_bytes()
}

fn read(root: &Path, directory: &Path, entries: &mut Entries) {
    for path in fs::read_dir(directory).expect("a directory") {
        let path = path.expect("an entry").path();
        let name = path.strip_prefix(root).expect("a path below the root");
        entries.insert(name.display().to_string(), fs::read(&path).ok());
        if path.is_dir() {
            read(root, &path, entries);
        }
    }
}

/// Sends messages to each topic, and checks that a consumer at `positions` gets them all.
fn deliver(client: &mut Client, positions: &mut [u64; 2], count: usize) {
    for (topic, position) in WRITTEN.into_iter().zip(positions) {
        let sent = Vec::from_iter((0..count).map(|_| {
            client
                .send(topic)
                .unwrap_or_else(|| panic!("{}", client.play.describe()))
        }));
        let mut received = Vec::new();
        while let Some(polled) = client.poll(0, topic, PollFrom::Offset(*position))
            && let Some((_, last, _)) = polled.last()
        {
            *position = last + 1;
            received.extend(polled);
        }
        assert_eq!(received, sent, "topic {topic}");
    }
}

#[test]
fn a_running_consumer_gets_every_message_after_each_restore_of_one_backup() {
    let mut play = Play::with(1, 1, MachineKind::Planes, |options| {
        options.clients = 0;
        overrides::apply(options, "named=true").expect("a setting");
    });
    play.run(500);
    let mut client = Client::new(play, 1, 0);
    client.create_stream().expect("a creation");
    for durability in ["replicated", "persisted"] {
        let created = client.create_topic(durability, durability);
        created.expect("a creation");
    }
    let mut positions = [0; 2];
    deliver(&mut client, &mut positions, 3);
    client.play.stop(0);
    assert!(client.play.run_while_not(20_000, |it| !it.is_running(0)));
    let directory = temporary_directory();
    let directory = directory.path();
    back_up(directory, &client.play.folder(0));

    for round in 1..=3 {
        let data = format!("restored-{round}");
        let (code, told) = run(directory, &["restore", "backup", "--data", &data]);
        assert_eq!(code, Some(0), "{told}");
        let (root, mut folder) = (directory.join(data), Entries::new());
        read(&root, &root, &mut folder);
        folder.insert(RootPasswordReset::FILE.to_owned(), Some(simulated_login()));
        client = Client::new(client.play.with_folders(&[folder]), 1, round * 1_000);
        client.play.start(0);
        assert!(client.settle(10_000), "{}", client.play.describe());
        deliver(&mut client, &mut positions, 5);
        client.play.crash(0, CrashMode::Torn);
    }
}
