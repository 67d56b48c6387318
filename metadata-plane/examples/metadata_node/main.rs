//! One of three replicas of the metadata plane, on TCP and real files. The numbers in the comments
//! are those of the host's duties, on the first page of the crate.
//!
//! Run `metadata_node FOLDER ID` with the ids 0, 1 and 2, the same folder, and the same 32 or more
//! bytes in `CLUSTER_SECRET`. Then type `create NAME` or `list`.

#[cfg(test)]
mod dialogue;
mod links;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{env, io, mem, thread};

use biplane_handshake::{Identity, Keys, cluster_id};
use biplane_journal::{BlockingDisk, Disk};
use biplane_metadata_plane::io::{DISCONNECT_REQUEST, Input, Outcome, Output, RegisterOutcome};
use biplane_metadata_plane::preflight::{self, Caller, Supplied};
use biplane_metadata_plane::{
    Config, FRESHNESS_TICKS, Freshness, Limits, MetadataPlane, RootUser, Start, Tick, Timers,
};
use biplane_wire::{
    Checksum, ClientId, Command, GroupId, Message, Operation, ReplicaId, RequestNumber,
    RoutedRequestHeader, View,
};

use links::{Event, Fallible, Link, Links, QUEUE_FRAMES, random};

/// The example's test ticks faster, since it waits for several timeouts.
const TICK: Duration = Duration::from_millis(if cfg!(test) { 3 } else { 10 });
const ROOT: u32 = 0;

struct Node {
    plane: MetadataPlane,
    out: Vec<Output>,
    disk: BlockingDisk,
    links: BTreeMap<ReplicaId, Link>,
    /// The body of each `create` that waits for its session. Its token is also its client id.
    creates: BTreeMap<u64, Vec<u8>>,
    /// The round that each `list` waits for, and for how many ticks it has.
    lists: Vec<(u64, u64)>,
}

fn main() -> Fallible {
    let arguments: Vec<String> = env::args().collect();
    match (&arguments[..], env::var("CLUSTER_SECRET")) {
        ([_, folder, id], Ok(secret)) => run(Path::new(folder), id.parse()?, &secret),
        _ => Err("usage: CLUSTER_SECRET=... metadata_node FOLDER ID".into()),
    }
}

fn run(folder: &Path, id: u8, secret: &str) -> Fallible {
    let keys = Keys::from_secrets(secret, None)?;
    let identity = Identity {
        cluster: cluster_id("example"),
        replica: ReplicaId(id),
        replica_count: 3,
    };
    // 1. The same call serves a first boot, a restart and a lost disk.
    let config = Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count,
        root: RootUser {
            username: "root".into(),
            password_hash: "this host has no passwords".into(),
        },
        limits: Limits::default(),
        timers: Timers::default(),
        incarnation: u128::from_le_bytes(random()),
        seed: u64::from_le_bytes(random()),
    };
    let disk = BlockingDisk::open(folder.join(id.to_string()))?;
    let (plane, out) = MetadataPlane::start(config, Start::new(wall_micros()?, View(0)), &disk)?;
    let mut node = Node {
        plane,
        out,
        disk,
        links: BTreeMap::new(),
        creates: BTreeMap::new(),
        lists: Vec::new(),
    };

    let (events, inbox) = sync_channel(QUEUE_FRAMES);
    let typed = events.clone();
    thread::spawn(move || {
        let mut lines = io::stdin().lines().map(Result::ok).chain([None]);
        lines.all(|line| typed.send(Event::Line(line)).is_ok())
    });
    let links = Links {
        identity,
        keys,
        events,
    };
    links.start(folder)?;

    let mut last_tick = Instant::now();
    loop {
        node.carry_out()?;
        // 3. Frames, and the state of each link.
        match inbox.recv_timeout(TICK.saturating_sub(last_tick.elapsed())) {
            Ok(Event::Frame(peer, id, frame)) if node.has_link(peer, id) => {
                node.step(Input::Frame(frame))
            }
            Ok(Event::Up(peer, link)) => node.set_link(peer, Some(link)),
            Ok(Event::Down(peer, id)) if node.has_link(peer, id) => node.set_link(peer, None),
            Ok(Event::Line(Some(line))) => node.on_line(&line),
            Ok(Event::Line(None)) => return Ok(()),
            Ok(Event::Frame(..) | Event::Down(..)) | Err(_) => {}
        }
        // 4. Time.
        if last_tick.elapsed() >= TICK {
            last_tick = Instant::now();
            node.plane.tick(&Tick::new(wall_micros()?), &mut node.out);
            node.answer_lists();
        }
    }
}

impl Node {
    fn step(&mut self, input: Input) {
        self.plane.step(input, &mut self.out);
    }

    fn has_link(&self, peer: ReplicaId, id: u64) -> bool {
        self.links.get(&peer).is_some_and(|link| link.id == id)
    }

