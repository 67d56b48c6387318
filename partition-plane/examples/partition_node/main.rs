//! One of three replicas of a `persisted` log, on TCP and real files. The numbers in the comments
//! are those of the host's duties, on the first page of the crate.
//!
//! Run `partition_node FOLDER ID` with the ids 0, 1 and 2, the same folder, and the same 32 or more
//! bytes in `CLUSTER_SECRET`. Add `--create` at the very first start of each, and never again. Then
//! type `send TEXT` or `poll OFFSET`.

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
use biplane_partition_plane::{
    Conditions, Config, ConsumerKey, Coordination, DurabilityPolicy, Input, Limits, Log, Output,
    PartitionPlane, PollQuery, Strategy, TopicOptions, send_request,
};
use biplane_vsr::Timers;
use biplane_wire::{ClientId, GroupId, ReplicaId, RequestNumber};

use links::{Event, Fallible, Link, Links, QUEUE_FRAMES, random};

/// The example's test ticks faster, since it waits for several timeouts.
const TICK: Duration = Duration::from_millis(if cfg!(test) { 3 } else { 10 });
/// Part of the log's identity: with another number it is another log, and this one is deleted.
const CREATED_REVISION: u64 = 1;
/// This host never changes its log. One that does counts on from here.
const REVISION: u64 = CREATED_REVISION;
const POLL_MESSAGES: u32 = 100;

struct Node {
    plane: PartitionPlane,
    out: Vec<Output>,
    disk: BlockingDisk,
    links: BTreeMap<ReplicaId, Link>,
    group: GroupId,
    client: ClientId,
    requests: u64,
}

fn main() -> Fallible {
    let arguments: Vec<String> = env::args().collect();
    match (&arguments[..], env::var("CLUSTER_SECRET")) {
        ([_, folder, id, flags @ ..], Ok(secret)) if flags.is_empty() || flags == ["--create"] => {
            run(Path::new(folder), id.parse()?, &secret, !flags.is_empty())
        }
        _ => Err("usage: CLUSTER_SECRET=... partition_node FOLDER ID [--create]".into()),
    }
}

fn run(folder: &Path, id: u8, secret: &str, creates: bool) -> Fallible {
    if id > 2 {
        return Err("the id is 0, 1 or 2".into());
    }
    let keys = Keys::from_secrets(secret, None)?;
    let identity = Identity {
        cluster: cluster_id("example"),
        replica: ReplicaId(id),
        replica_count: 3,
    };
    // 1. Every rule is on.
    let config = Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count,
        limits: Limits::default(),
        timers: Timers::default(),
        view_probe_attempts_max: 5,
        seed: u64::from_le_bytes(random()),
    };
    let mut node = Node {
        plane: PartitionPlane::start(config, wall_micros()?),
        out: Vec::new(),
        disk: BlockingDisk::open(folder.join(id.to_string()))?,
        links: BTreeMap::new(),
        group: GroupId::partition(0, 0, 0).ok_or("an id is out of range")?,
        client: ClientId(u128::from_le_bytes(random())),
        requests: 0,
    };
    // 2. An empty folder may be a lost disk, so only the operator knows that the log is new.
    let options = TopicOptions {
        durability: DurabilityPolicy::Persisted,
        ..TopicOptions::default()
    };
    let log = Log::new(node.group, CREATED_REVISION, options);
    if creates {
        node.plane.create(log, &mut node.out)
    } else {
        node.plane.rejoin(log, &mut node.out)
    }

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
        // 4. Frames, and the state of each link.
        match inbox.recv_timeout(TICK.saturating_sub(last_tick.elapsed())) {
            Ok(Event::Frame(peer, id, frame)) if node.has_link(peer, id) => {
                node.step(Input::Frame { from: peer, frame })
            }
            Ok(Event::Up(peer, link)) => node.set_link(peer, Some(link)),
            Ok(Event::Down(peer, id)) if node.has_link(peer, id) => node.set_link(peer, None),
            Ok(Event::Line(Some(line))) => node.on_line(&line)?,
            Ok(Event::Line(None)) => return Ok(()),
            Ok(Event::Frame(..) | Event::Down(..)) | Err(_) => {}
        }
        // 5. Time.
        if last_tick.elapsed() >= TICK {
            last_tick = Instant::now();
            node.tick()?;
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

    /// 3. Outputs in order, and each completion of the disk back to the plane.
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
            Output::Reply { status: 0, .. } => println!("sent"),
            Output::Reply { status, .. } => match self.plane.route(self.group) {
                Some((_, primary)) => println!("failed: status {status}; replica {primary} leads"),
                None => println!("failed: status {status}"),
            },
            Output::PollReply { reply, .. } if reply.status == 0 => {
                print!("messages:");
                for (offset, payload) in reply.messages()? {
                    print!(" {offset}={:?}", String::from_utf8_lossy(&payload));
                }
                println!();
            }
            Output::PollReply { reply, .. } => println!("failed: status {}", reply.status),
            Output::Fenced { reason, .. } => eprintln!("the log is set aside: {reason}"),
            // 8. The plane has stopped for good.
            Output::Halt { reason, .. } => return Err(reason.into()),
            Output::Role(_) | Output::OffsetReply { .. } => {}
        }
        Ok(())
    }

    fn tick(&mut self) -> Fallible {
        let coordination = Coordination::ByPlane {
            topology_revision: REVISION,
        };
        let conditions = Conditions::new(wall_micros()?, coordination);
        self.plane.recover(&self.disk, &mut self.out);
        self.plane.tick(&conditions, &mut self.out);
        // 7. Losses, and in `on_line` readiness.
        for loss in self.plane.take_losses() {
            eprintln!("{loss}");
        }
        Ok(())
    }

    /// 6. Sends and polls.
    fn on_line(&mut self, line: &str) -> Fallible {
        self.requests += 1;
        let token = self.requests;
        let group = self.group;
        let unready = self.plane.unready().next();
        if let Some((_, reason)) = unready {
            println!("failed: {reason:?}");
        } else if let Some(text) = line.strip_prefix("send ") {
            let request = send_request(group, self.client, RequestNumber(token), &[text])?;
            self.step(Input::Submit {
                token,
                group,
                request,
            });
        } else if let Some(Ok(offset)) = line.strip_prefix("poll ").map(str::parse) {
            let query = PollQuery {
                key: ConsumerKey::Consumer(1),
                strategy: Strategy::Offset(offset),
                count: POLL_MESSAGES,
                auto_commit: false,
                primary_only: false,
            };
            self.step(Input::Poll {
                token,
                group,
                query,
            });
        } else {
            println!("failed: type `send TEXT` or `poll OFFSET`");
        }
        Ok(())
    }
}

fn wall_micros() -> Fallible<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_micros().try_into()?)
}
