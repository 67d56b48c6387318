//! `biplane dev`: a whole cluster on loopback, each node its own process.
//!
//! The supervisor checks folder and ports, starts the nodes, shows who is primary, and stops all of
//! them on Ctrl-C. A node that dies stays down, with the command that starts it again on the
//! screen: failover is what a developer wants to try here.

mod board;
mod layout;
pub(super) mod options;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use board::Board;
pub(super) use layout::LayoutError;
use layout::{CLIENT, HTTP, Layout, QUIC, REPLICA};

use crate::config::is_configuration;
use crate::driver::node::supervised::Report;
use crate::driver::os::signals;
use crate::tools::connect::home::DevAddressFile;
use crate::tools::dev::options::DevArgs;
use crate::tools::words::counted;

/// How long nodes may take to stop before they are killed.
const STOP_BUDGET: Duration = Duration::from_secs(15);
/// How often the supervisor checks whether a node has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a development cluster could not run.
#[derive(Debug, thiserror::Error)]
pub(super) enum DevError {
    /// Folder or ports.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A process cannot be started.
    #[error("cannot start node {node}: {source}")]
    Spawn {
        /// Replica id.
        node: u8,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// Signals cannot be caught.
    #[error("cannot listen for signals: {0}")]
    Signals(std::io::Error),
    /// Every node ended by itself.
    #[error("no node is left running; see the log files in {0}")]
    AllEnded(String),
}

enum Event {
    Report(Report),
    Stop,
}

struct Node {
    id: u8,
    process: Child,
    ended: bool,
}

/// Runs the cluster until Ctrl-C.
///
/// # Errors
/// [`DevError`] with a sentence for the developer.
pub(super) fn run(args: &DevArgs) -> Result<(), DevError> {
    let layout = Layout::prepare(args)?;
    let addresses = (0..layout.nodes)
        .map(|node| [CLIENT, HTTP, REPLICA].map(|port| layout.address(node, port)));
    let mut board = Board::new(addresses);
    let (sender, events) = mpsc::channel();
    let stop = sender.clone();
    signals::on_stop_of_nodes(move || {
        let _ = stop.send(Event::Stop);
    })
    .map_err(DevError::Signals)?;
    let count = counted(layout.nodes.into(), "node");
    println!("starting {count} in {}", layout.folder.display());
    let http: Vec<_> = (0..layout.nodes)
        .map(|node| layout.address(node, HTTP))
        .collect();
    let _address_file = DevAddressFile::leave(&http).inspect_err(|error| {
        println!(
            "commands will need --address {} and a login: {error}",
            http[0]
        );
    });
    let mut nodes = Vec::new();
    for id in 0..layout.nodes {
        // As for any node, a taken QUIC port is no reason not to start.
        let quic = layout.address(id, QUIC);
        if let Err(error) = UdpSocket::bind(quic) {
            println!(
                "node {id} serves no QUIC: UDP port {}: {error}",
                quic.port()
            );
        }
        match start(&layout, id, &sender) {
            Ok(process) => nodes.push(Node {
                id,
                process,
                ended: false,
            }),
            Err(source) => {
                stop_all(&mut nodes);
                return Err(DevError::Spawn { node: id, source });
            }
        }
    }
    let outcome = follow(&layout, &mut board, &mut nodes, &events);
    stop_all(&mut nodes);
    println!("stopped");
    outcome
}

fn follow(
    layout: &Layout,
    board: &mut Board,
    nodes: &mut [Node],
    events: &Receiver<Event>,
) -> Result<(), DevError> {
    loop {
        match events.recv_timeout(POLL_INTERVAL) {
            Ok(Event::Report(report)) => print(board.report(report)),
            Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => {
                println!("stopping");
                return Ok(());
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
        for node in nodes.iter_mut().filter(|node| !node.ended) {
            let Ok(Some(status)) = node.process.try_wait() else {
                continue;
            };
            node.ended = true;
            // The node's last output may still be on the way through the reader thread.
            while let Ok(event) = events.recv_timeout(POLL_INTERVAL) {
                match event {
                    Event::Report(report) => print(board.report(report)),
                    Event::Stop => return Ok(()),
                }
            }
            let log = layout.log_file(node.id).display().to_string();
            print(board.exited(node.id, &describe(status), &log, &again(layout, node.id)));
        }
        if nodes.iter().all(|node| node.ended) {
            return Err(DevError::AllEnded(layout.folder.display().to_string()));
        }
    }
}

fn print(lines: Vec<String>) {
    for line in lines {
        println!("{line}");
    }
}

fn arguments(layout: &Layout, id: u8) -> Vec<String> {
    vec![
        "serve".to_owned(),
        "--config".to_owned(),
        layout.config.display().to_string(),
        "--replica-id".to_owned(),
        id.to_string(),
        "--data".to_owned(),
        layout.node_folder(id).display().to_string(),
        "--with-default-root-credentials".to_owned(),
    ]
}

fn again(layout: &Layout, id: u8) -> String {
    format!("biplane {}", arguments(layout, id).join(" "))
}

fn start(layout: &Layout, id: u8, events: &Sender<Event>) -> std::io::Result<Child> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(layout.log_file(id))?;
    let mut command = Command::new(std::env::current_exe()?);
    // `dev` alone configures the nodes, so the shell's variables for other servers are not passed
    // on. Only the list of origins is, without which no page behind a proxy could log in.
    for (name, _) in std::env::vars_os() {
        if is_configuration(&name) && name != "IGGY_HTTP_CORS_ALLOWED_ORIGINS" {
            command.env_remove(name);
        }
    }
    let mut process = command
        .env("IGGY_ENV_PATH", "/dev/null")
        .env("IGGY_DISPLAY_CONFIG", "0")
        .args(arguments(layout, id))
        .arg("--supervised")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()?;
    if let Some(stdout) = process.stdout.take() {
        let events = events.clone();
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Some(report) = Report::parse(&line) {
                    let _ = events.send(Event::Report(report));
                }
            }
        });
    }
    Ok(process)
}

/// Closes every node's standard input, which asks it to stop, and waits.
fn stop_all(nodes: &mut [Node]) {
    for node in nodes.iter_mut() {
        drop(node.process.stdin.take());
    }
    let deadline = Instant::now() + STOP_BUDGET;
    for node in nodes.iter_mut().filter(|node| !node.ended) {
        loop {
            match node.process.try_wait() {
                Ok(Some(_)) | Err(_) => break,
                Ok(None) if Instant::now() >= deadline => {
                    println!("node {} does not stop and is killed", node.id);
                    let _ = node.process.kill();
                    let _ = node.process.wait();
                    break;
                }
                Ok(None) => thread::sleep(Duration::from_millis(10)),
            }
        }
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("killed by signal {signal}"),
        (None, Some(code)) => format!("exit status {code}"),
        (None, None) => "no exit status".to_owned(),
    }
}