    fn set_link(&mut self, replica: ReplicaId, link: Option<Link>) {
        let peer = |connected| Input::Peer { replica, connected };
        if self.links.remove(&replica).is_some() {
            self.step(peer(false));
        }
        if let Some(link) = link {
            self.links.insert(replica, link);
            self.step(peer(true));
        }
    }

    /// 2. Outputs in order, and each completion of the disk back to the plane.
    fn carry_out(&mut self) -> Fallible {
        loop {
            for output in mem::take(&mut self.out) {
                self.on_output(output)?;
            }
            match self.disk.poll() {
                Some(completion) => self.step(Input::Disk(completion)),
                None if self.out.is_empty() => return Ok(()),
                None => {}
            }
        }
    }

    fn on_output(&mut self, output: Output) -> Fallible {
        match output {
            Output::Disk(request) => self.disk.submit(request),
            // A frame never waits: the plane sends again what is lost.
            Output::Send { to, message } => {
                let _ = self
                    .links
                    .get(&to)
                    .map(|link| link.outbox.try_send(message));
            }
            Output::Registered { token, outcome } => match (self.creates.remove(&token), outcome) {
                (Some(body), RegisterOutcome::Registered { session, .. }) => {
                    self.create(token, session, &body)
                }
                _ => println!("failed: {outcome:?}"),
            },
            Output::Reply { token, outcome, .. } => self.finish(
                token,
                &match outcome {
                    Outcome::Committed { code: 0, .. } => "created".into(),
                    Outcome::Committed { code, .. } => format!("failed: code {code}"),
                    Outcome::Refused(code) => {
                        format!("failed: {code:?}; replica {} leads", self.plane.primary())
                    }
                },
            ),
            Output::Evicted { token, .. } | Output::Dropped { token } => {
                self.finish(token, "failed: no answer")
            }
            // 8. The plane has stopped for good.
            Output::Halt(reason) => {
                let conflict = self.plane.conflict().unwrap_or_default();
                return Err(format!("{reason:?} {conflict}").into());
            }
            // 7. This host runs no partitions, and has no connections of clients.
            Output::Topology(_) | Output::Confirmed | Output::Session(_) => {}
            Output::Role(_) | Output::LoggedOut { .. } => {}
        }
        Ok(())
    }

    fn on_line(&mut self, line: &str) {
        if let Some(reason) = self.plane.unready() {
            println!("failed: {reason:?}");
        } else if line == "list" {
            self.lists.push((self.plane.next_round(), 0));
            self.plane.ask_peers(&mut self.out);
        } else if let Some(name) = line.strip_prefix("create ")
            && let Ok(length) = u8::try_from(name.len())
        {
            let token = u64::from_le_bytes(random());
            self.creates
                .insert(token, [&[length], name.as_bytes()].concat());
            self.step(Input::Register {
                token,
                client: ClientId(token.into()),
                user_id: ROOT,
            });
        } else {
            println!("failed: type `create NAME` or `list`");
        }
    }

    /// 5. A request passes the preflight, and is submitted in a session.
    fn create(&mut self, token: u64, session: u64, sent: &[u8]) {
        let operation = Operation::CreateStream;
        let caller = Caller {
            user_id: Some(ROOT),
            client: ClientId(token.into()),
            tokens_max: 0,
        };
        let state = self.plane.state();
        let body = match preflight::rewrite(state, &caller, operation, sent, Supplied::Nothing) {
            Ok(body) => body,
            Err(refusal) => return self.finish(token, &format!("failed: {refusal:?}")),
        };
        let mut header = RoutedRequestHeader::new(Command::Request);
        header.set_group(GroupId::METADATA);
        header.set_client(caller.client);
        header.set_session(session);
        header.set_request(RequestNumber(1));
        header.set_request_checksum(Checksum::of(sent));
        header.set_operation(operation);
        let request = Message::from_parts(header, &body).into_unique();
        self.step(Input::Submit { token, request });
    }

    fn finish(&mut self, token: u64, answer: &str) {
        println!("{answer}");
        let client = ClientId(token.into());
        if let Some(session) = self.plane.session(client).map(|session| session.epoch) {
            self.step(Input::Logout {
                token,
                client,
                session,
                request: DISCONNECT_REQUEST,
            });
        }
    }

    /// 6. A read waits until a quorum has shown that the state here is current.
    fn answer_lists(&mut self) {
        for (round, ticks) in mem::take(&mut self.lists) {
            match self.plane.freshness(round) {
                None if ticks < FRESHNESS_TICKS => self.lists.push((round, ticks + 1)),
                Some(Freshness::Current) => {
                    let streams = self.plane.state().streams().by_id().values();
                    let names: Vec<_> = streams.map(|stream| stream.name.as_str()).collect();
                    println!("streams: {}", names.join(" "));
                }
                _ => println!("failed: {:?}", self.plane.doubt()),
            }
        }
    }
}

fn wall_micros() -> Fallible<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_micros().try_into()?)
}
